"""Which detections skip the assignment, and that the tracker still merges and keeps what it should."""

import pytest

from flockmq.features.floor_tracker.continued_tracks import continued_tracks
from flockmq.features.floor_tracker.tracker import FloorTracker, TrackerSettings
from flockmq_agent.contract.payloads.floor import Track, TrackReport
from flockmq_agent.core.interfaces.sensor import FloorDetection
from flockmq_agent.world.floor.state import FloorState
from flockmq_agent.world.floor.view import Floor
from flockmq_agent.world.views.view import View

MS = 1_000_000
EMPTY = Floor("map")


def at(x, y=0.0, name="", kind="person"):
    return FloorDetection(kind, x, y, (0.01, 0.0, 0.01), name, is_tracked=bool(name))


def tracker_of(*detections, scans=10):
    tracker = FloorTracker("a", "", TrackerSettings(1, 0.8, False, {}), 0)
    for scan in range(1, scans + 1):
        tracker.see(detections, scan * 100 * MS, EMPTY)
    return tracker


@pytest.mark.parametrize(
    ("before", "now", "continued"),
    [
        ([at(0), at(3)], [at(3.1), at(0.1)], [0, 1]),
        ([at(0), at(3)], [at(0.5), at(3)], [1]),
        ([at(0), at(0.7)], [at(0), at(0.7)], []),
        ([at(0)], [at(0), at(0.7)], []),
        ([at(0), at(0.5, kind="pallet")], [at(0), at(0.5, kind="pallet")], [0, 1]),
        ([at(0, name="a"), at(0.7, name="b")], [at(0, name="a"), at(0.7, name="c")], [0]),
        ([at(0)], [at(0)._replace(is_weak=True)], []),
    ],
)
def test_detection_is_continued_on_the_course_of_a_track_without_a_rival(before, now, continued):
    assert list(continued_tracks(now, tracker_of(*before).tracks.values(), 0.1)) == continued


def test_new_track_is_not_continued():
    assert not continued_tracks([at(0)], tracker_of(at(0), scans=2).tracks.values(), 0.1)


@pytest.mark.parametrize("scans", range(5, 10))
def test_continued_track_adopts_a_senior_id_within_half_a_second(scans):
    tracker, state = tracker_of(at(0), scans=scans), FloorState(View(), View())
    senior = Track("0-b", "person", (0, 0), (0, 0), (0.02, 0, 0.02, 0.1))
    state.set_report(("b", "top"), TrackReport("map", 5_000, 1_000, (senior,)), scans * 100 * MS)
    for scan in range(scans + 1, scans + 6):
        tracker.see([at(0)], scan * 100 * MS, state.floors()["map"])

    assert list(tracker.tracks) == ["0-b"]


def test_missed_track_does_not_jump_to_a_newcomer_with_another_id():
    tracker = tracker_of(at(0, name="anna"))
    tracker.see([], 1_200 * MS, EMPTY)
    tracker.see([at(1.0, name="ben")], 1_400 * MS, EMPTY)

    assert sorted(round(each.filter.x, 1) for each in tracker.tracks.values()) == [0, 1]
