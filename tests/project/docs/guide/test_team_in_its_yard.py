"""The agent, the model and the simulator of deploy/team on virtual time."""

import asyncio
import cmath
import math
import shutil
import statistics
import textwrap
import time
from contextlib import asynccontextmanager, contextmanager, suppress
from types import SimpleNamespace

import numpy as np
import pytest

from bench.team.folder import FOLDER, SIMULATOR, load
from bench.team.ideal import IdealMap, IdealRover
from flockmq.testing import LocalSwarm, until
from rover_control import Report, Result
from tests.project.docs.pages import blocks, edit

pytestmark = pytest.mark.virtual_time


def arrange(yard, *places):
    """Give a yard only cans at these places, and let r1 stand at the origin and look east."""
    yard.things = [SIMULATOR.Thing(number, "can", at) for number, at in enumerate(places)]
    put(yard, "r1", 0j)
    return yard


def yard_with(*places):
    return arrange(SIMULATOR.create_simulator(0), *places)


@asynccontextmanager
async def swarm_with(*places, r2=None, devices=1, folder=FOLDER):
    """Start the folder in a yard that is arranged before any rover sees it, and yield the swarm and the yard."""

    class Arranged(LocalSwarm):
        async def add_device(self, config):
            if config.device == "r1":
                await asyncio.sleep(0.01)  # the simulator starts
                arrange(self.simulator, *places)
                if r2 is not None:
                    put(self.simulator, "r2", r2)
            return await super().add_device(config)

    async with Arranged(folder, devices=devices) as swarm:
        yield swarm, swarm.simulator


@contextmanager
def held(yard):
    """Keep all rovers where they are."""
    for body in yard.bodies.values():
        body.picks_until_s = math.inf
    yield
    for body in yard.bodies.values():
        body.picks_until_s = 0


def put(yard, name, place):
    yard.ask(name, "pose")
    body = yard.bodies[name]
    body.place, body.heading_rad = place, 0
    body.past.extend([(place, 0)] * len(body.past))
    return body


@pytest.mark.long
async def test_rover_fetches_a_piece_behind_a_dead_rover_without_touching_it():
    async with swarm_with(2.7 - 0.2j, r2=1.2 + 0j, devices=2) as (swarm, yard):
        with held(yard):
            await swarm.publish_model(1)
            await asyncio.sleep(1)
            await swarm.kill("r2")
            await asyncio.sleep(3)
        await until(lambda: yard.picks_s, "a pick")
        assert (yard.bumps, yard.bodies["r2"].picks) == (0, 0)


@pytest.mark.long
async def test_both_halves_of_a_split_team_keep_collecting():
    async with swarm_with(2 + 0j, -1 + 4j, r2=-3 + 4j, devices=2) as (swarm, yard):
        with held(yard):
            await swarm.publish_model(1)
            await asyncio.sleep(1)
            swarm.cut("r2")
            await asyncio.sleep(3)
        await until(lambda: not yard.litter(), "both picks")
        assert [body.picks for body in yard.bodies.values()] == [1, 1]
        await swarm.heal()
        await asyncio.sleep(2)
        assert not any(swarm.device(name).world.floor("map").lost_robots for name in yard.bodies)


@pytest.mark.long
async def test_marked_pieces_survive_missed_frames_and_are_picked_once(tmp_path):
    (block,) = blocks("docs/guide/team.md", "Targets with markers")
    folder = shutil.copytree(FOLDER, tmp_path / "team")
    edit(
        folder / "agent.py", "    def act(", textwrap.indent(block.text, "    ") + "\n    def act("
    )
    async with swarm_with(2 + 0j, 2 - 0.4j, folder=folder) as (swarm, yard):
        await swarm.publish_model(1)
        await asyncio.sleep(1)
        async with swarm.device("r1").messages("flock/v1/+/inference/r1/drive") as results:
            while not yard.picks_s:
                assert {"0", "1"} <= set((await anext(results)).json()["rows"]["litter"])
        await until(lambda: not yard.litter(), "both picks")
        await asyncio.sleep(SIMULATOR.PICK_S + 2)
        assert swarm.device("r1").model_inputs().rows["litter"] == (None,) * 3
        assert yard.wasted_picks == 0


def agent_in(yard):
    """Return the folder's agent, with a gripper that returns at once."""
    rover = SimpleNamespace(
        drive=lambda *_: None, stop=lambda: None, pick=lambda: yard.ask("r1", "pick")[0]
    )
    return load("agent").Driver(rover)


def act(agent, *, arrived, in_reach):
    """Return what the agent reports about the target `a`."""
    outputs = {"command": [0, 0], "choice": 0, "arrived": arrived, "in_reach": in_reach}
    result = Result({"outputs": outputs, "rows": {"litter": ["a"], "places": []}})
    agent.act(result, report := Report(""))
    return [each.topic.removeprefix("local/flockmq/obstacle/a/") for each in report.messages]


async def test_result_from_before_a_removal_causes_no_second_pick():
    yard = yard_with(SIMULATOR.GRIPPER_M + 0j)
    agent = agent_in(yard)
    assert [act(agent, arrived=1, in_reach=1) for _ in range(2)] == [["remove"]] * 2
    assert (len(yard.picks_s), yard.wasted_picks) == (1, 0)


async def test_empty_pick_dismisses_only_a_target_that_was_in_reach():
    agent = agent_in(yard := yard_with())
    for arrived, in_reach in (1, 1), (0, 0), (0, 1), (1, 1):  # it has missed, and aims again
        assert act(agent, arrived=arrived, in_reach=in_reach) == []
    assert act(agent, arrived=0, in_reach=1) == ["dismiss"]
    assert yard.wasted_picks == 2


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("rock_or_rover", [2.3 + 1.5j, -2.3 + 0j])
async def test_rover_whose_device_stalls_stops_before_it_hits_anything(rock_or_rover):
    async with swarm_with(r2=-2.3 + 0j) as (swarm, yard):
        poses = {"r2": yard.ask("r2", "pose")}
        await asyncio.sleep(1)
        for stall_s in np.arange(0.5, 3.5, 0.2):
            body, known = put(yard, "r1", rock_or_rover - 2.2), IdealMap()
            body.driven_m, known.unsearched = 0, {}
            known.detect("behind", "r2", rock_or_rover + 1.5, 1, time.monotonic())
            with suppress(TimeoutError):
                await asyncio.wait_for(
                    IdealRover("r1", yard, known, poses).run(swarm.device("r1")), stall_s
                )
            await asyncio.sleep(1.2)
            assert body.driven_m > 0.1
            assert (yard.bumps, body.speed_mps) == (0, 0)


@pytest.mark.long
async def test_rover_that_stands_over_its_piece_does_not_back_into_a_neighbour():
    async with swarm_with(0.15 + 0j, r2=-0.55 + 0j) as (swarm, yard):
        swarm.run("r1", IdealRover("r1", yard, IdealMap(), {"r2": yard.ask("r2", "pose")}).run)
        await until(lambda: yard.picks_s, "a pick")
        assert yard.bumps == 0


async def test_sensors_have_the_errors_that_the_guide_states():
    yard = yard_with(2 + 0j, cmath.rect(2, math.radians(36)), 3.1 + 0j)
    frames = [yard.ask("r1", "detections") for _ in range(1000)]
    offsets = [complex(each["x"] - 2, each["y"]) for found, _ in frames for each in found]
    near = [each for each in offsets if abs(each) < 0.35]
    assert len(near) == pytest.approx(800, abs=40)
    assert len(offsets) - len(near) == pytest.approx(100, abs=30)
    assert statistics.stdev(each.imag for each in near) == pytest.approx(0.1, abs=0.01)
    assert {age_ms for _, age_ms in frames} == set(range(100, 201, 20))
    errors = [yard.bodies["r1"].drift(at_s) for at_s in range(200)]
    assert all(0.1 <= abs(drift) <= 0.2 for drift, _ in errors)
    assert max(turn for _, turn in errors) == pytest.approx(math.radians(3), rel=0.01)
