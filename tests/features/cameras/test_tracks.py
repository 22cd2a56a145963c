"""Tracking objects from frame to frame."""

from random import Random

import pytest

from flockmq.features.cameras.detection.detections import DETECTIONS_MAX, Detection
from flockmq.features.cameras.tracking.tracker import TRACKS_MAX, Tracker

GONE_NS = 1_000
FRAME_NS = 200_000_000
CAR = (0.2, 0.2, 0.6, 0.6)
BIKE = (0.7, 0.7, 0.9, 0.9)


def tracker(frames_min=3):
    return Tracker(0.3, frames_min, GONE_NS)


def see(tracker, now_ns, *boxes, kind="car"):
    return [t.id for t in tracker.see([Detection(kind, 0.9, box) for box in boxes], now_ns)]


def moved(box, down, right):
    top, left, bottom, far = box
    return (top + down, left + right, bottom + down, far + right)


def person(x):
    return (0.4, x - 0.025, 0.6, x + 0.025)


def film(frames, gone_ns=10 * FRAME_NS):
    """Track people at five frames a second, given (x, score) in each frame. Yield the tracks by id."""
    camera = Tracker(0.3, 3, gone_ns, lost_ns=FRAME_NS, score_min=0.5)
    for number, people in enumerate(frames):
        found = [Detection("person", score, person(x)) for x, score in people]
        yield {track.id: track for track in camera.see(found, number * FRAME_NS)}


def test_thing_counts_after_enough_frames_and_keeps_its_id():
    camera = tracker()
    assert [see(camera, now, CAR) for now in range(5)] == [[], [], *[["seen-1"]] * 3]


def test_single_detections_never_count():
    camera = tracker()
    seen = [see(camera, now, *([CAR] if now % 3 else [])) for now in range(12)]
    assert seen == [[]] * 12


@pytest.mark.slow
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


def kinds_reported(kinds):
    camera = tracker(frames_min=1)
    tracks = (camera.see([Detection(kind, 0.9, CAR)], now) for now, kind in enumerate(kinds))
    return [track.kind for (track,) in tracks]


def test_wrong_kind_in_the_first_frame_is_corrected_by_the_third():
    assert kinds_reported(["dog", "person", "person"]) == ["dog", "dog", "person"]


@pytest.mark.slow
def test_kind_follows_the_detections_however_long_it_was_another():
    assert kinds_reported(["chair"] * 500 + ["person"] * 12)[-1] == "person"


def test_kind_does_not_flicker():
    assert set(kinds_reported(["car", "car", "truck", "truck"] * 20)) == {"car"}


def test_neighbour_of_another_kind_does_not_continue_a_track():
    camera = tracker(frames_min=1)
    see(camera, 0, person(0.3), kind="person")
    assert see(camera, 1, person(0.335), kind="dog") == ["seen-1", "seen-2"]


def test_crossing_things_are_matched_with_the_nearest_boxes():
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


@pytest.mark.slow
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


def test_track_has_the_box_and_score_of_its_last_detection_and_a_velocity():
    *_, last = film([(0.1 + 0.02 * step, 0.9 - step / 100)] for step in range(11))
    assert last["seen-1"].box == pytest.approx(person(0.3))
    assert last["seen-1"].score == pytest.approx(0.8)
    assert last["seen-1"].velocity == pytest.approx((0.1, 0.0), abs=0.002)


def test_people_in_a_row_keep_their_ids_when_one_steps_into_the_place_of_the_other():
    """The best single pair is wrong, and would leave the other person without a track."""
    *_, last = film(
        [[(0.3, 0.9), (0.345, 0.9)], [(0.335, 0.9), (0.38, 0.9)], [(0.37, 0.9), (0.415, 0.9)]]
    )
    assert {name: track.box for name, track in last.items()} == {
        "seen-1": person(0.37),
        "seen-2": person(0.415),
    }


def test_people_who_pass_each_other_keep_their_ids_although_one_is_hidden():
    places = [(0.2 + 0.02 * step, 0.8 - 0.02 * step) for step in range(30)]
    *_, last = film([(a, 0.9)] if abs(a - b) < 0.1 else [(a, 0.9), (b, 0.9)] for a, b in places)
    assert {name: track.box for name, track in last.items()} == {
        "seen-1": person(places[-1][0]),
        "seen-2": person(places[-1][1]),
    }


def test_track_is_lost_after_two_missed_frames_and_can_be_found_again():
    frames = [[(0.5, 0.9)]] * 3 + [[]] * 3 + [[(0.5, 0.9)]]
    lost = [tracks["seen-1"].lost for tracks in film(frames) if tracks]
    assert lost == [False, False, True, True, False]


def test_weak_detections_keep_the_id_of_a_person_who_speeds_up():
    places = [0.3 + 0.0012 * step**2 for step in range(1, 13)]
    *_, last = film(
        [[(0.3, 0.9)]] * 3 + [[(x, 0.4)] for x in places[:9]] + [[(x, 0.9)] for x in places[9:]]
    )
    assert {name: track.box for name, track in last.items()} == {"seen-1": person(places[-1])}


def test_weak_detections_neither_start_a_track_nor_keep_it_for_ever():
    assert not any(film([[(0.5, 0.4)]] * 10))
    *_, last = film([[(0.5, 0.9)]] * 3 + [[(0.5, 0.4)]] * 11)
    assert not last


def test_newcomer_does_not_get_the_id_of_somebody_who_left_long_ago():
    frames = [[(0.1 + 0.01 * step, 0.9)] for step in range(5)] + [[]] * 70 + [[(0.86, 0.9)]] * 3
    *_, last = film(frames, gone_ns=100 * FRAME_NS)
    assert [name for name, track in last.items() if not track.lost] == ["seen-2"]


def test_empty_box_and_a_clock_that_goes_back_do_no_harm():
    camera = tracker(frames_min=1)
    for now in (10**10, 0, 10**10):
        assert "seen-1" in see(camera, now, CAR, (0.9, 0.9, 0.9, 0.9))
