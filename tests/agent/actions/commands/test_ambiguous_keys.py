"""A key that releases read differently never starts a robot, drops no detection, and can be settled in device.toml."""

import asyncio
import re
import tomllib
from itertools import count

import pytest

from flockmq.testing import LocalFleet, until
from sim.judge.geometry import Box
from tests.agent.actions.commands.vehicles import Vehicle, add_camera, repeat
from tests.agent.sensors.floor.devices import places, thing

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
FAR = thing("person", 18, 0)
STAMP = {"header": {"stamp": {"sec": 17, "nanosec": 5}}}


async def start(fleet, scan, pose, **floor):
    robot = Vehicle("r1", 12)
    robot.scan, robot.said = lambda: scan, pose
    robot.tables["floor"] |= floor
    return await robot.start(fleet)


def remedies(device):
    return [each["do"] for each in device.report()["problems"] if each["kind"] == "ambiguous_key"]


@pytest.mark.parametrize(
    ("scan", "pose", "key"),
    [
        ([thing("person", 0.8, 0) | {"relative": True}], {}, "relative"),
        ([FAR | {"age_s": 2}], {}, "age_s"),
        ([FAR | {"age_s": 37}], {}, "age_s"),
        ([FAR | {"frameId": "base_link"}], {}, "frameId"),
        ([FAR | {"units": "cm"}], {}, "units"),
        ([FAR | {"header": {"age_ms": 900}}], {}, "age_ms"),
        ({"objects": []} | STAMP, {}, "stamp"),
        ([], {"is_valid": False}, "is_valid"),
        ([], {"map-id": "upstairs"}, "map-id"),
        ([], {"ageMs": 900}, "ageMs"),
        ([], STAMP, "stamp"),
    ],
)
async def test_robot_is_held_until_the_remedy_in_its_status_is_applied(scan, pose, key):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose)
        assert await robot.limit_after(2) <= (0.2 if key == "stamp" else 0)
        await until(lambda: remedies(robot.device), "the problem")
        floor = tomllib.loads(re.search(r"ambiguous_keys = {.*?}", remedies(robot.device)[0])[0])
    assert floor == {"ambiguous_keys": {key: "ignore"}}
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose, **floor)
        assert (await robot.limit_after(2.5), remedies(robot.device)) == (1.5, [])


@pytest.mark.parametrize(
    ("choices", "xs"), [({}, [6, 18]), ({"relative": "read", "age_s": "read"}, [18])]
)
async def test_program_of_release_0_6_keeps_its_full_speed(choices, xs):
    async with LocalFleet() as fleet:
        scan = [thing("person", 6, 0) | {"relative": True, "age_s": 0.05}]
        robot = await start(fleet, scan, {"is_valid": True}, ambiguous_keys=choices)
        assert await robot.limit_after(3) == 1.5
        assert places(robot.device) == [("person", x, 0) for x in xs] + [("robot", 12, 0)]


async def test_own_keys_leave_a_zone_its_count_and_give_a_robot_no_coverage():
    own = {"age_s": 37, "relative": True, "normalized": True, "map": "a.yaml"}
    async with LocalFleet() as fleet:
        camera = await add_camera(fleet, [FAR | own], zones={"press": Box(17, -1, 19, 1).corners})
        robot = await start(fleet, None, {})
        await asyncio.sleep(3)
        assert camera.world.floor("map").zones["press"].count() == 1
        assert (robot.limit, places(robot.device)[0]) == (0, ("person", 18, 0))
        assert "camera/top sends the ambiguous key" in robot.why


@pytest.mark.parametrize("is_mapped", [False, True])
async def test_key_that_is_read_moves_a_detection_that_has_an_id(is_mapped):
    scan = [thing("person", 0.8, 0, id="Anna") | {"relative": True}]
    robot = Vehicle("r1", 12)
    robot.tables["floor"]["ambiguous_keys"] = {"relative": "read"}
    robot.tables["sensor"] = [{"name": "eye", "scan": {"topics": ["in"], "jq": "."}}]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        repeat(fleet, "r1", "in" if is_mapped else "local/flockmq/scan/front", lambda: scan)
        assert await robot.limit_after(2) == 0
        assert places(robot.device) == [("person", 12.8, 0), ("robot", 12, 0)]


async def test_somebody_whose_age_is_that_of_their_track_is_no_glimpse():
    ages_s = count(0, 0.2)
    async with LocalFleet() as fleet:
        robot = await start(fleet, [], {})
        await fleet.add_device({"device": "camera", "floor": {}})
        repeat(
            fleet,
            "camera",
            "local/flockmq/scan/top",
            lambda: [thing("person", 12.8, 0) | {"age_s": next(ages_s)}],
        )
        await asyncio.sleep(3)
        await fleet.kill("camera")
        assert await robot.limit_after(7) == 0


async def test_robot_whose_pose_may_be_unusable_also_counts_at_its_last_place():
    async with LocalFleet() as fleet:
        other = await Vehicle("r2", 13.2).start(fleet)
        robot = await start(fleet, [], {})
        await asyncio.sleep(2)
        other.said = {"x_m": 0, "frameId": "odom"}
        assert await robot.limit_after(8) == 0
        other.said = {"x_m": 0}
        assert await robot.limit_after(3) == 1.5
