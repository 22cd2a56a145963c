"""An installation of flockmq from which `flockmq_agent/optional/` has been deleted."""

import os
import shutil

from tests.support.paths import AGENT


def delete_optional_features(folder, monkeypatch):
    """Let all processes that the test starts from now on import a copy of the agent without `optional/`."""
    clone = folder / "core-alone"
    shutil.copytree(AGENT, clone / "agent" / AGENT.name, ignore=shutil.ignore_patterns("optional"))
    (clone / "deploy").symlink_to(AGENT.parents[1] / "deploy")
    monkeypatch.setenv("PYTHONPATH", str(clone / "agent"), prepend=os.pathsep)
