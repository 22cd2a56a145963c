"""The command of a moving robot with an ambiguous age is as safe as with that age under its documented key."""

import asyncio
import math
from statistics import fmean

import pytest

from flockmq.testing import LocalFleet
from sim.driving.geometry import Box, relative
from tests.features.floor_tracker.devices import places, thing
from tests.features.hall.commands.vehicles import Vehicle, add_camera, repeat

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


async def limit_before_a_walker(age):
    robot = Vehicle("r1", 12)
    robot.scan = lambda: [thing("person", 16.5 - 2 * (robot.x - 12), 0) | {"frame": "self"} | age]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        return await mean_limit(robot)


async def test_oncoming_walker_is_predicted_from_both_places():
    documented = await limit_before_a_walker({"age_ms": 250})
    assert 0.2 < documented < 1.4
    assert await limit_before_a_walker({"ageMs": 250}) == pytest.approx(documented, abs=0.05)


@pytest.mark.parametrize("key", ["age_ms", "ageMs"])
async def test_both_places_of_an_overlooked_person_stay_possibly_occupied(key):
    robot = Vehicle("r1", 12, heading=-4)

    def scan():
        # Without its age, the detection lies outside of the watched sector once the robot has turned.
        x, y = relative((0, 0, robot.heading - 0.25), (0.9, 1.2))
        return [thing("person", x, y) | {"frame": "self", key: 250}] if robot.heading < -0.1 else []

    robot.scan = scan
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        while robot.heading < 0:
            robot.heading += 0.01
            await asyncio.sleep(0.01)
        assert await robot.limit_after(5) < 0.3
        assert await robot.limit_after(10) == 1.5


async def test_map_and_zones_without_commands_have_the_first_place_alone():
    robot, zones = (
        Vehicle("r1", 12),
        {"a": Box(17, 2, 19, 4).corners, "b": Box(19, 2, 21, 4).corners},
    )
    robot.scan = lambda: [thing("person", 20 - robot.x, 3) | {"frameId": "self", "age_s": 1}]
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk", "floor": {"zones": zones}})
        await robot.start(fleet)
        await mean_limit(robot)
        for device, counts in (desk, [0, 1]), (robot.device, [1, 1]):
            assert [
                device.world.floor("map").zones[each].at_least("person") for each in zones
            ] == counts
            assert [kind for kind, *_ in places(device)] == ["person", "robot"]


@pytest.mark.parametrize("key", ["age_ms", "ageMs"])
async def test_person_who_stands_in_one_interpretation_is_remembered_as_standing(key):
    turning, waiting = Vehicle("r1", 12), Vehicle("r2", 18, 0.9, -math.pi / 2)
    turning.tables["floor"]["observers"]["lidar"]["view_deg"] = 120
    waiting.scan, headings = lambda: None, [0.0] * 26

    def scan():
        x, y = relative((0, 0, headings[-26]), (6, 0))
        return [thing("person", x, y) | {"frame": "self", key: 250}] if headings[-26] < 1 else []

    turning.scan = scan
    async with LocalFleet() as fleet:
        await add_camera(fleet, [])
        await turning.start(fleet)
        await waiting.start(fleet)
        await asyncio.sleep(3)
        for step in range(300):  # without the age, a turn that quickens makes the person walk
            turning.heading = 0.25 * (step / 100) ** 2
            headings.append(turning.heading)
            await asyncio.sleep(0.01)
        assert await waiting.limit_after(20) <= 0.2


async def test_robot_is_not_held_by_the_second_place_of_its_own_body():
    passing, standing = Vehicle("r1", 12), Vehicle("r2", 22, 3, math.pi)
    passing.scan = lambda: [thing("robot", 22 - passing.x, 3) | {"frame": "self", "age_s": 0.8}]
    async with LocalFleet() as fleet:
        await standing.start(fleet)
        await passing.start(fleet)
        await mean_limit(passing)
        passing.scan = lambda: None
        assert await standing.limit_after(10) == 0.2
