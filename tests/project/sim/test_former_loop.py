"""Robots keep the invariants of the closed loop, and each check finds a known bug."""

import pytest

from sim.former_loop.plants import PLANTS
from sim.former_loop.simulation import Options, simulate
from sim.former_loop.simulator import CHECKS, LOOP
from sim.runs.sweep import sweep

FOUND_BY = {
    "tidy-map": "detected",
    "no-sector": "full-speed",
    "no-body": "bodies",
    "own-obstacle": "full-speed",
    "forgets-the-lost": "held",
    "plain-fallback": "safe",
    "age-from-report": "fresh",
    "age-from-arrival": "fresh",
    "ageless-pose": "fresh",
    "endless-lease": "fresh",
    "requires-nothing": "required",
    "all-is-watched": "watched",
    "far-scans-count": "steady",
    "only-samples": "steady",
    "silent-fallback": "lasting-named",
    "silent-chatter": "chatter-named",
    "silent-word": "word-named",
}
"""By bug: the check that finds it."""


def test_a_few_seeds_have_no_violations():
    done = sweep(LOOP, Options(), range(1, 7))
    assert done.failed_by_guarantee == {}
    assert all(done.counts[f"checked: {check}"] for check in ("detected", "fresh", "full-speed"))


@pytest.mark.long
def test_many_seeds_have_no_violations_and_exercise_every_check():
    done = sweep(LOOP, Options(), range(1, 101))
    assert done.failed_by_guarantee == {}
    assert done.never_happened == []


@pytest.mark.slow
def test_robots_drive_nearly_as_far_as_those_that_know_the_truth():
    counts = sweep(LOOP, Options(faults="none"), range(1, 11)).counts
    assert counts["driven_mm: without faults"] >= 0.9 * counts["ideal_mm: without faults"]


def test_each_check_has_a_bug():
    assert FOUND_BY.keys() == PLANTS.keys()
    assert set(FOUND_BY.values()) == set(CHECKS)


@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_found_and_its_story_told(name):
    plant = PLANTS[name]
    for seed in range(plant.seed, plant.seed + 60):
        result = simulate(Options(seed, faults=plant.faults, plant=name))
        if any(each.guarantee == FOUND_BY[name] for each in result.violations):
            break
    text = LOOP.as_text(result, {"seconds": 0})
    assert f" {FOUND_BY[name]}: robot-" in text
    assert " is told " in text
    assert text.endswith(f"--seed {seed} --seconds 12 --faults {plant.faults} --plant {name}")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_the_seed_of_a_bug_has_no_violation_without_it(name):
    assert simulate(Options(PLANTS[name].seed, faults=PLANTS[name].faults)).violations == []


@pytest.mark.parametrize("options", [Options(faults="rain"), Options(plant="rain")])
def test_an_unknown_name_is_answered_with_the_known_ones(options):
    with pytest.raises(ValueError, match="'rain'; choose from"):
        simulate(options)
