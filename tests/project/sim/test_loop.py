"""The closed loop runs, repeats itself, and tells the story of what its judge finds."""

import json
import math
import os
import subprocess
import sys
from itertools import pairwise

import pytest

from sim.loop.plan import draw_plan
from sim.loop.simulation import Options, simulate
from tests.support.paths import ROOT


def repeatable(counts):
    return {name: number for name, number in counts.items() if not name.startswith("cpu")}


def test_a_robot_drives_and_is_judged():
    result = simulate(Options(1, seconds=15, faults="none"))
    assert result.violations == []
    assert (
        result.counts["driven_mm: without faults"] > 0.5 * result.counts["ideal_mm: without faults"]
    )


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


@pytest.mark.slow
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
