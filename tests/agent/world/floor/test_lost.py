"""When an object is lost and when it is released, report by report and away from the origin."""

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Coverage, TrackReport
from flockmq_agent.world.floor.lost import LostObjects
from flockmq_agent.world.floor.observing import Observing
from tests.agent.sensors.floor.simulation import box
from tests.agent.world.floor_messages import HALL, thing

X, Y = 7.1, -4.1
PERSON = thing(1, X, Y)
NOMINAL = replace(HALL, is_nominal=True)


def east_of(gap_m):
    return Coverage(box(X + gap_m, -9, 20, -2))


class Memory(LostObjects):
    """The lost objects of `robot`, with a clock that each report advances."""

    def __init__(self):
        super().__init__("robot", self)
        self.now_ns, self.is_near = 10**10, True

    def takes(self, _):
        return True

    def reaches(self, *_):
        return self.is_near

    def hear(self, name, *tracks, times=1, step_ms=100, **fields):
        """Take an observer's reports, and return how many tracks are lost."""
        fields = {"frame": "hall", "ttl_ms": 9_000, "period_ms": 1_000, "covers": HALL} | fields
        for _ in range(times):
            self.now_ns += step_ms * 10**6
            self.on_report(
                Observing(
                    *name.partition("/")[::2], TrackReport(tracks=tracks, **fields), self.now_ns
                )
            )
        return len(self.tracks)

    def lose(self, times=3):
        self.hear("camera", PERSON, times=times)
        self.on_silence("camera")
        return self


@pytest.mark.parametrize(
    ("before", "after", "lost"),
    [
        (HALL, {}, 0), (None, {"covers": None}, 0), (HALL, {"step_ms": 1_600}, 1), (HALL, {"frame": "yard"}, 1),
        (HALL, {"covers": east_of(0.1)}, 0), (HALL, {"covers": east_of(0.3)}, 1),
        (east_of(1), {"covers": east_of(1.1)}, 0), (east_of(1), {"covers": east_of(1.3)}, 1),
        (HALL, {"covers": replace(HALL, blind=(box(6, -5, 8, -3),))}, 1),
    ],
)  # fmt: skip
def test_ended_track_is_lost_unless_its_observer_still_sees_the_place(before, after, lost):
    memory = Memory()
    memory.hear("camera", PERSON, covers=before)
    assert memory.hear("camera", **after) == lost


@pytest.mark.parametrize(("step_ms", "reports"), [(300, 5), (1_200, 3)])
def test_place_must_look_empty_for_a_second_and_three_reports_in_a_row(step_ms, reports):
    memory = Memory().lose()
    for _ in range(2):
        memory.hear("camera", is_partial=True)
        assert memory.hear("camera", times=reports - 1, step_ms=step_ms, covers=None) == 1
    assert memory.hear("camera", step_ms=step_ms) == 0


@pytest.mark.parametrize(
    ("name", "has_missed", "detections", "fields", "lost"),
    [
        ("b", True, 3, {}, 1), ("b", True, 2, {}, 0), ("b", False, 3, {}, 0),
        ("b", False, 3, {"frame": "yard"}, 1), ("b", False, 3, {"is_partial": True}, 1),
        ("b", False, 2, {"covers": NOMINAL}, 1), ("b", True, 1, {"covers": NOMINAL}, 0),
        ("robot", False, 3, {"covers": NOMINAL}, 0), ("robot", True, 2, {"covers": NOMINAL}, 1),
    ],
)  # fmt: skip
def test_who_is_believed_that_the_place_is_empty(name, has_missed, detections, fields, lost):
    memory = Memory()
    memory.hear("upstairs", frame="yard")
    memory.hear(name, covers=HALL if has_missed else east_of(1))
    assert memory.lose(detections).hear(name, times=12, **fields) == lost


@pytest.mark.parametrize(
    ("seen", "lost"), [(thing(1, X + 0.9, Y), 0), (thing(2, X, Y), 0), (thing(1, X + 1.1, Y), 1)]
)
def test_observer_that_had_the_object_too_is_believed(seen, lost):
    memory = Memory()
    memory.hear("b", seen, covers=NOMINAL)
    assert memory.lose().hear("b", times=12, covers=NOMINAL) == lost


@pytest.mark.parametrize(
    ("seen", "fields", "lost"),
    [
        (thing(2, X - 0.3, Y + 0.3), {}, 0), (thing(2, X + 0.3, Y - 0.3), {}, 0), (thing(2, X + 0.6, Y), {}, 1),
        (thing(1, X + 0.9, Y), {}, 0), (thing(1, X + 0.9, Y), {"covers": east_of(0.5)}, 1),
        (thing(1, X + 1.1, Y), {}, 1), (thing(1, X, Y, kind="pallet"), {}, 1),
        (thing(1, X + 1.5, Y, vx=5), {}, 0), (PERSON, {"frame": "yard"}, 1), (PERSON, {"delay_ms": 900}, 1),
    ],
)  # fmt: skip
def test_third_detection_of_the_same_object_takes_it_over(seen, fields, lost):
    memory = Memory().lose()
    assert memory.hear("b", seen, times=2, **fields) == 1
    assert memory.hear("b", seen, **fields) == lost


def test_repeated_report_of_one_detection_takes_nothing_over():
    memory = Memory().lose()
    for age_ms in range(0, 500, 100):
        assert memory.hear("b", replace(PERSON, age_ms=age_ms)) == 1


@pytest.mark.parametrize(("number", "step_ms", "lost"), [(1, 100, 0), (2, 100, 1), (2, 600, 0)])
def test_track_of_a_living_observer_is_taken_over_by_its_id_or_when_late(number, step_ms, lost):
    memory = Memory()
    memory.hear("camera", PERSON)
    memory.hear("b", thing(number, X, Y), times=3, step_ms=step_ms)
    memory.on_silence("camera")
    assert len(memory.tracks) == lost


@pytest.mark.parametrize(("numbers", "reports"), [([2], [3]), ([2, 1], [1, 3])])
def test_track_keeps_its_history_under_a_new_id_but_gives_none_to_a_companion(numbers, reports):
    memory = Memory()
    memory.hear("camera", PERSON, times=3)
    memory.hear("camera", *(thing(number, X, Y) for number in numbers))
    memory.on_silence("camera")
    assert [each.reports for each in memory.tracks] == reports


def test_standing_object_is_restored_until_the_release():
    before, after = Memory(), Memory()
    before.hear("camera", PERSON, thing(2, 0, 0, vx=1), times=3)
    after.restore([each for each in before.followed() if each.is_standing], after.now_ns)
    (each,) = after.objects()
    assert (each.is_lost, set(each.places(2 * after.now_ns))) == (True, {(X, Y)})
    after.release()
    assert not after.tracks


def test_lost_object_is_forgotten_once_the_robot_is_far_away():
    memory = Memory().lose()
    memory.is_near = False
    assert memory.hear("robot", covers=None) == 0


@pytest.mark.parametrize(
    ("detections", "covers", "is_in_view"),
    [(2, HALL, True), (3, HALL, False), (1, east_of(1), False)],
)
def test_brief_detection_that_another_observer_missed_is_in_view(detections, covers, is_in_view):
    memory = Memory()
    memory.hear("b", covers=covers)
    assert [each.is_in_view for each in memory.lose(detections).objects()] == [is_in_view]


@pytest.mark.parametrize(("name", "lost"), [("camera", 0), ("b", 1)])
def test_only_its_own_observer_is_believed_beyond_its_coverage(name, lost):
    memory, covers = Memory(), Coverage(box(0, 8, 9, 9))
    for each in ("b", "camera"):
        memory.hear(each, thing(1, 5, 7), covers=covers)
    memory.on_silence("camera")
    assert memory.hear(name, times=12, covers=covers) == lost


def test_observer_that_was_dead_has_not_missed_the_object():
    memory = Memory()
    memory.hear("b")
    memory.on_silence("b")
    assert memory.lose().hear("b", times=12) == 0


def test_named_sensor_releases_what_it_has_lost():
    memory = Memory()
    memory.hear("a/door", PERSON, covers=None)
    memory.on_silence("a/door")
    assert memory.hear("a/door", times=12, covers=None) == 0


def test_lost_object_is_in_view_while_another_observer_that_had_it_lives():
    memory = Memory()
    memory.hear("b", PERSON)
    assert [each.is_in_view for each in memory.lose().objects()] == [True]
    memory.on_silence("b")
    assert [each.is_in_view for each in memory.objects()] == [False]


def test_passer_by_who_has_got_the_id_of_an_overlooked_person_takes_nothing_over():
    memory = Memory()
    memory.hear("b")
    memory.lose()
    assert [memory.hear("b", thing(1, X + 0.7, Y + dy)) for dy in (2, 1, 0, -1)] == [1] * 4
