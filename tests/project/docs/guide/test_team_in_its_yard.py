"""The agent, the model and the simulator of deploy/team on virtual time."""

import asyncio
import cmath
import math
import statistics
import time
import tomllib
from contextlib import contextmanager
from unittest.mock import patch

import numpy as np
import pytest

from bench.team.folder import FOLDER, load_model
from bench.team.ideal import IdealMap, IdealRover
from bench.team.rover import DRIVER, SIMULATOR, VirtualRover
from bench.team.score import new_yard
from flockmq_agent.core.config.device_config import Config
from flockmq_agent.inference.local.field_inputs import make
from rover_control import Report, Result
from tests.agent.world.search.searchers import search_fleet
from tests.project.docs.pages import blocks

pytestmark = pytest.mark.virtual_time

TABLES = tomllib.loads((FOLDER / "rover.toml").read_text())
INPUTS = TABLES["model"]["inputs"]


def now_s():
    return asyncio.get_running_loop().time()


async def start(fleet, yard, *names, driver=DRIVER):
    """Start rovers with the folder's agent, and return the list that collects their results."""
    model, results = load_model(), []

    async def drive(device):
        name, reports = device.world.device, asyncio.Queue()
        fields = make(name, {"inputs": INPUTS})
        rover = VirtualRover(name, yard, "home", reports.put_nowait, driver)

        async def decide():
            while True:
                for message in await reports.get():
                    await device.publish(message.topic, message.payload)
                await asyncio.sleep(0.001)
                fields.look(device.world, time.monotonic_ns())
                known = fields.known_inputs()[0]
                if message.topic.endswith("/pose") and known.keys() == INPUTS.keys():
                    inputs = {
                        each.name: np.float32(known[each.name]).reshape(each.shape)
                        for each in model.get_inputs()
                    }
                    values = (each.tolist() for each in model.run(None, inputs))
                    names = (each.name for each in model.get_outputs())
                    outputs = dict(zip(names, values, strict=True))
                    results.append({"outputs": outputs, "rows": fields.row_ids()})
                    rover.take(results[-1])

        await asyncio.gather(rover.run(), decide())

    for name in names:
        with patch.object(Config, "keeps_lost_robots", new=True):
            await fleet.add_device(
                {"device": name} | {key: TABLES[key] for key in ("floor", "model")}
            )
        fleet.device(name).world.floor_state.needs.update(
            make(name, {"inputs": INPUTS}).floor.needs
        )
    for name in names:
        fleet.run(name, drive)
    await asyncio.sleep(1)
    return results


async def within_a_minute(condition):
    for _ in range(600):
        if condition():
            return
        await asyncio.sleep(0.1)
    pytest.fail("the team is stuck")


def yard_with(*places):
    """Return a yard with cans at these places, in which r1 stands at the origin and looks east."""
    yard = new_yard(0)
    yard.things = [SIMULATOR.Thing(number, "can", at) for number, at in enumerate(places)]
    put(yard, "r1", 0j)
    return yard


@contextmanager
def held(yard):
    """Keep all rovers where they are."""
    for body in yard.bodies.values():
        body.picks_until_s = math.inf
    yield
    for body in yard.bodies.values():
        body.picks_until_s = 0


def put(yard, name, place):
    yard.answer(now_s(), name, "pose")
    body = yard.bodies[name]
    body.place, body.heading_rad = place, 0
    body.past.extend([(place, 0)] * len(body.past))
    return body


@pytest.mark.slow
async def test_rover_fetches_a_piece_behind_a_dead_rover_without_touching_it():
    async with search_fleet() as fleet:
        yard = yard_with(2.7 - 0.2j)
        dead = put(yard, "r2", 1.2 + 0j)
        with held(yard):
            await start(fleet, yard, "r1", "r2")
            await fleet.kill("r2")
            await asyncio.sleep(3)
        await within_a_minute(lambda: yard.picks_s)
        assert (yard.bumps, dead.picks) == (0, 0)


@pytest.mark.slow
async def test_both_halves_of_a_split_team_keep_collecting():
    async with search_fleet() as fleet:
        yard = yard_with(2 + 0j, -1 + 4j)
        put(yard, "r2", -3 + 4j)
        with held(yard):
            await start(fleet, yard, "r1", "r2")
            fleet.cut("r2")
            await asyncio.sleep(3)
        await within_a_minute(lambda: not yard.litter())
        assert [body.picks for body in yard.bodies.values()] == [1, 1]
        await fleet.heal()
        await asyncio.sleep(2)
        assert not any(fleet.device(name).world.floor("map").lost_robots for name in yard.bodies)


@pytest.mark.slow
async def test_marked_pieces_survive_missed_frames_and_are_picked_once():
    (block,) = blocks("docs/guide/team.md", "Targets with markers")
    exec(block.text, methods := {"Report": Report})
    driver = type("Marked", (DRIVER,), {"sense": methods["sense"]})
    async with search_fleet() as fleet:
        yard = yard_with(2 + 0j, 2 - 0.4j)
        results = await start(fleet, yard, "r1", driver=driver)
        results.clear()
        await within_a_minute(lambda: yard.picks_s)
        assert all({"0", "1"} <= set(each["rows"]["litter"]) for each in results)
        await within_a_minute(lambda: not yard.litter())
        await asyncio.sleep(SIMULATOR.PICK_S + 2)
        assert results[-1]["rows"]["litter"] == (None,) * 3
        assert yard.wasted_picks == 0


def act(agent, *, arrived, in_reach):
    """Return what the agent reports about the target `a`."""
    outputs = {"command": [0, 0], "choice": 0, "arrived": arrived, "in_reach": in_reach}
    result = Result({"outputs": outputs, "rows": {"litter": ["a"], "places": []}})
    agent.act(result, report := Report(""))
    return [each.topic.removeprefix("local/flockmq/obstacle/a/") for each in report.messages]


async def test_result_from_before_a_removal_causes_no_second_pick():
    yard = yard_with(SIMULATOR.GRIPPER_M + 0j)
    agent = VirtualRover("r1", yard, "home", print).agent
    assert [act(agent, arrived=1, in_reach=1) for _ in range(2)] == [["remove"]] * 2
    assert (len(yard.picks_s), yard.wasted_picks) == (1, 0)


async def test_empty_pick_dismisses_only_a_target_that_was_in_reach():
    agent = VirtualRover("r1", yard := yard_with(), "home", print).agent
    for arrived, in_reach in (1, 1), (0, 0), (0, 1), (1, 1):  # it has missed, and aims again
        assert act(agent, arrived=arrived, in_reach=in_reach) == []
    assert act(agent, arrived=0, in_reach=1) == ["dismiss"]
    assert yard.wasted_picks == 2


@pytest.mark.slow
@pytest.mark.parametrize("rock_or_rover", [2.3 + 1.5j, -2.3 + 0j])
async def test_rover_whose_device_stalls_stops_before_it_hits_anything(rock_or_rover):
    for stall_s in np.arange(0.5, 3.5, 0.2):
        yard, known, poses = yard_with(), IdealMap(), {}
        body, _ = put(yard, "r1", rock_or_rover - 2.2), put(yard, "r2", -2.3 + 0j)
        poses["r2"] = yard.answer(now_s(), "r2", "pose")
        known.unsearched = {}
        known.detect("behind", "r2", rock_or_rover + 1.5, 1, now_s())
        rover = IdealRover("r1", yard, known, poses).rover
        running = asyncio.create_task(rover.run())
        await asyncio.sleep(stall_s)
        rover.take = lambda _: None
        await asyncio.sleep(1.2)
        running.cancel()
        assert body.driven_m > 0.1
        assert (yard.bumps, body.speed_mps) == (0, 0)


@pytest.mark.slow
async def test_rover_that_stands_over_its_piece_does_not_back_into_a_neighbour():
    yard, known = yard_with(0.15 + 0j), IdealMap()
    put(yard, "r2", -0.55 + 0j)
    poses = {"r2": yard.answer(now_s(), "r2", "pose")}
    running = asyncio.create_task(IdealRover("r1", yard, known, poses).rover.run())
    await within_a_minute(lambda: yard.picks_s)
    running.cancel()
    assert yard.bumps == 0


async def test_sensors_have_the_errors_that_the_guide_states():
    yard = yard_with(2 + 0j, cmath.rect(2, math.radians(36)), 3.1 + 0j)
    frames = [yard.answer(now_s(), "r1", "detections") for _ in range(1000)]
    offsets = [complex(each["x"] - 2, each["y"]) for found, _ in frames for each in found]
    near = [each for each in offsets if abs(each) < 0.35]
    assert len(near) == pytest.approx(800, abs=40)
    assert len(offsets) - len(near) == pytest.approx(100, abs=30)
    assert statistics.stdev(each.imag for each in near) == pytest.approx(0.1, abs=0.01)
    assert {age_ms for _, age_ms in frames} == set(range(100, 201, 20))
    errors = [yard.bodies["r1"].drift(at_s) for at_s in range(200)]
    assert all(0.1 <= abs(drift) <= 0.2 for drift, _ in errors)
    assert max(turn for _, turn in errors) == pytest.approx(math.radians(3), rel=0.01)
