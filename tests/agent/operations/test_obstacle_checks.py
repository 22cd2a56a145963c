"""The status names obstacles beyond the extent, and ids that stand for several objects."""

import asyncio
import json
import random
from types import SimpleNamespace

import pytest

from flockmq_agent.operations.obstacle_checks import SHOWN_S
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import LOCAL, problems, swarm

pytestmark = pytest.mark.virtual_time
NOISE = random.Random(1)


async def report(device, x, y=0.0, pause_s=0.1):
    payload = json.dumps({"kind": "person", "x": x, "y": y, "ttl_s": 600}).encode()
    device.on_message(LOCAL + "obstacle/P0/report", payload)
    await asyncio.sleep(pause_s)


async def test_distant_obstacle_stays_and_is_named_until_it_is_corrected():
    async with OneDevice() as device:
        await report(device, 3_000, 1_500, pause_s=2 * SHOWN_S)
        assert device.newest.x_m == 3_000
        assert device.problems["extent"].what == "the obstacle P0 is beyond extent_m"
        await report(device, 3, 1.5)
        assert not device.problems


@pytest.mark.slow
@pytest.mark.parametrize(
    ("floor", "frame", "is_named"),
    [({}, "", True), ({"extent_m": 5_000}, "map", False), ({}, "utm", False)],
)
async def test_raw_event_is_checked_against_the_extent_of_its_map(floor, frame, is_named):
    event = {
        "kind": "rock", "state": "present", "approach": "", "distance_m": 0, "version": 1, "at_ms": 0,
        "ttl_ms": 500, "x_m": 0, "y_m": -3_000, "frame": frame,
    }  # fmt: skip
    async with swarm("a", floor=floor) as fleet:
        await fleet.device("a").publish("flock/v1/home/obstacle/a/r", event)
        await asyncio.sleep(2)
        assert bool(problems(fleet, "a")) is is_named


@pytest.mark.slow
async def test_report_whose_metres_and_degrees_differ_is_named():
    async with swarm("a", floor={"origin": [53.54, 9.98]}) as fleet:
        device = fleet.device("a")
        await device.report_obstacle("near", "buoy", 41, 32, lat=53.5403, lon=9.9806)
        await device.report_obstacle("no-fix", "buoy", 3, 1, lat=0, lon=0)
        await device.report_obstacle("degrees", "buoy", lat=53.5403, lng="9.9806")
        await asyncio.sleep(2)
        assert not problems(fleet, "a")
        await device.report_obstacle("apart", "buoy", 3, 1, lat=53.5403, lon=9.9806)
        await asyncio.sleep(2)
        assert "49 m from its lat and lon" in problems(fleet, "a")[0]
        assert device.world.snapshot().obstacles["a", "apart"].event.x_m == 3


@pytest.mark.parametrize(
    ("places", "pause_s", "clients"),
    [
        ([4, 42] * 3, 0.1, ["north", "south"]),
        ([4, 6] * 3, 2, ["north", "south"]),
        ([4, 4.1, 4.2, 4.3, 42] * 3, 0.1, ["fast", "slow"]),
        ([x + step / 5 for step in range(5) for x in (4, 20, 42)], 0.1, []),
    ],
)
async def test_id_of_several_objects_is_named_while_it_jumps(places, pause_s, clients):
    async with OneDevice() as device:
        device.node.clients = SimpleNamespace(
            writers_of={LOCAL + "obstacle/P0/report": clients}.get
        )
        for x in places:
            await report(device, x, pause_s=pause_s)
        problem = device.problems["ids"]
        assert "the obstacle P0" in problem.what
        assert all(each in problem.why for each in (f"({places[-1]:g}, 0)", *clients))
        await asyncio.sleep(SHOWN_S)
        assert not device.problems


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("places", "pause_s", "clients"),
    [
        pytest.param([(20 * step, 0) for step in range(30)], 0.1, 2, id="aircraft"),
        pytest.param([(4, 0), (4.6, 0)] * 15, 0.1, 2, id="two views"),
        pytest.param([(0, 0), (9, 0)] * 15, 5, 1, id="shuttle"),
        pytest.param([(NOISE.gauss(0, 3), NOISE.gauss(0, 3)) for _ in range(300)], 0.1, 1, id="noise"),
    ],
)  # fmt: skip
async def test_one_object_is_not_taken_for_several(places, pause_s, clients):
    async with OneDevice() as device:
        device.node.clients = SimpleNamespace(writers_of=lambda _: ["north", "south"][:clients])
        for place in places:
            await report(device, *place, pause_s)
            assert not device.problems
