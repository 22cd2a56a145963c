"""An observer covers only what its range, its view, its polygons and the walls all allow."""

import asyncio
import math
import random
import tomllib
from pathlib import Path

import msgspec
import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX, Coverage
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.config.tables.floor import ObserverConfig
from flockmq_agent.core.interfaces.sensor import FloorScan
from flockmq_agent.sensors.floor.placement import coverage_of
from flockmq_agent.world.floor.geometry import covers_point, depth_in
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.hall import NO_HALL, Hall, Shelf
from flockmq_agent.world.floor.visibility import Occluders
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.robots import TOPIC, controller

WIDE, NEAR = box(-20, -20, 20, 20), box(-7, -7, 0.8, 7)


def coverage(observer, scan, pose=(0, 0, 0), hall=NO_HALL):
    covers = coverage_of(
        msgspec.convert(observer, ObserverConfig), scan, pose, 1e3, Occluders(hall)
    )
    return msgspec.json.decode(msgspec.json.encode(covers), type=Coverage)  # as readers get it


@pytest.mark.parametrize(
    ("observer", "stated", "covered", "uncovered"),
    [
        ({"range_m": 8}, NEAR, (0.7, 0), (0.9, 0)),
        ({"range_m": 8}, WIDE, (7.8, 0), (8.1, 0)),
        ({"range_m": 8, "view_deg": 90}, WIDE, (3, 2.9), (3, 3.1)),
        ({"range_m": 8, "view_deg": 270}, WIDE, (-3, 3.1), (-3, 2.9)),
        ({"view_deg": 90}, WIDE, (19.9, 19.8), (-1, 0)),
        ({"view_deg": 90, "covers": WIDE}, None, (19.9, 19.8), (-1, 0)),
        ({"covers": WIDE}, NEAR, (0.7, 0), (0.9, 0)),
        ({"covers": NEAR}, WIDE, (0.7, 0), (0.9, 0)),
        ({"covers": NEAR, "range_m": 3}, None, (-2.9, 0), (-3.1, 0)),
    ],
)
def test_the_narrowest_statement_decides(observer, stated, covered, uncovered):
    covers = coverage(observer, FloorScan(covers=stated))
    assert covers_point(covers, *covered)
    assert not covers_point(covers, *uncovered)


def test_shelf_hides_ground_that_both_range_and_scan_allow():
    hall = Hall(None, [Shelf(box(2, -1, 3, 1), 2)])
    covers = coverage({"range_m": 8}, FloorScan(covers=WIDE), hall=hall)
    assert [covers_point(covers, *at) for at in ((1.9, 0), (4, 0), (4, 4))] == [True, False, True]


@pytest.mark.parametrize(("range_m", "found_m"), [(8, 4), (3, 3)])
def test_small_targets_are_found_only_within_both_their_area_and_the_range(range_m, found_m):
    scan = FloorScan(covers=WIDE, small_kinds=("can",), small_covers=box(1, -4, 4, 4))
    covers = coverage({"range_m": range_m}, scan).of_targets(["can"])
    found = [covers_point(covers, x, 0) for x in (0.9, found_m - 0.1, found_m + 0.1)]
    assert found == [False, True, False]


def test_small_targets_that_are_all_out_of_range_are_found_nowhere():
    scan = FloorScan(covers=WIDE, small_kinds=("can",), small_covers=box(4, -4, 6, 4))
    assert coverage({"range_m": 3}, scan).of_targets(["can"]) is None


@pytest.mark.parametrize(
    ("observer", "stated", "pose", "why"),
    [
        ({"range_m": 3}, box(10, 10, 12, 12), (0, 0, 0), "no ground in common"),
        ({"covers": box(0, 0, 1, 1)}, box(1, 0, 2, 1), None, "no ground in common"),
        ({"range_m": 3}, (), (0, 0, 0), "has 0 points"),
        ({"range_m": 3}, ((0, 0), (1, 0), (math.nan, 1)), (0, 0, 0), "a point of covers"),
        ({"view_deg": 90}, WIDE, None, "needs the observer's pose"),
    ],
)
def test_statements_that_leave_no_known_ground_are_refused(observer, stated, pose, why):
    with pytest.raises(PlacementError, match=why):
        coverage(observer, FloorScan(covers=stated), pose)


def star(rng, x, y, corners):
    rays = ((rng.uniform(2, 9), n * math.tau / corners) for n in range(corners))
    return tuple((x + far * math.cos(turn), y + far * math.sin(turn)) for far, turn in rays)


@pytest.mark.parametrize("corners", [7, 30, POLYGON_POINTS_MAX])
@pytest.mark.parametrize("view_deg", [70, 180, 270, 360])
def test_coverage_of_jagged_polygons_is_their_intersection(corners, view_deg):
    rng = random.Random(corners + view_deg)
    pose = 0.5, -0.5, rng.uniform(-3, 3)
    stated, fixed = star(rng, 0, 0, corners), star(rng, 1, 1, 12)
    observer = {"range_m": 6, "view_deg": view_deg, "covers": fixed}
    covers = coverage(observer, FloorScan(covers=stated), pose)
    polygons, allowed, covered = (stated, fixed, Sector(6, view_deg).outline(pose)), 0, 0
    for _ in range(300):
        at = rng.uniform(-7, 7), rng.uniform(-7, 7)
        depth_m = min(depth_in(polygon, *at) for polygon in polygons)
        if depth_m < -0.02:
            assert not covers_point(covers, *at)
        elif depth_m > 0.06:
            allowed, covered = allowed + 1, covered + covers_point(covers, *at)
    assert covered == allowed > 0


def test_outline_that_the_range_gives_too_many_corners_only_shrinks():
    rays = [(5.5 + n % 2, n * math.tau / POLYGON_POINTS_MAX) for n in range(POLYGON_POINTS_MAX)]
    stated = tuple((far * math.cos(turn), far * math.sin(turn)) for far, turn in rays)
    covers = coverage({"range_m": 6}, FloorScan(covers=stated))
    assert len(covers.outline) <= POLYGON_POINTS_MAX
    assert depth_in(covers.outline, 0, 0) > 5.4
    for n in range(720):
        at = 5.8 * math.cos(n * math.tau / 720), 5.8 * math.sin(n * math.tau / 720)
        assert not covers_point(covers, *at) or depth_in(stated, *at) > -0.02


@pytest.mark.virtual_time
async def test_recommended_robot_slows_down_where_its_scan_ends():
    config = tomllib.loads((Path(__file__).parents[3] / "docs/guide/robot.toml").read_text())
    config["floor"]["zones"] = {"ahead": box(2, -1, 3, 1)}
    pose = {"x_m": 0, "y_m": 0, "heading_rad": 0}
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(config)
        async with controller(robot, TOPIC) as motor:
            for covers, is_watched, speed in ((WIDE, True, 1.5), (NEAR, False, 0.2)):
                for _ in range(50):
                    await robot.publish("flock/v1/home/sensor/r1/pose", pose)
                    await robot.publish(
                        "local/flockmq/scan/lidar", {"objects": [], "covers": covers}
                    )
                    await asyncio.sleep(0.1)
                assert robot.world.floor("map").zone("ahead").is_watched("person") == is_watched
                assert motor.last == speed
