"""Kinds, coverage and errors of a scan on the floor."""

import math

import msgspec
import pytest

from flockmq.features.floor_tracker.scan_placer import ScanPlacer
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan, Sighting
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.hall import Hall, Shelf
from tests.features.floor_tracker.simulation import HALL, box


def place(things, observer, scan=None, shelf_m=2, **floor):
    """Return a scan of (kind, x, y) on the floor, and the reasons for what was refused."""
    config, refused = msgspec.convert({"observers": {"eye": observer}, **floor}, FloorConfig), []
    hall = Hall(config.walls, [Shelf(each, shelf_m) for each in config.solid])
    placer = ScanPlacer(
        config,
        config.observers["eye"],
        PoseHistory(config),
        lambda _, why: refused.append(why),
        lambda _: hall,
    )
    sightings = [Sighting(f"n{n}", kind, "", 0, x, y) for n, (kind, x, y) in enumerate(things)]
    return placer.place(sightings, scan, 0), refused


def test_kinds_of_sightings_and_of_the_coverage_are_renamed_in_any_case():
    observer = {
        "rename": {"Pedestrian": "Person", "0": "person"},
        "kinds": ["pedestrian", "cart"],
        "covers": HALL,
    }
    scan, _ = place([("PEDESTRIAN", 1, 1), (0, 2, 2), ("cart", 3, 3)], observer)
    for each in (scan.detections, scan.sightings):
        assert [found.kind for found in each] == ["person", "person", "cart"]
    assert (scan.covers.kinds, scan.covers.is_nominal) == (("cart", "person"), False)


def test_kinds_of_a_camera_are_renamed():
    frame = FloorScan(
        covers=HALL, kinds=("Worker",), detections=(FloorDetection("worker", 1, 1, (1, 0, 1)),)
    )
    scan, _ = place([], {"rename": {"worker": "person"}}, frame)
    assert (scan.detections[0].kind, scan.covers.kinds) == ("person", ("person",))


def test_sector_is_nominal_and_ends_at_solids_and_walls_but_a_sighting_beyond_them_counts():
    plan = {"walls": box(-2, -9, 9, 9), "solid": [box(2, -1, 3, 1)]}
    scan, _ = place([("person", 4, 0)], {"range_m": 8}, pose=[0, 0, 0], **plan)
    assert [covers_point(scan.covers, x, 0) for x in (-3, -1.9, 1.9, 4)] == [
        False,
        True,
        True,
        False,
    ]
    assert (scan.covers.is_nominal, len(scan.detections)) == (True, 1)


@pytest.mark.parametrize(
    ("observer", "scan", "sees_over"),
    [
        ({"covers": box(-9, -9, 9, 9)}, None, False),
        ({}, FloorScan(covers=box(-9, -9, 9, 9)), False),
        ({}, FloorScan(covers=box(-9, -9, 9, 9), detections=(), height_m=4), True),
        ({"range_m": 9, "height_m": 4}, None, True),
    ],
)
def test_shelf_ends_every_view_from_a_known_place_unless_it_is_lower(observer, scan, sees_over):
    placed, _ = place([], observer, scan, pose=[0, 0, 0], solid=[box(2, -1, 3, 1)])
    seen = [covers_point(placed.covers, x, 0) for x in (1.9, 3.1, 5.9, 6.1)]
    assert seen == [True, False, False, sees_over]


def test_observer_inside_a_solid_covers_nothing():
    scan, (why,) = place([], {"range_m": 8}, pose=[0, 0, 0], solid=[box(-1, -1, 1, 1)])
    assert scan.covers is None
    assert "inside a solid" in why


@pytest.mark.parametrize("observer", [{"covers": HALL}, {"range_m": 5}])
def test_pixels_are_named_but_a_sighting_beyond_a_modest_coverage_counts(observer):
    scan, (why,) = place([("person", 640, 360), ("person", 60, 0)], observer, pose=[0, 0, 0])
    assert "not pixels" in why
    assert ([each.x_m for each in scan.detections], scan.covers) == ([60], None)


def test_every_unwrapped_heading_is_wrapped_for_the_report():
    pose = 0, 0, 7.85
    for scan, _ in (
        place([], {"mount": pose}),
        place([], {}, pose=pose),
        place([], {}, FloorScan(pose)),
    ):
        assert scan.pose == pytest.approx((0, 0, 7.85 - math.tau))


@pytest.mark.parametrize(
    ("observer", "scan"),
    [({"range_m": 5}, None), ({}, FloorScan(frame="self")), ({}, FloorScan(covers=HALL[:2]))],
)
def test_empty_scan_of_unknown_ground_is_blind(observer, scan):
    placed, refused = place([], observer, scan, pose="pose")
    assert (placed.is_blind, len(refused)) == (True, 1)
