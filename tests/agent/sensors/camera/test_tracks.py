"""Tracking objects from frame to frame."""

from random import Random

import pytest

from flockmq_agent.sensors.camera.detection.detections import DETECTIONS_MAX, Detection
from flockmq_agent.sensors.camera.tracking.tracker import TRACKS_MAX, Tracker

GONE_NS = 1_000
CAR = (0.2, 0.2, 0.6, 0.6)
BIKE = (0.7, 0.7, 0.9, 0.9)


def tracker(frames_min=3):
    return Tracker(0.3, frames_min, GONE_NS)


def see(tracker, now_ns, *boxes, kind="car"):
    return [t.id for t in tracker.see([Detection(kind, 0.9, box) for box in boxes], now_ns)]


def moved(box, down, right):
    top, left, bottom, far = box
    return (top + down, left + right, bottom + down, far + right)


def test_thing_counts_after_enough_frames_and_keeps_its_id():
    camera = tracker()
    assert [see(camera, now, CAR) for now in range(5)] == [[], [], *[["seen-1"]] * 3]


def test_single_detections_never_count():
    camera = tracker()
    seen = [see(camera, now, *([CAR] if now % 3 else [])) for now in range(12)]
    assert seen == [[]] * 12


def test_trembling_box_is_one_thing():
    random, camera = Random(1), tracker(frames_min=1)
    ids = set()
    for now in range(200):
        box = moved(CAR, random.uniform(-0.03, 0.03), random.uniform(-0.03, 0.03))
        ids.update(see(camera, now, box))
    assert ids == {"seen-1"}


def test_briefly_hidden_thing_keeps_its_id():
    camera = tracker(frames_min=1)
    assert see(camera, 0, CAR) == ["seen-1"]
    assert see(camera, GONE_NS) == ["seen-1"]
    assert see(camera, GONE_NS, CAR) == ["seen-1"]
    assert see(camera, 2 * GONE_NS + 1) == []
    assert see(camera, 2 * GONE_NS + 2, CAR) == ["seen-2"]


def test_thing_keeps_its_id_after_the_camera_was_away():
    camera = tracker(frames_min=1)
    see(camera, 0, CAR)
    assert see(camera, 100 * GONE_NS, CAR) == ["seen-1"]


def test_thing_keeps_its_first_label():
    camera = tracker(frames_min=1)
    see(camera, 0, CAR, kind="car")
    (track,) = camera.see([Detection("truck", 0.9, CAR)], 1)
    assert (track.id, track.kind) == ("seen-1", "car")


def test_crossing_things_are_matched_by_the_greatest_overlap():
    camera = tracker(frames_min=1)
    near, far = (0.1, 0.1, 0.5, 0.5), (0.1, 0.25, 0.5, 0.65)
    assert see(camera, 0, near, far) == ["seen-1", "seen-2"]
    boxes = [moved(far, 0, 0.02), moved(near, 0, 0.02)]
    tracks = camera.see([Detection("car", 0.9, box) for box in boxes], 1)
    assert {track.id: track.box for track in tracks} == {"seen-1": boxes[1], "seen-2": boxes[0]}


def test_separate_boxes_are_two_things():
    camera = tracker(frames_min=1)
    assert see(camera, 0, CAR, BIKE) == ["seen-1", "seen-2"]
    assert see(camera, 1, BIKE) == ["seen-1", "seen-2"]
    assert see(camera, GONE_NS + 1, BIKE) == ["seen-2"]


@pytest.mark.parametrize("frames_min", [1, 3])
def test_number_of_tracks_is_limited(frames_min):
    random, camera = Random(2), tracker(frames_min)
    for now in range(5):
        boxes = []
        for _ in range(DETECTIONS_MAX):
            top, left = random.random() * 0.95, random.random() * 0.95
            boxes.append((top, left, top + 0.02, left + 0.02))
        see(camera, now, *boxes)
        assert len(camera.tracks) <= TRACKS_MAX
