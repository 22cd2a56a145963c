"""An ambiguous key never starts a robot, drops no detection, and can be ignored in device.toml."""

import asyncio
import json
import re
import tomllib
from itertools import count

import pytest

from flockmq.testing import LocalFleet, until
from sim.driving.geometry import Box
from tests.features.floor_tracker.devices import places, thing
from tests.features.hall.commands.vehicles import WALLS, Vehicle, add_camera, repeat

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
FAR = thing("person", 18, 0)
STAMP = {"header": {"stamp": {"sec": 17, "nanosec": 5}}}


async def start(fleet, scan, pose, **floor):
    robot = Vehicle("r1", 12)
    robot.scan, robot.said = lambda: scan, pose
    robot.tables["floor"] |= floor
    return await robot.start(fleet)


def remedies(device):
    return re.findall(r"ambiguous_keys = {.*?}", str(device.report()["problems"]))


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("scan", "pose", "key"),
    [
        ([thing("person", 0.8, 0) | {"relative": True}], {}, "relative"),
        ([thing("person", 0.8, 0) | {"frameId": "self"}], {}, "frameId"),
        ([FAR | {"age_s": 2}], {}, "age_s"),
        ([FAR | {"age_s": 37}], {}, "age_s"),
        ([FAR | {"frameId": "base_link"}], {}, "frameId"),
        ([FAR | {"units": "cm"}], {}, "units"),
        ([FAR | {"header": {"age_ms": 900}}], {}, "age_ms"),
        ({"objects": []} | STAMP, {}, "stamp"),
        ({"objects": [FAR]} | STAMP, {}, "stamp"),
        ([], {"is_valid": False}, "is_valid"),
        ([], {"map-id": "upstairs"}, "map-id"),
        ([], {"ageMs": 900}, "ageMs"),
        ([], STAMP, "stamp"),
    ],
)
async def test_robot_is_held_until_the_remedy_in_its_status_is_applied(scan, pose, key):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose)
        assert await robot.limit_after(2) == 0
        await until(lambda: remedies(robot.device), "the problem")
        floor = tomllib.loads(remedies(robot.device)[0])
    assert floor == {"ambiguous_keys": {key: "ignore"}}
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose, **floor)
        assert (await robot.limit_after(2.5), remedies(robot.device)) == (1.5, [])


async def test_keys_that_change_nothing_are_no_fault():
    scan = [FAR | {"relative": False, "frameId": "map", "units": "m", "age_s": 0}]
    stamps = count(1)
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, {"is_valid": True})
        robot.scan = lambda: {"objects": scan, "header": {"stamp": next(stamps) / 8}}
        assert (await robot.limit_after(3), remedies(robot.device)) == (1.5, [])


@pytest.mark.parametrize(("scan", "pose"), [([FAR | {"ageMs": 50}], {}), ([], {"ageMs": 50})])
async def test_key_that_is_set_to_read_is_a_fault(scan, pose):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose, ambiguous_keys={"ageMs": "read"})
        assert await robot.limit_after(2) == 0
        await until(lambda: remedies(robot.device), "the problem")


@pytest.mark.parametrize("choice", [None, "ignore"])
async def test_zone_with_a_trackers_own_keys_is_watched_once_they_are_ignored(choice):
    own = {"age_s": 37, "relative": True, "normalized": True, "map": "a.yaml"}
    floor = {
        "zones": {"press": Box(17, -1, 19, 1).corners},
        "ambiguous_keys": dict.fromkeys(own, choice) if choice else {},
    }
    async with LocalFleet() as fleet:
        camera = await add_camera(fleet, [FAR | own], **floor)
        await asyncio.sleep(3)
        assert places(camera) == [("person", 18, 0)]
        assert camera.world.floor("map").zones["press"].count() == (choice and 1)


@pytest.mark.parametrize("is_mapped", [False, True])
@pytest.mark.parametrize("keys", [{"relative": True}, {"frame": "self", "ageMs": 250}])
async def test_detection_that_may_be_elsewhere_holds_a_robot_whoever_else_watches(keys, is_mapped):
    scan = [thing("person", -9, 0, id="Anna") | keys]
    robot = Vehicle("r1", 12)
    robot.tables["sensor"] = [{"name": "eye", "scan": {"topics": ["in"], "jq": "."}}]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        repeat(fleet, "r1", "in" if is_mapped else "local/flockmq/scan/front", lambda: scan)
        assert await robot.limit_after(2) == 0
        assert "person" in [kind for kind, *_ in places(robot.device)]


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


@pytest.mark.long
async def test_robot_whose_pose_may_be_unusable_also_counts_at_its_last_place():
    async with LocalFleet() as fleet:
        other = await Vehicle("r2", 13.2).start(fleet)
        robot = await start(fleet, [], {})
        await asyncio.sleep(2)
        other.said = {"x_m": 0, "frameId": "odom"}
        assert await robot.limit_after(8) == 0
        other.said = {"x_m": 0}
        await until(lambda: robot.limit == 1.5, "the full speed")


@pytest.mark.parametrize(
    "scan",
    [
        [thing("person", 12.8, 0) | {"source_frame": "self"}],
        [thing("person", 0.8, 0) | {"source_frame": "self"}],
        {"frame": "self", "objects": [thing("person", 0.8, 0) | {"parent_frame": "map"}]},
        {"frame": "self", "objects": [thing("person", 12.8, 0) | {"parent_frame": "map"}]},
    ],
)
async def test_detection_with_two_possible_frames_holds_a_robot(scan):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, {})
        assert await robot.limit_after(2) == 0
        await until(lambda: remedies(robot.device), "the problem")


async def test_report_of_the_last_release_is_safe_for_commands_and_lenient_for_zones():
    """Only for 0.17.0: its report has both interpretations of an ambiguous key."""
    covers = {"outline": WALLS.corners}
    report = {"frame": "map", "ttl_ms": 2_000, "period_ms": 200, "is_partial": True}
    report["ambiguity"] = {"key": "age_s", "covers": covers}
    async with LocalFleet() as fleet:
        zones = {"press": Box(17, -1, 19, 1).corners}
        desk = await fleet.add_device({"device": "desk", "floor": {"zones": zones}})
        robot = await start(fleet, None, {})
        await fleet.add("old")
        for _ in range(15):
            topic = "flock/v1/home/tracks/old/top"
            await fleet["old"].publish(topic, json.dumps(report), qos=0)
            await asyncio.sleep(0.2)
        assert desk.world.floor("map").zones["press"].count() == 0
        assert robot.limit == 0
        assert "old/top sends the ambiguous key" in robot.why
        assert remedies(robot.device) == ['ambiguous_keys = { age_s = "ignore" }']
