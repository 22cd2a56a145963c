"""Runs earlier releases, which are taken from the repository's history."""

import contextlib
import os
import subprocess
import sys

import pytest

from bench.common.archives import unpack
from sim.devices.releases import COMMITS
from tests.support.paths import ROOT
from tests.support.program import started

NAMES = "deploy/earlier_names"
"""With this folder, release 0.3.0 has the names of the earlier ones."""


def environment(release, folder):
    """Return an environment in which Python imports a release; skip the test where there is no history."""
    folders = ["agent", "broker"]
    if release not in {"0.1.0", "0.2.0"}:
        folders += ["flockmq", NAMES]
    packed = subprocess.run(
        ["git", "archive", COMMITS[release], *folders], cwd=ROOT, capture_output=True, check=False
    )
    if packed.returncode:
        pytest.skip("needs the history of the repository")
    unpack(packed.stdout, folder)
    paths = os.pathsep.join((f"{folder}/{NAMES}", str(folder)))
    return os.environ | {"PYTHONPATH": paths, "RELEASE": release}


@contextlib.contextmanager
def old_broker(env, state):
    """Run a device `old` of a release; yields its process and port."""
    module = "agent.cli" if env["RELEASE"] in {"0.1.0", "0.2.0"} else "flockmq"
    command = ["-m", module, "broker", "--name", "old", "--port", "0", "--state", str(state)]
    with started([sys.executable, "-P", *command], env=env, cwd=state.parent) as process:
        yield process, int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
