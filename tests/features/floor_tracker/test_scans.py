"""Scans as people write them."""

import codecs
import json
import math
import re

import pytest

from flockmq.features.floor_tracker.scans import SCAN_BYTES_MAX, read_scan
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.config.tables.floor import FloorConfig
from tests.features.floor_tracker.devices import thing

ARRIVED_NS = 60_000_000_000
PERSON = thing("person", 1.5, 2)
POSE = {"x_m": 1, "y_m": 2, "heading_rad": 0}


def read(scan):
    """Return a scan as an observation, and the reasons for its refused entries."""
    payload, refused = scan if isinstance(scan, bytes) else json.dumps(scan).encode(), []
    config = FloorConfig(frame="hall")
    return read_scan(payload, ARRIVED_NS, config, lambda _, why: refused.append(why)), refused


@pytest.mark.parametrize(
    "scan",
    [
        [PERSON],
        {"objects": [PERSON], "timestamp": 1.7e9, "header": {"seq": 3}, "unit": "m", "seq": 3},
        [{**PERSON, "z": 0.9, "x_px": 640, "age": 31, "pose": "sitting", "unit": "degC"}],
        [{**PERSON, "frame_id": 1234, "timestamp": "12:00", "x_m": 1.5, "relative": False}],
        [
            {
                **PERSON,
                "age_s": 3,
                "source_frame": 1234,
                "frame_name": "img_001.jpg",
                "map": "a.yaml",
            }
        ],
        [{**PERSON, "box": [0, 0, 1, 1], "normalized": True, "units": "px", "relative": True}],
        [{**PERSON, "frameId": "left", "localized": False, "latency": 40, "pose": [1, 2, 0]}],
        [{**PERSON, "frame_id": 1234.0}],
        [{**PERSON, "frame_id": [2, 1234], "header": {"frame_id": 12.5}}],
        [{**PERSON, "Frame": {"width": 640}, "mapId": False}],
        {"objects": [PERSON], "frame_id": 1234.0},
        {"objects": [PERSON], "pose": None, "covers": None, "age_ms": None},
        codecs.BOM_UTF8 + json.dumps([PERSON]).encode() + b"\r\n",
        [thing(" person ", "1.5", " 2 ")],
        [{"kind": "person", "x_m": 1.5, "y_m": 2, "colour": "red"}],
        [{**PERSON, "id": None, "score": None, "error_m": None, "range_m": None}],
    ],
)
def test_only_kind_and_position_are_required(scan):
    observation, refused = read(scan)
    (found,) = observation.sightings
    assert (found.id, found.kind, found.x_m, found.y_m, found.frame) == (
        "",
        "person",
        1.5,
        2,
        "hall",
    )
    assert (refused, observation.floor.is_whole) == ([], True)


@pytest.mark.parametrize("bearing", [{"bearing_deg": -270}, {"bearing_rad": math.pi / 2}])
def test_range_and_bearing_are_relative_to_the_observer(bearing):
    (found,) = read([{"id": 7, "kind": "person", "range_m": 3, **bearing}])[0].sightings
    assert (found.id, found.frame, found.distance_m) == ("7", "self", 3)
    assert (found.x_m, found.y_m) == pytest.approx((0, 3))


def test_scan_may_give_its_age_its_pose_and_what_it_covers():
    view = {"frame": "self", "pose": [10, 0, math.pi], "covers": [[0, 0], [4, 0], [0, 4]]}
    observation, _ = read({"objects": [], "age_ms": 250, **view})
    assert observation.captured_ns == ARRIVED_NS - 250_000_000
    assert [(round(x), round(y)) for x, y in observation.floor.covers] == [
        (10, 0),
        (6, 0),
        (10, -4),
    ]


@pytest.mark.parametrize(
    ("entry", "cause"),
    [
        (thing("person", math.nan, 2), "x is nan"),
        (thing("person", 1, math.inf), "y is inf"),
        (thing("person", None, 2), "has no position, only kind, y"),
        (thing("person", "1,5", 2), "x is '1,5'"),
        (thing("person", True, 2), "x is True"),
        (thing("person", 10**400, 2), "x is 1000"),
        ({"class": "person", "x": 1, "y": 2}, "has no `kind`, but class, x, y"),
        ({"kind": "person", "range_m": 3, "bearing_rad": 90}, "use bearing_deg"),
        ({"kind": "person", "range_m": -1, "bearing_rad": 0}, "range_m is -1"),
        ({**PERSON, "unit": "CM"}, "unit is 'CM'; convert"),
        ({"kind": "person", "x_mm": 900, "y_mm": 0}, "only kind, x_mm, y_mm"),
        ({**PERSON, "frame": "hall", "frame_id": "laser"}, "the frames 'hall' and 'laser'"),
        ({**PERSON, "frame": "hall", "mapId": 2}, "the frames '2' and 'hall'"),
        ({**PERSON, "frame": ["hall"]}, "frame is ['hall']"),
        (["person", 1, 2], "is not a JSON object"),
    ],
)
def test_entry_without_a_usable_position_is_unplaced_and_the_others_count(entry, cause):
    observation, (reason,) = read([entry, PERSON])
    assert cause in reason
    assert (len(observation.sightings), observation.floor.is_whole) == (1, False)
    assert observation.floor.unplaced == ("person" if "kind" in entry else "",)


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"id": [7]}, "id is [7]"),
        ({"id": 7.5}, "id is 7.5"),
        ({"score": 87}, "score is 87"),
        ({"error_m": "n/a"}, "error_m is 'n/a'"),
        ({"x_m": 9}, "x is 1.5, but x_m is 9"),
        ({"age_ms": 900}, "the sightings of one scan differ in age_ms"),
        ({"age_ms": 12_500}, "milliseconds since the scan"),
    ],
)
def test_fault_in_an_entry_ends_the_coverage_and_keeps_the_detection(keys, cause):
    observation, (reason,) = read([PERSON | keys, PERSON])
    assert cause in reason
    assert [(each.x_m, each.y_m) for each in observation.sightings] == [(1.5, 2)] * 2
    assert (observation.floor.is_whole, observation.floor.unplaced) == (False, ())


@pytest.mark.parametrize(
    ("entry", "other"),
    [
        (PERSON | {"x_m": 9}, (9, 2)),
        ({"kind": "person", "range_m": 3, "bearing_deg": 90, "bearing_rad": 0}, (3, 0)),
    ],
)
def test_entry_that_contradicts_itself_counts_at_both_places(entry, other):
    assert read([entry])[0].sightings[0].other_m == other


@pytest.mark.parametrize(
    ("scan", "cause"),
    [
        (b"[{'kind': 'person'}]", "not JSON"),
        (b"\xff\x00\xfe", "not JSON"),
        (b"[" * 100_000, "not JSON"),
        (b" " * (SCAN_BYTES_MAX + 1), "bytes; send at most"),
        (PERSON, "no list of objects"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unreadable_scan_is_refused_with_its_cause(scan, cause):
    with pytest.raises(PlacementError, match=cause):
        read(scan)


@pytest.mark.parametrize(
    ("scan", "cause"),
    [
        ({"cover": []}, "unknown key 'cover'"),
        ({"age_ms": 1.7e12}, "milliseconds since the scan"),
        ({"pose": [1, 2]}, r"give \[x, y, heading\]"),
        ({"pose": [1, 2, 90]}, "radians, not degrees"),
        ({"pose": [1_500, 2_000, 0]}, "2.5 km from the origin"),
        ({"pose": [10**400, 0, 0]}, "the pose has the position"),
        ({"pose": {"x": 1, "y": 2, "theta": 0}}, "has x, y, theta; give x_m"),
        ({"pose": POSE | {"frame": "odom"}}, "in the frame 'odom'"),
        ({"pose": POSE | {"age_ms": 900}}, "the pose during the scan"),
        ({"covers": [1, 2, 3]}, "not a list of points"),
        ({"covers": [[0, 0], [1, 1]]}, "covers has 2 points"),
        ({"covers": [[0, 0], [1, 0], [1, 5_000]]}, "km from the origin"),
        ({"frame": "self", "covers": [[0, 0], [1, 0], [1, 1]]}, "needs the pose"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_fault_in_a_scan_ends_its_coverage_and_keeps_its_detections(scan, cause):
    observation, (reason,) = read(scan | {"objects": [PERSON]})
    assert re.search(cause, reason)
    assert (len(observation.sightings), observation.floor.is_whole) == (1, False)


@pytest.mark.parametrize(
    ("scan", "placed", "unplaced"),
    [
        ({"objects": [PERSON] * 257}, 256, ("",)),
        ({"objects": [PERSON], "unit": "px"}, 0, ("person",)),
        ({"objects": [PERSON, PERSON | {"frame": "self"}], "pose": [1, 2]}, 1, ("person",)),
    ],
)
def test_detections_that_a_flaw_of_the_scan_leaves_without_a_place_are_unplaced(
    scan, placed, unplaced
):
    observation, _ = read(scan)
    assert (len(observation.sightings or ()), observation.floor.unplaced) == (placed, unplaced)


@pytest.mark.parametrize(
    "frame",
    [
        {"Frame": "self"},
        {"frame_id": "self"},
        {"mapId": "self"},
        {"header": {"frame_id": "self"}},
    ],
)
def test_frame_has_the_other_names_of_the_manual(frame):
    for scan in ([PERSON | frame], {"objects": [PERSON], **frame}):
        assert read(scan)[0].sightings[0].frame == "self"


def test_scan_is_as_old_as_its_oldest_sighting():
    observation, _ = read(
        {"objects": [PERSON | {"age_seconds": 0.4}, PERSON | {"age_ms": 300}], "age_ms": 50}
    )
    assert (len(observation.sightings), observation.captured_ns) == (2, ARRIVED_NS - 400_000_000)


def test_whole_numbers_may_be_floats_and_a_polygon_may_be_closed():
    observation, _ = read(
        {"objects": [thing(0.0, 1, 2, id=7.0)], "covers": [[0, 0], [4, 0], [0, 4], [0, 0]]}
    )
    assert (observation.sightings[0][:2], len(observation.floor.covers)) == (("7", "0"), 3)
