"""An installation of flockmq from which the broker's `optional/` has been deleted."""

import os
import shutil

from tests.support.paths import BROKER


def delete_optional_features(folder, monkeypatch):
    """Let all processes that the test starts from now on import a copy of the broker without `optional/`."""
    copy = folder / "core-alone" / BROKER.name
    shutil.copytree(BROKER, copy, ignore=shutil.ignore_patterns("optional"))
    monkeypatch.setenv("PYTHONPATH", str(copy.parent), prepend=os.pathsep)
