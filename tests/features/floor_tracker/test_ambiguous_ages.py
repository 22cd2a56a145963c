"""The coverage and the detections of a moving robot whose scan or pose has an ambiguous age."""

import math
from random import Random

import msgspec
import numpy as np
import pytest

from flockmq.features.floor_tracker.ambiguous_ages import common_coverage
from flockmq.features.floor_tracker.scan_placer import ScanPlacer
from flockmq_agent.contract.payloads.floor import Coverage, TrackReport
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.sensor import (
    AmbiguousKey,
    FloorDetection,
    FloorPlace,
    FloorScan,
    Sighting,
)
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.floor.coverage import Views, distance_m, watched_cells
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.hall import Hall, Shelf
from flockmq_agent.world.floor.raster import Window
from flockmq_agent.world.floor.visibility import Occluders
from tests.features.floor_tracker.simulation import box

NOW_NS = 2_000_000_000
OLD_SCAN = FloorScan(ambiguous=(AmbiguousKey("age_s", age_ms=500),))
OLD_POSE = {"ageMs": 500}


def placed(scan, pose_keys, observer, sightings=(), **choices):
    """Return the scan and the report of a robot that passes the origin at 2 m/s."""
    tables = {"pose": "pose", "observers": {"eye": observer}, "ambiguous_keys": choices}
    config = msgspec.convert(tables, FloorConfig)
    poses = PoseHistory(config)
    for step in range(-9, 1):
        pose = {"x_m": 0.4 * step, "y_m": 0, "heading_rad": 0}
        poses.add(pose | pose_keys, NOW_NS + step * 200_000_000)
    placer = ScanPlacer(config, config.observers["eye"], poses, lambda _, why: pytest.fail(why))
    interpretation = placer.safer_interpretation(scan)
    found = placer.place(
        placer.safer_sightings(interpretation, sightings, scan, NOW_NS), scan, NOW_NS
    )
    report = interpretation.report(
        TrackReport("map", 2500, 200, covers=found.covers), found.safer_covers
    )
    return found, msgspec.json.decode(msgspec.json.encode(report), type=TrackReport)


def span(report):
    """Return where a report's coverage begins and ends along the robot's path."""
    covered = [x for x in range(-9, 9) if covers_point(report.covers, x + 0.5, 0.1)]
    return covered[0], covered[-1] + 1


@pytest.mark.parametrize(
    ("scan", "pose_keys", "choices", "for_commands", "for_zones"),
    [
        (OLD_SCAN, {}, {}, (-4, 3), (-4, 4)),
        (OLD_SCAN, {}, {"age_s": "read"}, (-5, 3), (-5, 3)),
        (OLD_SCAN, {}, {"age_s": "ignore"}, (-4, 4), (-4, 4)),
        (OLD_SCAN._replace(pose=(0, 0, 0)), {}, {}, (-4, 4), (-4, 4)),
        (None, OLD_POSE, {}, (-3, 4), (-4, 4)),
        (None, OLD_POSE, {"ageMs": "read"}, (-3, 5), (-3, 5)),
    ],
)
def test_coverage_of_a_scanner(scan, pose_keys, choices, for_commands, for_zones):
    _, report = placed(scan, pose_keys, {"range_m": 4}, **choices)
    assert (span(report), span(report.lenient())) == (for_commands, for_zones)


def test_camera_is_carried_to_both_poses():
    person = FloorDetection("person", 3, 0, (1, 0, 1), other=FloorPlace(3.2, 0, (1, 0, 1)))
    frame = FloorScan((0, 0, 0), box(1, -2, 5, 2), detections=(person,), moves_with_device=True)
    scan, report = placed(frame, OLD_POSE, {"mount": [1, 0, 0]})
    assert (span(report), span(report.lenient())) == ((3, 6), (2, 6))
    assert (scan.detections[0].x_m, *scan.detections[0].shift_m) == pytest.approx((4, 1, 0))


def test_sighting_of_a_sensor_in_python_is_placed_from_both_poses():
    scan, _ = placed(
        None, OLD_POSE, {}, [Sighting("a", "person", "", 0, np.array(3.0), 0, frame="self")]
    )
    assert (scan.detections[0].x_m, *scan.detections[0].shift_m) == pytest.approx((3, 1, 0))


@pytest.mark.parametrize("seed", range(20))
def test_common_coverage_is_the_intersection(seed):
    random, window = Random(seed), Window.around(0, 0, 9)
    shelves = Occluders(Hall(None, [Shelf(box(x, 2.03, x + 1, 4.03), 2) for x in (-3.03, 1.03)]))
    view_deg = random.choice([87, 180, 360])
    first, second = (
        Coverage(shelves.visible(pose, 6, view_deg), (box(pose[0] + 2, -2.03, 4.03, -1.03),))
        for pose in [tuple(random.uniform(-1, 1) for _ in range(3)) for _ in range(2)]
    )
    common = common_coverage(first, second)
    cells = [watched_cells(window, Views((each,)), [None]) for each in (first, second, common)]
    assert cells[2] == cells[0] & cells[1]
    for _ in range(50):
        place = random.uniform(-7, 7), random.uniform(-7, 7)
        farther_m = max(distance_m(each, place) for each in (first, second))
        assert min(distance_m(common, place), 0.3) == pytest.approx(min(farther_m, 0.3))


def test_view_with_too_many_points_for_an_intersection_serves_only_zones():
    circle = tuple((4 * math.cos(n / 20), 4 * math.sin(n / 20)) for n in range(125))
    _, report = placed(
        FloorScan(covers=circle, detections=(), moves_with_device=True), OLD_POSE, {}
    )
    assert (report.covers, report.is_partial) == (None, True)
    assert (span(report.lenient()), report.lenient().is_partial) == ((-4, 4), False)
