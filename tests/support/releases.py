"""Runs releases from the repository's history: the last one as a neighbour, and older ones for what they store."""

import contextlib
import os
import subprocess
import sys

import pytest

from bench.common.archives import unpack
from sim.devices.releases import COMMITS, LAST
from tests.support.paths import ROOT
from tests.support.program import started

NAMES = "deploy/earlier_names"
"""With this folder, releases 0.3.0 and 0.4.0 have the names of the earlier ones."""
BYTECODE = ROOT / "build" / "bytecode"


def long_except(releases, *usual):
    """Return releases as parameters of a test, of which all but the `usual` ones are left to `make test-long`."""
    return [pytest.param(each, marks=[pytest.mark.long] * (each not in usual)) for each in releases]


RELEASES = long_except(COMMITS, "0.1.0", "0.3.0", LAST)
"""All releases as parameters of an expensive test. Those that resemble a neighbour are left to `make test-long`."""


def environment(release, folder):
    """Return an environment in which Python imports a release; skip the test where there is no history."""
    folders = ["agent", "broker"]
    if release not in {"0.1.0", "0.2.0"}:
        folders += ["flockmq"] + [NAMES] * (release in {"0.3.0", "0.4.0"})
    packed = subprocess.run(
        ["git", "archive", COMMITS[release], *folders], cwd=ROOT, capture_output=True, check=False
    )
    if packed.returncode:
        pytest.skip("needs the history of the repository")
    unpack(packed.stdout, folder)
    for name in folders:
        share_bytecode(folder / name, BYTECODE / COMMITS[release] / name)
    paths = [folder / NAMES, folder]
    paths += [package.parent for package in folder.glob("*/flockmq_*")]  # from 0.5.0 on
    return os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths)), "RELEASE": release}


def share_bytecode(source, shared):
    """Let all copies of a release use the same bytecode, since compiling it takes longer than most of its tests.

    Python accepts it for each copy, because `git archive` gives every file the time of the commit.
    """
    for package in {path.parent for path in source.rglob("*.py")}:
        cache, link = shared / package.relative_to(source), package / "__pycache__"
        cache.mkdir(parents=True, exist_ok=True)
        if not link.exists():
            link.symlink_to(cache)


@contextlib.contextmanager
def old_broker(env, state):
    """Run a device `old` of a release; yields its process and port."""
    module = "agent.cli" if env["RELEASE"] in {"0.1.0", "0.2.0"} else "flockmq"
    command = ["-m", module, "broker", "--name", "old", "--port", "0", "--state", str(state)]
    with started([sys.executable, "-P", *command], env=env, cwd=state.parent) as process:
        yield process, int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
