"""Fixtures for folders of models."""

import pytest

from tests.agent.models.follow import good, inject_faults


@pytest.fixture
def models(tmp_path):
    """Return a folder of packages that contains version 1."""
    folder = tmp_path / "models"
    good(folder)
    return folder


@pytest.fixture
def faults(tmp_path, monkeypatch):
    """Return the folder whose files make models fail later: see `follow.inject_faults`."""
    folder = tmp_path / "faulty"
    folder.mkdir()
    inject_faults(monkeypatch, folder)
    return folder
