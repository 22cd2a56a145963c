"""A fault ends a scan's coverage, but never removes a detection: what other devices are told."""

import asyncio
import math

import pytest

from flockmq import FloorScan, Sighting
from flockmq.testing import LocalFleet
from flockmq_agent.contract.payloads.floor import Unplaced
from flockmq_agent.core.interfaces.sensor import FloorDetection
from flockmq_agent.world.floor.geometry import contains
from tests.features.floor_tracker.devices import Eyes, places, problems, send, thing

pytestmark = pytest.mark.virtual_time

VIEW = ((0, 0), (9, 0), (9, 9), (0, 9))
NOWHERE = {"kind": "Pedestrian"}


def report_of(device, sensor="lidar"):
    return next(
        each.report for each in device.world.floor("map").observers if each.sensor == sensor
    )


@pytest.mark.slow
async def test_unplaced_detection_names_its_ground_and_its_cause_until_a_second_after_the_last():
    floor = {"observers": {"lidar": {"rename": {"pedestrian": "person"}}}}
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate", "floor": floor})
        other = await fleet.add_device({"device": "other"})
        for _ in range(30):
            await send(gate, {"objects": [NOWHERE, thing("cart", 1, 1)], "covers": VIEW})
        report = report_of(other)
        assert (report.unplaced, places(other)) == (Unplaced(VIEW, ("person",)), [("cart", 1, 1)])
        assert (report.is_partial, report.covers) == (True, None), "earlier releases read these"
        assert "cannot place a detection" in problems(gate)
        assert "has no position" in problems(gate)
        named = []
        for _ in range(6):
            await send(gate, {"objects": [], "covers": VIEW})
            named.append(report_of(other).unplaced is not None)
        assert named == [True] * 4 + [False] * 2


@pytest.mark.parametrize(
    ("scans", "unplaced"),
    [
        ([[NOWHERE]], Unplaced(None, ("pedestrian",))),
        ([b'[{"kind": "per'], None),
        ([[{"x": 1, "y": 2}]], Unplaced()),
        ([{"objects": [], "covers": VIEW}, b'[{"kind": "per'], Unplaced(VIEW)),
        ([{"objects": [], "covers": VIEW}, {"objects": [], "cover": VIEW}], None),
    ],
)
async def test_ground_is_the_last_view_or_else_the_whole_frame(scans, unplaced):
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate"})
        for scan in scans:
            await send(gate, scan)
        assert (report_of(gate).unplaced, report_of(gate).is_partial) == (unplaced, True)


async def test_ground_of_a_robot_is_around_it_while_it_is_localised():
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "r1", "floor": {"pose": "pose"}})
        await robot.publish(
            "flock/v1/home/sensor/r1/pose", '{"x_m": 50, "y_m": 0, "heading_rad": 0}'
        )
        await send(robot, [NOWHERE])
        ground = report_of(robot).unplaced.ground
        assert [contains(ground, x, 0) for x in (39, 41, 59, 61)] == [False, True, True, False]
        await robot.publish("flock/v1/home/sensor/r1/pose", '{"valid": false}')
        for _ in range(7):
            await send(robot, [NOWHERE])
        assert report_of(robot).unplaced is None


async def test_robot_that_has_lost_its_pose_places_its_detections_from_the_last_one():
    ahead = [thing("person", 1, 0, frame="self")]
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "r1", "floor": {"pose": "pose"}})
        for pose, found in (
            ('{"valid": false}', []),
            ('{"x_m": 50, "y_m": 0, "heading_rad": 0}', None),
            ('{"valid": false}', [("person", 51, 0)]),
        ):
            await robot.publish("flock/v1/home/sensor/r1/pose", pose)
            if found is not None:
                await send(robot, ahead)
                assert (places(robot), report_of(robot).is_partial) == (found, True)


SEEN = FloorDetection("person", 1, 1, (0.01, 0, 0.01))


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("sightings", "scan", "kinds"),
    [
        ((), FloorScan(detections=(SEEN,), is_whole=False), None),
        ((), FloorScan(detections=(SEEN,), unplaced=("Cart",)), ("cart",)),
        ((), FloorScan(detections=(SEEN, SEEN._replace(x_m=1e7))), ("person",)),
        ((Sighting("a", "person", "", 0, 1, 1, error_m=math.nan),), FloorScan(), None),
    ],
)
async def test_cameras_and_python_sensors_follow_the_same_rule(sightings, scan, kinds):
    eyes = Eyes(lambda: {"sightings": sightings, "floor": scan._replace(covers=VIEW)})
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate"}, sensor=eyes)
        await asyncio.sleep(1)
        report = report_of(gate, "")
        assert (places(gate), report.covers) == ([("person", 1, 1)], None)
        assert report.unplaced == (kinds and Unplaced(VIEW, kinds))


@pytest.mark.parametrize("view", [VIEW, None])
async def test_plain_obstacle_event_takes_only_a_stated_view_and_only_for_its_kind(view):
    sightings = Sighting("a", "person", "", 0, 1, 1), Sighting("b", "cart", "", 2)
    eyes = Eyes(lambda: {"sightings": sightings, "floor": FloorScan(covers=view)})
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate"}, sensor=eyes)
        await asyncio.sleep(1)
        report = report_of(gate, "")
        assert (places(gate), report.is_partial) == ([("person", 1, 1)], False)
        assert report.unplaced == (view and Unplaced(VIEW, ("cart",)))


@pytest.mark.parametrize(
    ("keys", "place", "is_whole"),
    [
        ({"frameId": "map", "units": "m", "timestamp_ms": 5, "t": 6, "ageMs": 20}, 1, True),
        ({"FrameID": 17, "normalized": False, "is_localized": True, "map_name": None}, 1, True),
        ({"frameId": "self"}, 5, True),
        ({"relative": True}, 5, True),
        ({"source_frame": "cam0"}, 1, False),
        ({"frame": "map", "relative": True}, 1, False),
        ({"normalized": True}, 1, False),
    ],
)
async def test_scan_may_have_other_spellings_of_its_keys(keys, place, is_whole):
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate"})
        await send(gate, {"objects": [thing("person", 1, 0)], "pose": [4, 0, 0]} | keys)
        assert (places(gate), report_of(gate).is_partial) == ([("person", place, 0)], not is_whole)


@pytest.mark.parametrize(
    ("scan_frame", "keys", "place", "is_whole"),
    [
        ("map", {"frameId": "map", "seen_by": "self"}, 1, True),
        ("self", {"relative": True}, 5, True),
        ("map", {"relative_to": "self"}, 1, False),
        ("self", {"FrameID": "map"}, 5, False),
        ("map", {"frameId": "left"}, 1, False),
        ("map", {"frame": "map", "source_frame": "self"}, 1, False),
    ],
)
async def test_ambiguous_key_of_a_sighting_is_a_fault_if_it_names_another_frame(
    scan_frame, keys, place, is_whole
):
    async with LocalFleet() as fleet:
        gate = await fleet.add_device({"device": "gate"})
        objects = [thing("person", 1, 0) | keys]
        await send(gate, {"objects": objects, "pose": [4, 0, 0], "frame": scan_frame})
        assert (places(gate), report_of(gate).is_partial) == ([("person", place, 0)], not is_whole)
