"""Every planted bug still fits the code, and the checker of lives finds those of replication."""

import json
import subprocess
import sys
from functools import cache
from types import SimpleNamespace

import pytest

from sim import find_bugs, interest, leaves, swarm
from sim.checkers.checker import Violation
from sim.devices import plants as devices
from sim.faults import plants as meshes
from sim.find_bugs import BugFinder
from sim.lives.plants import PLANTS
from sim.loop import plants as loop
from sim.scenarios import SCENARIOS
from tests.support.paths import ROOT

FOUND_BY = {
    "no-stream-repair": "order-lost",
    "no-reconciliation": "topic-differs",
    "no-compacted-tombstones": "retained-back",
    "compacted-not-loaded": "retained-back",
    "compacted-not-fetched": "retained-back",
    "evicted-not-compacted": "retained-back",
    "no-superseded-counts": "count-lost",
    "no-document-repair": "setting-differs",
    "no-will-replicas": "retained-lost",
    "no-reading-repair": "reading-lost",
    "deleted-reading-not-copied": "reading-back",
    "no-alarm-for-retained": "retained-unreported",
    "no-alarm-for-readings": "reading-unreported",
    "no-alarm-for-world": "model-unreported",
    "effect-after-acknowledgement": "set-lost",
    "ids-forgotten": "count-invented",
    "no-removals": "set-back",
    "no-new-dot": "set-lost",
    "no-set-repair": "set-lost",
    "absent-record-not-removed": "record-back",
    "expired-record-stays": "record-overdue",
    "set-adds-difference": "total-invented",
    "oldest-report-places": "object-misplaced",
    "obstacles-not-resumed": "obstacle-back",
    "reset-before-catching-up": "count-back",
    "waiting-undoes-later": "record-lost",
    "shared-value-redated": "record-overtaken",
    "linked-write-redated": "record-overtaken",
    "early-write-not-defended": "retained-lost",
    "early-total-not-defended": "total-lost",
    "early-report-not-defended": "obstacle-lost",
    "night-counts-as-nothing": "record-lost",
    "paused-lifetime-stays": "record-overdue",
    "nothing-kept-for-the-absent": "order-lost",
    "fleet-time-not-resumed": "obstacle-overdue",
    "overdue-obstacle-stays": "obstacle-overdue",
    "no-previews": "obstacle-ghost",
    "previews-not-shown": "obstacle-withheld",
    "resting-obstacle-not-stored": "obstacle-lost",
}
"""By each bug of lives: a check that fails with it."""
SLOW = {"compacted-not-loaded"}
"""The others are `long`, since each bug takes several seconds."""


def run(*arguments):
    """Run the simulator as a program, since it must choose the seed of Python's string hashes."""
    command = [sys.executable, "-m", "sim", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if "from the git history" in done.stderr:
        pytest.skip("needs the history of the repository")
    return done


@cache
def failed_checks(*arguments):
    done = run("--lives", "--nodes", 3, "--json", "--no-shrink", *arguments)
    assert not done.stderr
    return {each["guarantee"] for each in json.loads(done.stdout)["violations"]}


def test_every_planted_bug_replaces_something_that_exists():
    tables = [each.PLANTS for each in (meshes, devices, loop, interest, leaves, swarm)]
    bugs = [bug for table in (PLANTS, *tables) for bug in table.values()]
    bugs += [each.BUG for each in SCENARIOS.values()]
    assert [bug.description for bug in bugs if not hasattr(bug.owner, bug.name)] == []
    assert set(find_bugs.BUGS) <= {*PLANTS, *devices.PLANTS}
    assert FOUND_BY.keys() == PLANTS.keys()


@pytest.mark.long
@pytest.mark.parametrize(
    "bug",
    [
        pytest.param(each, marks=pytest.mark.slow if each in SLOW else pytest.mark.long)
        for each in FOUND_BY
    ],
)
def test_short_life_fails_only_with_its_bug(bug):
    plant = PLANTS[bug]
    life = "--seed", plant.seed, "--faults", plant.faults
    failed = failed_checks(*life, "--plant", bug)
    assert FOUND_BY[bug] in failed
    assert "no-exception" not in failed
    assert not failed_checks(*life)


def finder_with(monkeypatch, failures):
    """Return a finder whose runs fail the checks that are given by seed and bug."""

    def simulate(options):
        checks = failures.get((options.seed, options.plant), [])
        return SimpleNamespace(violations=[Violation(0, each, "d1", "") for each in checks])

    monkeypatch.setattr(find_bugs, "DEVICES", SimpleNamespace(simulate=simulate))
    return BugFinder(range(1, 5))


def test_search_stops_at_the_first_seed_that_fails_only_with_the_bug(monkeypatch):
    failures = {(2, "deaf-migration"): ["lost"], (3, "deaf-migration"): ["repeated"]}
    find = finder_with(monkeypatch, failures).find("deaf-migration")
    assert (find.seed, find.violation.guarantee) == (2, "lost")


@pytest.mark.parametrize(
    ("failures", "reason"),
    [
        ({(2, "deaf-migration"): ["lost"], (2, ""): ["lost"]}, "seed 2 also fails without"),
        ({(2, "deaf-migration"): ["lost", "no-exception"]}, "seed 2 crashes"),
    ],
)
def test_crash_or_failure_without_the_bug_is_no_find(failures, reason, monkeypatch):
    finder = finder_with(monkeypatch, failures)
    assert finder.find("deaf-migration") is None
    assert [each.startswith(reason) for each in finder.rejected] == [True]


@pytest.mark.long
def test_command_names_the_seed_and_the_check_that_find_a_bug():
    done = run("--find", "deaf-migration", "--seed", 1)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.startswith("deaf-migration: seed ")
    assert done.stdout.endswith("seeds 1 to 50 find 1 of 1 bugs\n")
