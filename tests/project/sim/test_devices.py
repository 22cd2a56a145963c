"""Whole devices keep the invariants under overlapping faults, and each check finds a known bug.

The simulator runs as a program, since it must choose the seed of Python's string hashes.
"""

import json
import os
import subprocess
import sys

import pytest

from sim.devices.checks import CHECKS
from sim.devices.faults import KINDS
from sim.devices.plants import PLANTS
from sim.devices.simulation import REPEATS
from tests.support.paths import ROOT

WITHOUT_HISTORY = ",".join(kind for kind in KINDS if kind != "upgrade")
FOUND_BY = [
    ("no-exception", "dead-task", "p1"),
    ("served", "endless-sync", "p1"),
    ("lost", "no-sync", "p1,p2,p3,fixed"),
    ("loss-named", "no-sync", "p1,p2,p3,fixed"),
    ("repeated", "forgotten-acknowledgement", "p1,roamer1"),
    ("repeated", "deaf-work-queue", "boss,worker1,worker2"),
    ("repeated-at-merge", "deaf-migration", "p1,p2,roamer1,roamer2"),
    ("lost", "merge-takes-all", "p1,p2,roamer1,roamer2"),
    ("lost", "merge-takes-none", "p1,p2,roamer1,roamer2"),
    ("repeated-at-merge", "merge-forgets-acknowledgements", "p1,p2,roamer1,roamer2"),
    ("retained", "deletion-not-delivered", "setter1,roamer1"),
    ("one-session", "deaf-migration", "roamer1"),
    ("session-found", "deaf-migration", "roamer1"),
    ("replicated", "deaf-migration", "roamer1"),
    ("will-published", "no-wills", "mortal"),
    ("will-withheld", "will-after-disconnect", "roamer1"),
    ("no-false-loss", "false-loss", "roamer1"),
]
"""A check, a bug that it finds, and the clients with which it does."""
REPEATS_PERCENT_MAX = {
    "acknowledgement not yet read": 1.8,
    "device ended before storing": 0.5,
    "devices were apart": 0.5,
    "limits of the merge history": 0.2,
    "others": 0.4,
    "publisher's resend at QoS 1": 2.4,
    "work queue or bridge during a fault": 2.7,
}
"""By excuse, for forty seeds: about half as much again as measured, since any change of the code alters the runs."""


def run(*arguments, hash_seed="0"):
    return subprocess.run(
        [sys.executable, "-m", "sim", "--devices", *map(str, arguments)],
        env=os.environ | {"PYTHONHASHSEED": hash_seed},
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )


def report(*arguments, **options):
    done = run(*arguments, "--json", "--no-shrink", **options)
    if "from the git history" in done.stderr:
        pytest.skip("needs the history of the repository")
    assert not done.stderr
    return json.loads(done.stdout)


def repeats_percent(counts):
    repeats = (name for name in counts if name.startswith(REPEATS))
    return {name.removeprefix(REPEATS): 100 * counts[name] / counts["received"] for name in repeats}


@pytest.mark.long
def test_a_few_seeds_have_no_violations():
    done = report("--sweep", 0, "--seeds", 3, "--seconds", 12, "--faults", WITHOUT_HISTORY)
    assert done["failed"] == []
    assert done["counts"]["moved"]
    assert done["counts"]["received"] > 100
    assert sum(repeats_percent(done["counts"]).values()) <= sum(REPEATS_PERCENT_MAX.values())


@pytest.mark.long
def test_each_excuse_covers_only_a_few_repeats():
    shares = repeats_percent(report("--sweep", 0, "--seeds", 40)["counts"])
    assert shares.keys() == REPEATS_PERCENT_MAX.keys()
    assert {
        name: share for name, share in shares.items() if share > REPEATS_PERCENT_MAX[name]
    } == {}


@pytest.mark.long
def test_repeats_of_a_bug_do_not_count_as_resends():
    arguments = "--seed", 23, "--faults", "pause,halfopen", "--plant", "forgotten-acknowledgement"
    shares = repeats_percent(report(*arguments)["counts"])
    assert shares["publisher's resend at QoS 1"]
    assert shares["others"] > REPEATS_PERCENT_MAX["others"]


@pytest.mark.long
@pytest.mark.parametrize("first", range(100, 200, 20))
def test_a_hundred_seeds_have_no_violations(first):
    assert report("--sweep", 0, "--seed", first, "--seeds", 20)["failed"] == []


@pytest.mark.long
def test_seed_gives_the_same_run_in_every_process():
    arguments = "--seed", 2, "--seconds", 12, "--faults", WITHOUT_HISTORY
    one, other = report(*arguments, hash_seed="1"), report(*arguments, hash_seed="2")
    assert one.pop("wall")
    assert other.pop("wall")
    assert one == other


@pytest.mark.long
def test_devices_of_the_last_release_serve_their_clients_across_an_upgrade():
    arguments = "--faults", "upgrade", "--clients", "p3,fixed", "--nodes", 3, "--seconds", 12
    done = report("--sweep", 0, "--seeds", 3, *arguments)
    assert done["failed"] == []
    assert done["counts"]["upgrade"] >= 3


@pytest.mark.long
def test_failed_seed_shrinks_to_a_story_that_its_command_repeats():
    arguments = "--plant", "forgotten-acknowledgement", "--checks", "repeated", "--seconds", 12
    done = run(*arguments, "--nodes", 2, "--faults", "clock", "--clients", "p1,roamer1,mortal")
    assert done.returncode == 1
    assert "roamer1 connects to d" in done.stdout
    assert "roamer1 got it from d" in done.stdout
    command = done.stdout.partition("repeat: python -m sim --devices ")[2]
    assert "--faults none --clients p1,roamer1 " in command
    assert f"timeline {report(*command.split())['timeline']}" in done.stdout


@pytest.mark.long
@pytest.mark.parametrize(("check", "bug", "clients"), FOUND_BY)
def test_check_finds_a_known_bug(check, bug, clients):
    plant = PLANTS[bug]
    arguments = "--faults", plant.faults, "--clients", clients, "--checks", check
    for seed in range(plant.seed, plant.seed + 25):
        if report("--seed", seed, "--plant", bug, *arguments)["violations"]:
            assert report("--seed", seed, *arguments)["violations"] == []
            return
    pytest.fail(f"the check did not find that {plant.description}")


def test_every_check_has_a_known_bug():
    assert {check for check, _, _ in FOUND_BY} == set(CHECKS)
    assert {bug for _, bug, _ in FOUND_BY} == set(PLANTS)


@pytest.mark.long
def test_unknown_name_is_answered_with_the_known_ones():
    done = run("--clients", "nobody")
    assert done.returncode == 2
    assert "unknown client 'nobody'; choose p1, p2" in done.stderr
