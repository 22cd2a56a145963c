"""An installation of flockmq from which the `optional/` of the agent and of the broker have been deleted."""

import os
import shutil

from tests.support.paths import AGENT, BROKER, ROOT


def delete_optional_features(folder, monkeypatch):
    """Let all processes that the test starts from now on import copies of both packages without `optional/`."""
    clone = folder / "core-alone"
    for package in AGENT, BROKER:
        copy = clone / package.relative_to(ROOT)
        shutil.copytree(package, copy, ignore=shutil.ignore_patterns("optional"))
        monkeypatch.setenv("PYTHONPATH", str(copy.parent), prepend=os.pathsep)
    (clone / "deploy").symlink_to(ROOT / "deploy")
