"""When an object is held, its place possibly occupied, and both forgotten: report by report, away from the origin."""

from itertools import product

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Coverage, LastPose, Unplaced
from flockmq_agent.world.floor.lost import LOST_MAX, MISS_NS, Remembered
from tests.agent.world.floor.memories import (
    GONE,
    HELD,
    NOMINAL,
    PERSON,
    POSSIBLY_OCCUPIED,
    WALKER,
    Memory,
    X,
    Y,
    east_of,
)
from tests.agent.world.floor_messages import HALL, thing
from tests.features.floor_tracker.simulation import box


@pytest.mark.parametrize(
    ("before", "after", "state"),
    [
        (HALL, {}, GONE), (None, {"covers": None}, GONE), (HALL, {"step_ms": 1_600}, HELD),
        (HALL, {"frame": "yard"}, HELD), (HALL, {"covers": east_of(0.1)}, GONE), (HALL, {"covers": east_of(0.3)}, HELD),
        (east_of(1), {"covers": east_of(1.1)}, GONE), (east_of(1), {"covers": east_of(1.3)}, HELD),
        (HALL, {"covers": replace(HALL, blind=(box(6, -5, 8, -3),))}, HELD), (HALL, {"unplaced": Unplaced()}, HELD),
        (HALL, {"unplaced": Unplaced(kinds=("pallet",))}, GONE), (HALL, {"unplaced": Unplaced(box(0, 0, 1, 1))}, GONE),
    ],
)  # fmt: skip
def test_ended_track_is_lost_unless_its_observer_still_sees_the_place(before, after, state):
    memory = Memory()
    memory.hear("camera", PERSON, covers=before)
    assert memory.hear("camera", **after) == state


def test_kind_that_no_input_takes_is_not_remembered():
    assert Memory().lose(track=thing(1, X, Y, kind="dust")).state == GONE


@pytest.mark.parametrize(("step_ms", "reports"), [(300, 5), (1_200, 3)])
def test_place_must_look_empty_for_a_second_and_three_reports_in_a_row(step_ms, reports):
    memory, pace = Memory().lose(), {"step_ms": step_ms, "period_ms": step_ms}
    for interrupt in (
        lambda: memory.hear("camera", is_partial=True),
        lambda: memory.on_silence("camera"),
    ):
        memory.hear("camera")
        interrupt()
        assert memory.hear("camera", times=reports - 1, covers=None, **pace) == HELD
        interrupt()
    assert memory.hear("camera", times=reports, **pace) == GONE


@pytest.mark.parametrize(
    ("name", "has_missed", "detections", "fields", "state"),
    [
        ("b", True, 4, {}, HELD), ("b", True, 2, {}, GONE), ("b", False, 4, {}, GONE),
        ("b", False, 4, {"frame": "yard"}, HELD), ("b", False, 4, {"is_partial": True}, HELD),
        ("b", False, 4, {"covers": None}, HELD), ("b", False, 4, {"covers": replace(HALL, kinds=("pallet",))}, HELD),
        ("b", False, 4, {"covers": east_of(0.1)}, HELD), ("b", False, 4, {"delay_ms": 9_000}, HELD),
        ("r2", False, 4, {"covers": NOMINAL}, HELD), ("r2", True, 1, {"covers": NOMINAL}, GONE),
        ("r2", False, 4, {}, POSSIBLY_OCCUPIED), ("robot", False, 4, {"covers": NOMINAL}, POSSIBLY_OCCUPIED),
        ("robot", True, 4, {"covers": NOMINAL}, HELD),
    ],
)  # fmt: skip
def test_only_reliable_observers_clear_a_lost_object(name, has_missed, detections, fields, state):
    memory = Memory()
    memory.hear(name, covers=HALL if has_missed else east_of(1))
    assert memory.lose(detections).hear(name, times=12, **fields) == state
    assert memory.wait(3_600) == state


LAPSES = {
    "silent": lambda memory, name: memory.on_silence(name),
    "blind": lambda memory, name: memory.hear(name, covers=None, is_partial=True),
    "other frame": lambda memory, name: memory.hear(name, frame="yard"),
    "partly covered": lambda memory, name: memory.hear(name, covers=east_of(1)),
}


@pytest.mark.parametrize(
    ("name", "lapse"), [*(("b", each) for each in LAPSES), ("robot", "silent"), ("robot", "blind")]
)
def test_observer_that_has_overlooked_somebody_is_not_trusted_after_its_own_failure(name, lapse):
    memory = Memory()
    memory.hear(name)
    memory.hear("camera", PERSON, times=4)
    LAPSES[lapse](memory, name)
    assert memory.lose().hear(name, times=100) == HELD
    assert memory.hear("camera", times=12) == GONE


@pytest.mark.parametrize("order", [("b", "camera"), ("camera", "b")])
def test_radio_outage_does_not_hide_who_has_overlooked_somebody(order):
    memory = Memory()
    memory.hear("b")
    memory.hear("camera", PERSON, times=4)
    for name in order:
        memory.on_silence(name)
    assert memory.lose(times=6).hear("b", times=100) == HELD


def test_observer_that_detects_somebody_after_its_failure_is_trusted_again():
    memory = Memory()
    memory.hear("b")
    memory.hear("camera", PERSON, times=4)
    memory.on_silence("b")
    memory.hear("b", PERSON)
    assert memory.lose().hear("b", times=12) == GONE


def overlooked_by_failed(name):
    memory = Memory(MISS_NS, age_ns=500_000_000)
    memory.hear(name)
    memory.hear("camera", PERSON, times=5)
    memory.on_silence(name)
    return memory


def test_miss_of_a_failed_observer_outlasts_a_gap_in_the_track():
    memory = overlooked_by_failed("b")
    for age_ms in range(100, 1_100, 100):
        memory.hear("camera", replace(PERSON, age_ms=age_ms))
    memory.hear("camera")
    assert memory.lose(8).hear("b", times=120) == HELD


def test_miss_of_a_failed_observer_passes_to_a_second_box_on_the_person():
    memory, second = overlooked_by_failed("b"), thing(2, X + 0.1, Y)
    memory.hear("camera", PERSON, second, times=2)
    assert memory.lose(20, second).hear("b", times=120) == HELD


@pytest.mark.parametrize("interruption", ["failure", "gap"])
def test_miss_outlasts_an_interrupted_track_while_the_recovered_robot_looks_away(interruption):
    memory = overlooked_by_failed("robot")
    memory.hear("robot", covers=east_of(3))
    if interruption == "failure":
        memory.on_silence("camera")
    else:
        for age_ms in range(100, 1_100, 100):
            memory.hear("camera", replace(PERSON, age_ms=age_ms))
        memory.hear("camera")
    assert memory.lose(8).hear("robot", times=120) == HELD


def test_miss_outlasts_a_failure_of_the_robots_sensor_during_that_of_the_camera():
    memory = Memory(MISS_NS, age_ns=500_000_000)
    memory.hear("robot")
    memory.lose().on_silence("robot")
    memory.hear("robot", covers=east_of(3))
    assert memory.lose(8).hear("robot", times=120) == HELD


def state_after(events, witness, other):
    """Let `other` overlook a person throughout. In the end, the witness fails, and `other` reports the place empty."""
    memory, person = Memory(MISS_NS, age_ns=500_000_000), PERSON
    memory.hear(other)
    memory.hear(witness, person, times=5)
    for event in events:
        match event:
            case "other fails":
                memory.on_silence(other)
            case "other fails and looks away":
                memory.on_silence(other)
                memory.hear(other, covers=east_of(6))
            case "witness fails":
                memory.on_silence(witness)
            case "witness fails and looks away":
                memory.on_silence(witness)
                memory.hear(witness, covers=east_of(6))
            case "witness detects":
                memory.hear(witness, person, times=8)
            case "person steps aside":
                person = thing(1, person.position[0] + 0.7, Y)
            case "restart":
                stored = memory.failed() + memory.nearby()
                memory = Memory(MISS_NS, age_ns=500_000_000)
                memory.restore(stored, memory.now_ns)
    memory.hear(witness, person, times=8)
    memory.on_silence(witness)
    return memory.hear(other, times=12, step_ms=1_000)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("witness", "other"), list(product(("camera", "r2"), ("b", "robot"))))
def test_no_order_of_failures_makes_an_overlooking_observer_reliable(witness, other):
    events = (
        "other fails", "other fails and looks away", "witness fails", "witness fails and looks away",
        "witness detects", "person steps aside", "restart",
    )  # fmt: skip
    orders = product(events, repeat=3)
    assert [each for each in orders if state_after(each, witness, other) != HELD] == []


def test_miss_is_forgotten_once_the_observer_has_detected_the_person():
    memory = overlooked_by_failed("robot")
    for _ in range(10):
        memory.hear("robot", PERSON)
        memory.hear("camera", PERSON)
    memory.hear("robot", covers=east_of(3))
    assert memory.lose().hear("robot", times=120) == POSSIBLY_OCCUPIED


def test_observer_that_failed_before_somebody_came_has_overlooked_nobody():
    memory = Memory()
    memory.hear("b")
    memory.on_silence("b")
    assert memory.lose().hear("b", times=12) == GONE


def test_walker_of_a_failed_observer_is_held_until_anybody_sees_the_place_empty():
    memory = Memory().lose(track=WALKER)
    assert memory.wait(3_600) == HELD
    assert (X + 1, Y) in memory.by_frame()["hall"].presumed[0][1].places(memory.now_ns)
    assert memory.hear("robot", times=12, covers=NOMINAL) == GONE


@pytest.mark.parametrize("is_near", [True, False])
def test_stationary_person_is_remembered_at_any_distance_after_the_view_has_moved_on(is_near):
    memory = Memory()
    memory.near_m = 99 if is_near else 0
    memory.hear("robot", covers=NOMINAL)
    assert memory.drive_past(PERSON).wait(3_600) == HELD
    assert (len(memory.failed()), len(memory.nearby())) == (0, is_near)
    assert memory.hear("robot", times=12, covers=NOMINAL) == POSSIBLY_OCCUPIED
    assert (memory.wait(290), memory.wait(20)) == (POSSIBLY_OCCUPIED, GONE)


def test_fixed_camera_that_has_overlooked_somebody_only_ends_the_hold():
    memory = Memory()
    memory.hear("b")
    assert memory.drive_past(PERSON).hear("b", times=20) == POSSIBLY_OCCUPIED
    assert memory.hear("r2", times=12) == GONE


@pytest.mark.parametrize(("miss_ns", "later"), [(0, GONE), (MISS_NS, POSSIBLY_OCCUPIED)])
def test_walker_who_has_left_the_view_does_not_stop_a_robot_for_ever(miss_ns, later):
    memory = Memory(miss_ns).drive_past(WALKER)
    assert memory.by_frame()["hall"].presumed[0][1].places(memory.now_ns) == [(X, Y)]
    assert [memory.wait(each) for each in (4.5, 1, 7, 2)] == [HELD, later, later, GONE]


def test_distant_walker_is_remembered_only_if_its_observer_has_failed():
    memory = Memory()
    memory.near_m = 0
    assert memory.drive_past(WALKER).state == GONE
    assert memory.lose(track=WALKER).state == HELD


@pytest.mark.parametrize(
    ("name", "fields", "state"),
    [
        ("r2", {}, GONE),
        ("r2", {"is_partial": True}, HELD),
        ("r2", {"unplaced": Unplaced()}, HELD),
        ("b", {}, HELD),
    ],
)
def test_robot_that_returns_and_looks_elsewhere_has_not_failed(name, fields, state):
    memory = Memory()
    memory.hear(name, WALKER, times=4)
    memory.on_silence(name)
    assert memory.wait(60) == HELD
    assert memory.hear(name, covers=east_of(3), **fields) == state


@pytest.mark.parametrize("track", [PERSON, WALKER])
def test_place_of_somebody_who_vanishes_in_plain_view_stays_occupied_for_a_run_of_misses(track):
    memory = Memory(MISS_NS)
    memory.hear("camera", track, times=4)
    for age_ms in range(100, 1_200, 100):
        memory.hear("camera", replace(track, state="hidden", age_ms=age_ms, detected_at=(X, Y)))
    assert memory.state == POSSIBLY_OCCUPIED
    assert (memory.hear("camera", times=65), memory.hear("camera", times=5)) == (
        POSSIBLY_OCCUPIED,
        GONE,
    )


@pytest.mark.parametrize(("detections", "age_ms"), [(2, 100), (4, 0)], ids=["glimpse", "merged"])
def test_track_that_was_not_a_missed_person_leaves_no_place_occupied(detections, age_ms):
    memory = Memory(MISS_NS)
    memory.hear("camera", PERSON, times=detections)
    memory.hear("camera", replace(PERSON, age_ms=age_ms))
    assert memory.hear("camera") == GONE


@pytest.mark.parametrize(
    ("seen", "state"),
    [(thing(1, X + 0.9, Y), GONE), (thing(2, X, Y), GONE), (thing(1, X + 1.1, Y), HELD)],
)
def test_observer_that_had_the_object_too_is_trusted(seen, state):
    memory = Memory()
    memory.hear("b", seen, covers=NOMINAL)
    assert memory.lose().hear("b", times=12, covers=NOMINAL) == state


@pytest.mark.parametrize("number", [1, 2])
def test_object_is_not_lost_while_another_observer_still_tracks_it(number):
    memory = Memory()
    memory.hear("b", thing(number, X + 0.3, Y), times=4)
    memory.hear("camera", PERSON, times=4)
    memory.hear("b", thing(number, X + 3, Y))
    memory.on_silence("camera")
    assert memory.state == GONE


@pytest.mark.parametrize(
    ("seen", "fields", "state"),
    [
        (thing(2, X - 0.3, Y + 0.3), {}, GONE), (thing(2, X + 0.6, Y), {}, HELD), (thing(1, X + 0.9, Y), {}, GONE),
        (thing(1, X + 1.1, Y), {}, HELD), (thing(1, X, Y, kind="pallet"), {}, HELD),
        (thing(1, X + 1.2, Y, vx=5), {}, GONE), (PERSON, {"frame": "yard"}, HELD), (PERSON, {"delay_ms": 900}, HELD),
    ],
)  # fmt: skip
def test_sustained_track_that_begins_at_the_place_takes_the_object_over(seen, fields, state):
    memory = Memory().lose()
    assert memory.hear("b", seen, times=3, **fields) == HELD
    assert memory.hear("b", seen, **fields) == state


def test_repeated_report_of_one_detection_takes_nothing_over_and_shows_no_empty_place():
    memory = Memory().lose()
    for age_ms in range(0, 1_500, 100):
        assert memory.hear("b", replace(PERSON, age_ms=age_ms)) == HELD


def test_passer_by_who_has_got_the_id_of_an_overlooked_person_takes_nothing_over():
    memory = Memory()
    memory.hear("b")
    memory.lose()
    assert {memory.hear("b", thing(1, X + 0.3, Y + dy / 4)) for dy in range(8, -8, -1)} == {HELD}


def test_track_of_a_companion_does_not_continue_a_lost_object():
    memory, companion = Memory(), thing(2, X + 0.4, Y)
    memory.hear("camera", PERSON, companion, times=4)
    memory.on_silence("camera")
    memory.hear("b", companion, times=4)
    assert [each.track.object for each in memory.failed()] == ["1-a"]


@pytest.mark.parametrize(("numbers", "reports"), [([2], [3]), ([2, 1], [1, 3])])
def test_track_keeps_its_history_under_a_new_id_but_gives_none_to_a_companion(numbers, reports):
    memory = Memory()
    memory.hear("camera", PERSON, times=4)
    memory.hear("camera", *(thing(number, X, Y) for number in numbers))
    memory.on_silence("camera")
    assert [each.reports for each in memory.failed()] == reports


def test_track_that_changes_its_frame_is_lost_in_the_first():
    memory = Memory()
    memory.hear("camera", PERSON, times=4)
    assert memory.hear("camera", PERSON, times=4, frame="yard") == HELD


@pytest.mark.parametrize(("obstacle", "state"), [("tag-1", GONE), ("tag-2", HELD)])
def test_id_that_falls_silent_is_lost_until_it_is_heard_again_anywhere(obstacle, state):
    memory, tag = Memory(), replace(PERSON, is_held=True, obstacle="tag-1")
    memory.hear("uwb", tag, times=4, covers=None)
    assert memory.hear("uwb", times=20, covers=None) == HELD
    assert (
        memory.hear("uwb", replace(thing(2, 30, 30), obstacle=obstacle), times=4, covers=None)
        == state
    )


def test_lost_object_is_found_when_its_observer_tracks_its_id_again():
    assert Memory().lose().hear("camera", thing(1, 30, 30), times=4, covers=east_of(3)) == GONE


def test_standing_object_is_restored_until_the_release():
    before, after = Memory(), Memory()
    before.hear("camera", PERSON, thing(2, 0, 0, vx=1), thing(3, 100, 0), times=4)
    after.restore([each for each in before.nearby() if each.has_stood], after.now_ns)
    assert after.wait(3_600) == HELD
    ((_, each),) = after.by_frame()["hall"].presumed
    assert (each.is_lost, each.places(after.now_ns)) == (True, [(X, Y)])
    after.release(lambda _: True)
    assert after.state == GONE


@pytest.mark.parametrize(("name", "state"), [("camera", GONE), ("b", HELD)])
def test_only_its_own_observer_is_trusted_beyond_its_coverage(name, state):
    memory, covers = Memory(), Coverage(box(0, 8, 9, 9))
    for each in ("b", "camera"):
        memory.hear(each, thing(1, 5, 7), covers=covers)
    memory.on_silence("camera")
    assert memory.hear(name, times=12, covers=covers) == state


def test_observer_that_was_dead_has_not_missed_the_object():
    memory = Memory()
    memory.hear("b")
    memory.on_silence("b")
    assert memory.lose().hear("b", times=12) == GONE


def test_detection_without_a_place_keeps_an_object_until_its_observer_is_silent():
    memory = Memory().lose()
    memory.hear("b", is_partial=True, covers=None, unplaced=Unplaced())
    assert memory.hear("camera", times=20) == HELD
    memory.on_silence("b")
    assert memory.hear("camera", times=12) == GONE


@pytest.mark.slow
def test_distant_objects_make_room_for_a_near_one():
    memory = Memory()
    for name in ("a", "b"):
        memory.hear(name, *(thing(n, 100 + 2 * n, 60 + ord(name)) for n in range(LOST_MAX // 2)))
        memory.on_silence(name)
    assert len(memory.failed()) == LOST_MAX
    assert PERSON in [each.track for each in memory.lose().failed()]
    assert len(memory.failed()) < LOST_MAX


def test_distant_lost_robot_outlasts_other_distant_objects():
    """The fleet shares its pose only once, so it would not return when this robot comes near."""
    memory, body = Memory(), thing(0, 100, 0)
    for name in ("a", "b"):
        memory.hear(name, *(thing(n, 100 + 2 * n, 60 + ord(name)) for n in range(LOST_MAX // 2)))
        memory.on_silence(name)
    memory.set_last_pose(LastPose("r3", "hall", body, (1, 1)), is_hidden=False)
    assert body in [each.track for each in memory.failed()]


def test_lost_walkers_expire_one_after_the_other():
    memory = Memory(MISS_NS).drive_past(WALKER)
    memory.wait(2)
    memory.drive_past(thing(2, X, Y - 2, vx=1), "robot")
    presumed = []
    for seconds in (0.1, 2.5, 2.5, 6, 2.5):
        memory.wait(seconds)
        presumed.append(tuple(map(len, memory.by_frame().get("hall", Remembered()))))
    assert presumed == [(2, 2), (1, 2), (0, 2), (0, 1), (0, 0)]


def test_lost_walker_stands_still_and_is_found_at_each_of_its_places():
    memory = Memory().lose(track=WALKER)
    ((circle, presumed),) = memory.by_frame()["hall"].presumed
    assert (presumed.object.vx_mps, presumed.object.vy_mps) == (0, 0)
    assert all(circle.touches(place, 0.01) for place in presumed.places(memory.now_ns + 10**10))


def test_somebody_elsewhere_does_not_keep_a_place_from_looking_empty():
    assert Memory().lose().hear("camera", thing(2, X + 3, Y), times=12) == GONE


def test_neighbour_under_another_id_is_not_a_witness():
    memory = Memory()
    memory.hear("b", thing(2, X + 0.7, Y))
    assert memory.lose().hear("b", thing(2, X + 0.7, Y), times=12) == HELD


def test_observer_on_another_floor_hides_no_observer_that_has_overlooked_somebody():
    memory = Memory()
    memory.hear("upstairs", frame="yard")
    memory.hear("b")
    assert memory.lose().hear("b", times=12) == HELD


def test_ended_and_foreign_tracks_hide_no_other_track_of_their_report():
    memory, ended = Memory(), replace(thing(2, 0, 0, kind="dust"), state="hidden", age_ms=2_000)
    memory.hear("camera", ended, PERSON, times=4)
    memory.on_silence("camera")
    assert memory.state == HELD
    assert memory.hear("b", thing(3, 0, 0, kind="dust"), thing(4, X, Y), times=4) == GONE


def test_detection_without_a_place_keeps_an_object_only_while_it_is_reported():
    memory = Memory().lose()
    memory.hear("b", unplaced=Unplaced(), covers=east_of(3))
    assert memory.hear("camera", times=12) == HELD
    memory.hear("b", covers=east_of(3))
    assert memory.hear("camera", times=12) == GONE


def test_fixed_scanner_that_never_had_the_object_only_ends_the_hold():
    memory = Memory().drive_past(PERSON)
    assert memory.hear("radar", times=20, covers=NOMINAL) == POSSIBLY_OCCUPIED


@pytest.mark.parametrize("name", ["camera", "camera/door"])
def test_stored_track_names_its_observer(name):
    memory = Memory()
    memory.hear(name, PERSON)
    memory.on_silence(name)
    assert [each.observer for each in memory.failed()] == [name]


def test_observer_has_not_failed_because_somebody_has_vanished_in_its_view():
    memory = Memory(MISS_NS)
    memory.hear("camera", PERSON, times=4)
    memory.hear("camera", replace(PERSON, age_ms=100))
    assert (memory.hear("camera", times=12), memory.failed()) == (POSSIBLY_OCCUPIED, [])


def test_object_that_is_lost_after_another_is_released_like_it():
    memory = Memory().lose(track=thing(2, X, Y + 99))
    memory.hear("b", covers=east_of(3))
    memory.lose().hear("b", times=12)
    assert [each.track.object for each in memory.failed()] == ["2-a"]


def test_distant_track_does_not_keep_a_later_one_from_taking_over():
    assert Memory().lose().hear("b", thing(3, X + 30, Y), thing(4, X, Y), times=4) == GONE


def test_observer_whose_small_view_has_the_place_at_its_edge_has_overlooked_the_object():
    memory, small = Memory(), Coverage(box(X - 0.1, Y - 0.1, X + 0.7, Y + 0.7))
    memory.hear("b", covers=small)
    assert memory.lose().hear("b", times=12, covers=small) == HELD


def test_missed_person_is_held_for_as_long_as_a_scan_is_evidence():
    memory = Memory(MISS_NS, 1_500_000_000)
    memory.hear("camera", PERSON, times=4)
    for age_ms in range(100, 1_200, 100):
        memory.hear("camera", replace(PERSON, state="hidden", age_ms=age_ms))
    assert (memory.hear("camera", times=3), memory.hear("camera")) == (HELD, POSSIBLY_OCCUPIED)


def lost_before_two_witnesses():
    memory = Memory()
    memory.hear("a", thing(2, X, Y), times=4)
    memory.hear("b", thing(3, X, Y), times=4)
    return memory.lose()


def test_observer_is_not_among_its_own_other_witnesses():
    assert [each.seen_by for each in lost_before_two_witnesses().failed()] == [{"a", "b"}]


@pytest.mark.parametrize(("name", "number"), [("a", 2), ("b", 3)])
def test_each_witness_continues_an_object_under_its_own_id_beside_another_kind(name, number):
    memory = lost_before_two_witnesses()
    assert memory.hear(name, thing(9, X, Y + 1, kind="pallet"), thing(number, X, Y)) == GONE


@pytest.mark.parametrize(("gap_m", "is_forgotten"), [(0.1, True), (0.3, False)])
def test_witness_sees_a_place_empty_despite_the_jitter_of_its_edge(gap_m, is_forgotten):
    memory = lost_before_two_witnesses()
    memory.hear("a", covers=east_of(gap_m), times=12)
    assert all(each.observer != "camera" for each in memory.failed()) == is_forgotten


def test_observer_that_came_after_the_last_detection_has_not_overlooked_the_object():
    memory = Memory()
    memory.hear("camera", PERSON, times=4)
    memory.hear("late")
    memory.lose(times=1, track=replace(PERSON, age_ms=200))
    assert [each.missed_by for each in memory.failed()] == [set()]


def test_lost_object_has_an_id_of_its_own_and_is_found_at_each_of_its_places():
    memory = Memory()
    memory.hear("other", thing(1, X + 0.3, Y))
    memory.lose(times=1).on_silence("other")
    presumed = memory.by_frame()["hall"].presumed
    (found,) = presumed.touching((X, Y), 0.01)
    assert presumed.touching((X + 0.3, Y), 0.01) == [found]
    assert found.object.id != PERSON.object


def test_only_a_lost_object_without_a_time_out_is_lasting():
    assert [each.track.position for each in Memory().lose().lasting()] == [(X, Y)]
    assert Memory().drive_past(WALKER).lasting() == []


def test_person_who_stands_only_at_the_shifted_place_is_remembered_there():
    memory = Memory()
    for step in range(40, 0, -1):
        memory.hear("r2", replace(WALKER, position=(X - step / 10, Y), shift=(step / 10, 0)))
    memory.hear("r2", covers=east_of(3))
    assert [each.track.position for each in memory.lasting()] == [pytest.approx((X, Y))]
