"""A key that releases read differently never starts a robot, drops no detection, and can be settled in device.toml."""

import asyncio
import re
import tomllib

import pytest

from flockmq.testing import LocalFleet, until
from sim.judge.geometry import Box
from tests.agent.actions.commands.vehicles import Vehicle, add_camera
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
