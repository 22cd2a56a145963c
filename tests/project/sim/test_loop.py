"""The closed loop runs, repeats itself, and tells the story of what its checker finds."""

import json
import math
import os
import subprocess
import sys
from collections import Counter
from itertools import pairwise

import pytest

from sim.driving.checker import QUESTIONS
from sim.loop.plan import draw_plan
from sim.loop.plants import PLANTS
from sim.loop.simulation import Options, simulate
from sim.loop.simulator import LOOP
from sim.runs.sweep import SweepResult
from tests.support.paths import ROOT

FOUND_BY = {
    "tidy-map": "standstill",
    "no-body": "too-fast",
    "own-obstacle": "standstill",
    "plain-fallback": "too-fast",
    "believes-jumps": "too-fast",
    "forgets-the-lost": "contact",
    "stays-unproven": "crawl",
    "believes-misses": "contact",
}
"""By bug: the question that finds it."""


def repeatable(counts):
    return {name: number for name, number in counts.items() if not name.startswith("cpu")}


@pytest.mark.slow
def test_a_robot_drives_and_is_checked():
    result = simulate(Options(1, seconds=10, faults="none"))
    assert result.violations == []
    assert (
        result.counts["driven_mm: without faults"] > 0.5 * result.counts["ideal_mm: without faults"]
    )


@pytest.mark.long
@pytest.mark.timeout(1_800)
def test_no_robot_is_too_fast_or_touches_anybody_in_two_hours():
    done, located = SweepResult(LOOP), Counter()
    for seed in range(1, 36):
        result = done.run(Options(seconds=120), seed)
        # Without a pose a robot must crawl for up to 30 s, while its twin drives on.
        if {"lost-pose", "off-map"}.isdisjoint(result.plan.fault_kinds):
            located.update(result.counts)
    assert done.failed_by_guarantee.keys() <= {"standstill"}
    assert all(done.counts[f"asked: {question}"] for question in QUESTIONS)
    assert located["driven_mm: with faults"] > 0.7 * located["ideal_mm: with faults"]
    # 70 % was wrong for these runs: it counted the 30 s of a run's 120 in which the robot has to crawl as a loss.
    lost = Counter(done.counts) - located
    assert lost["driven_mm: with faults"] > 0.5 * lost["ideal_mm: with faults"]


def test_each_question_has_a_bug():
    assert FOUND_BY.keys() == PLANTS.keys()
    assert set(FOUND_BY.values()) == set(QUESTIONS)


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_found_and_its_story_told(name):
    """A bug's seed only shortens the search. What a seed draws changes with the simulator, so no seed is a regression
    test; a case that a seed has found is written out, as in `test_jumps.py`."""
    plant, question = PLANTS[name], FOUND_BY[name]
    for seed in range(plant.seed, plant.seed + 60):
        result = simulate(Options(seed, 60, plant.faults, name))
        if found := [each for each in result.violations if each.guarantee == question]:
            break
    text = LOOP.as_text(result, {})
    assert f"seed {seed} at {found[0].at_ms / 1_000:.1f} s: {question}: r" in text
    assert " is told " in text
    assert text.endswith(f" --faults {plant.faults} --plant {name}")
    assert simulate(Options(seed, found[0].at_ms / 1_000, plant.faults)).violations == []


@pytest.mark.parametrize("seed", range(5))
def test_nobody_passes_through_a_shelf_or_a_wall(seed):
    plan = draw_plan(seed, 100, "none")
    paths = [each.points for each in plan.movers]
    for robot in plan.robots:
        paths.append([robot.route.pose(step / 2)[:2] for step in range(250)])
        assert all(0.48 < math.dist(*leg) < 0.501 for leg in pairwise(paths[-1]))
    for leg in (leg for path in paths for leg in pairwise(path)):
        assert plan.hall.walls.contains(leg[1], -0.3)
        assert not any(shelf.blocks(*leg) for shelf in plan.hall.shelves)


def test_a_shorter_run_has_the_same_beginning():
    short, long = (draw_plan(3, seconds, "kill,hang,dead-spot") for seconds in (50, 200))
    assert (short.robots, short.observers, short.dead_spot) == (
        long.robots,
        long.observers,
        long.dead_spot,
    )
    assert [each.at(49) for each in short.movers] == [each.at(49) for each in long.movers]
    assert short.faults
    assert all(long.faults[key][: len(faults)] == faults for key, faults in short.faults.items())


@pytest.mark.long
def test_a_seed_gives_the_same_run_in_another_process():
    done = subprocess.run(
        [sys.executable, "-m", "sim", "--loop", "--seed=9", "--seconds=40", "--faults=ghosts,loss,kill", "--json"],
        env=os.environ | {"PYTHONHASHSEED": "1"},
        cwd=ROOT,
        capture_output=True,
        check=False,
    )  # fmt: skip
    here = simulate(Options(9, 40, "ghosts,loss,kill"))
    assert repeatable(json.loads(done.stdout)["counts"]) == repeatable(here.counts)


@pytest.mark.parametrize("options", [Options(faults="rain"), Options(plant="rain")])
def test_an_unknown_name_is_answered_with_the_known_ones(options):
    with pytest.raises(ValueError, match="'rain'; choose from"):
        simulate(options)
