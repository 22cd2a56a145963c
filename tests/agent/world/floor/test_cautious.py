"""Which tracks the cautious view has, and at which places."""

import pytest
from msgspec.structs import replace

from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import OwnPose, body_id
from tests.agent.world.floor.reports import (
    FRAME,
    NOW_NS,
    floor_of,
    landmark,
    report,
    track,
    world_of,
)
from tests.agent.world.world_inputs import S
from tests.features.floor_tracker.simulation import box

SEEN = track("1-a", 5, 7)
HIDDEN = replace(SEEN, state="hidden", age_ms=800)


def places(objects, after_s=0):
    at_ns = NOW_NS + int(after_s * S)
    return [{(round(x, 2), round(y, 2)) for x, y in each.places(at_ns)} for each in objects]


@pytest.mark.parametrize(
    ("fields", "after_s", "expected"),
    [
        ({}, 0.4, {(5.8, 5.8), (5, 7)}),
        ({}, 0.6, {(6.2, 5.2), (5, 7)}),
        ({"age_ms": 200}, 0.1, {(5.2, 6.7), (4.6, 7.6)}),
        ({"detected_at": (4, 7)}, 0.1, {(5.2, 6.7), (4.2, 6.7), (4, 7)}),
    ],
)
def test_prediction_only_adds_places_to_the_detection(fields, after_s, expected):
    floor = floor_of(report("a", replace(SEEN, velocity=(2, -3), **fields), period_ms=1_000))
    assert places(floor.cautious, after_s) == [expected]


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (track("1-a", 6, 7, state="doubted"), [{(5, 7), (6, 7)}]),
        (track("1-a", 7, 7, state="doubted"), [{(5, 7)}, {(7, 7)}]),
        (replace(HIDDEN, position=(5.4, 7)), [{(5, 7), (5.4, 7)}]),
        (replace(HIDDEN, position=(5.6, 7)), [{(5, 7), (5.6, 7)}]),
        (replace(HIDDEN, kind="pallet"), [{(5, 7)}, {(5, 7)}]),
    ],
)
def test_track_with_the_id_of_another_keeps_its_place(other, expected):
    objects = floor_of(report("a", SEEN), report("b", other)).cautious
    assert places(objects) == expected
    assert len({each.object.id for each in objects}) == len(expected)


@pytest.mark.parametrize(("age_ms", "count"), [(2_400, 1), (2_600, 0)])
def test_track_of_a_slow_observer_outlasts_two_misses(age_ms, count):
    assert (
        len(floor_of(report("a", replace(HIDDEN, age_ms=age_ms), period_ms=1_000)).cautious)
        == count
    )


def test_report_after_a_reboot_counts_although_its_clock_is_older():
    before, after = report("a", at=9_000), report("a", SEEN)
    floor = floor_of(replace(before, incarnation=1), replace(after, incarnation=2))
    assert places(floor.cautious) == [{(5, 7)}]


@pytest.mark.parametrize(
    ("sensor", "owner", "x", "count"),
    [
        ("eye", "reader", 5.7, 0),
        ("eye", "reader", 5.9, 1),
        ("eye", "b", 5.5, 1),
        (POSE_REPORT, "b", 5.1, 1),
    ],
)
def test_track_is_the_own_body_only_where_no_second_robot_fits(sensor, owner, x, count):
    own = report("reader", track(body_id("reader"), 5, 7, "robot"), sensor=POSE_REPORT)
    world = world_of(own, report("b", track(body_id(owner), x, 7, "robot"), sensor=sensor))
    world.floor_state.set_own_body("robot", 0.4)
    world.floor_state.set_own_pose(OwnPose(FRAME, NOW_NS, (5, 7, 0)))
    assert (
        places(world.floor(FRAME).without_body(world.floor(FRAME).cautious)) == [{(x, 7)}] * count
    )


def test_query_takes_the_place_that_matters_to_it_with_its_velocity():
    missed = replace(SEEN, velocity=(2, -3), age_ms=500, detected_at=(3, 7))
    (each,) = floor_of(report("a", missed)).cautious
    assert each.may_be_in(box(2, 6, 3.5, 8))
    assert each.nearest_to(0, 7).x_m == 3
    velocities = {place: each.velocity_at(place, NOW_NS) for place in each.places(NOW_NS)}
    assert velocities == {(5, 7): (2, -3), (4, 5.5): (2, -3), (3, 7): (0, 0)}


def test_landmark_counts_without_an_observer():
    assert places(floor_of(landmark("1-a", 5, 7)).cautious) == [{(5, 7)}]


@pytest.mark.parametrize("body", ["robot", "person"])
def test_own_body_hides_no_person(body):
    world = world_of(report("a", SEEN, track("2-a", 9, 9)))
    world.floor_state.set_own_body(body, 0.4)
    world.floor_state.set_own_pose(OwnPose(FRAME, NOW_NS, (5, 7, 0)))
    assert len(world.floor(FRAME).without_body(world.floor(FRAME).cautious)) == 2


def test_shifted_track_keeps_both_places_although_another_observer_has_no_shift():
    world = world_of()
    world.floor_state.required.add(S, (), 0)  # only commands consider a shift
    world.apply_batch([report("a", replace(SEEN, shift=(0.5, 0))), report("b", SEEN)], NOW_NS)
    assert places(world.floor(FRAME).cautious) == [{(5, 7), (5.5, 7)}]


def test_place_below_the_own_body_is_not_free_ground_on_its_floor_only():
    world = world_of()
    world.floor_state.set_own_body("robot", 0.5)
    world.floor_state.set_own_pose(OwnPose(FRAME, NOW_NS, (5, 7, 0)))
    assert [world.floor_state.depth_m(each, (5.25, 7)) for each in (FRAME, "yard")] == [0.25, 0]
