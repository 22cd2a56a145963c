"""A moving robot with an ambiguous age trusts only the ground that is watched with that age and without it."""

import asyncio
from statistics import fmean

import pytest

from flockmq.testing import LocalFleet
from sim.judge.geometry import Box
from tests.agent.actions.commands.vehicles import Vehicle, repeat
from tests.agent.sensors.floor.devices import thing

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
BEHIND = thing("person", 0, 0)


async def mean_limit(robot):
    """Push a robot for 7 m at 1.5 m/s, and return its mean command during the last second."""
    limits = []
    for _ in range(460):
        robot.x += 0.015
        limits.append(await robot.limit_after(0.01))
    return fmean(limits[-100:])


async def limit_with_a_short_lidar(age, choices):
    robot = Vehicle("r1", 12)
    robot.tables["floor"]["ambiguous_keys"] = choices
    robot.tables["floor"]["observers"]["lidar"]["range_m"] = 3
    robot.scan = lambda: [BEHIND | age]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        return await mean_limit(robot)


async def limit_near_the_end_of_a_view(age, choices):
    robot = Vehicle("r1", 12)
    robot.tables["floor"]["ambiguous_keys"] = choices
    robot.scan, robot.said = lambda: None, age
    scan = {"objects": [], "covers": Box(0, -9, 21, 9).corners}
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "camera", "floor": {}})
        repeat(fleet, "camera", "local/flockmq/scan/top", lambda: scan)
        await robot.start(fleet)
        return await mean_limit(robot)


@pytest.mark.parametrize("limit", [limit_with_a_short_lidar, limit_near_the_end_of_a_view])
@pytest.mark.parametrize("choice", [None, "read", "ignore"])
async def test_unwatched_ground_is_as_near_as_with_the_documented_age(limit, choice):
    fresh, documented = await limit({}, {}), await limit({"age_ms": 250}, {})
    ambiguous = await limit({"ageMs": 250}, {"ageMs": choice} if choice else {})
    assert 0.2 < documented < fresh - 0.1
    assert ambiguous == pytest.approx(fresh if choice == "ignore" else documented, abs=0.05)


@pytest.mark.parametrize("is_of_pose", [True, False])
async def test_recommended_robot_keeps_its_full_speed(is_of_pose):
    robot, age = Vehicle("r1", 12, wish_mps=1.5), {"ageMs": 250}
    robot.said, robot.scan = (age, list) if is_of_pose else ({}, lambda: [BEHIND | age])
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        await asyncio.sleep(3)
        assert {await robot.limit_after(0.1) for _ in range(30)} == {1.5}
