"""Fixtures for a fake Edge TPU: a delegate that is built from C."""

import shutil
import subprocess
from pathlib import Path

import pytest

from flockmq_agent.inference.engine.runtimes.edgetpu import EdgeTpu


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    """Build a replacement for libedgetpu from C, and return its path."""
    if shutil.which("cc") is None:
        # A Pi need not have one, and everything else can be tested there.
        pytest.skip("no C compiler here, so there is no stand-in for libedgetpu: apt install gcc")
    built = tmp_path_factory.mktemp("edgetpu") / "libedgetpu_stub.so"
    source = Path(__file__).with_name("edgetpu_stub.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", built, source], check=True)
    return str(built)


@pytest.fixture
def tpu(library, tmp_path, monkeypatch):
    """Return a fake Edge TPU, and the folder whose files make it fail."""
    folder = tmp_path / "tpu"
    folder.mkdir()
    monkeypatch.setenv("FLOCKMQ_STUB_TPU", str(folder))
    return EdgeTpu(library), folder
