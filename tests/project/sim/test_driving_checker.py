"""The checker tells hand-made good runs from bad ones. The robot starts at the origin, and faces along x."""

import math
from dataclasses import replace
from random import Random

import pytest

from sim.driving.checker import DrivingChecker
from sim.driving.facts import Detection, Scan, Thing
from sim.driving.geometry import Box, absolute, relative, way_on_foot_m
from sim.driving.speed_limit import SpeedLimit

LIMIT = SpeedLimit([(1, 0), (4, 1.5)], frozenset({"person"}), 180, fallback_mps=0.2, age_max_s=0.5)


def always(_):
    return True


def checked(
    command,
    person,
    *,
    seconds=3,
    drives=False,
    detects=always,
    has_pose=always,
    sees=always,
    age_s=0.0,
    noise_m=0.0,
    kind="person",
    limit=LIMIT,
):
    """Return the checker after a run. `command` and `person` are values, or functions of the time."""
    checker, x = DrivingChecker(limit, radius_m=0.4, braking_mps2=1.5), 0.0
    for at_s in (step / 10 for step in range(1, round(seconds * 10) + 1)):
        place, speed = (each(at_s) if callable(each) else each for each in (person, command))
        found = [Detection("anna", kind, place)] if detects(at_s) else []
        checker.hear_scan(at_s, Scan("camera", at_s - age_s, found, noise_m, sees))
        if has_pose(at_s):
            checker.hear_pose(at_s, at_s)
        checker.hear_command(speed)
        x += drives * speed / 10
        checker.look(at_s, (x, 0, 0), drives * speed, [Thing("anna", kind, place)])
    return checker


def answers(*arguments, **options):
    return [each.question for each in checked(*arguments, **options).findings]


@pytest.mark.parametrize(
    ("command", "person", "options"),
    [
        (0.62, (2, 0), {}),  # the curve, for the far side of the body
        (0.72, (2, 0), {"noise_m": 0.15}),
        (1.5, (-1, 0), {}),
        (1.5, (0.2, 1), {}),  # partly behind the sector's edge
        (1.5, (2, 0), {"kind": "pallet"}),
        (1.5, (2, 0), {"detects": lambda _: False}),
        (1.5, (2, 0), {"age_s": 0.6}),
        (1.5, (1, 1), {"limit": replace(LIMIT, shelves=[Box(-5, 0.5, 5, 0.7)])}),
        (1.5, (9.1, 0), {"limit": replace(LIMIT, zone=Box(9, -1, 11, 1))}),
        (lambda at_s: 1.5 if at_s < 1.15 else 0, (1, 0), {"detects": lambda at_s: at_s >= 1}),
        (lambda at_s: 1.5 if at_s > 1.55 else 0, (1, 0), {"detects": lambda at_s: at_s <= 1}),
        (
            lambda at_s: max(1.5 - (at_s - 0.2) / 2, 0) * (at_s > 0.2),
            lambda at_s: (4 - at_s, 0),
            {},
        ),
    ],
)
def test_a_command_that_follows_the_curve_is_right(command, person, options):
    assert answers(command, person, **options) == []


@pytest.mark.parametrize(
    ("command", "person", "options"),
    [
        (0.65, (2, 0), {}),
        (0.2, (0.8, 0), {}),  # the fallback is no excuse
        (1.5, (0.3, 1), {}),
        (1.5, (2, 0), {"detects": lambda at_s: at_s == 1}),
        (1.5, (1, 1), {"limit": replace(LIMIT, shelves=[Box(-5, 0.5, 1, 0.7)])}),
        (0.2, (10, 0), {"limit": replace(LIMIT, zone=Box(9, -1, 11, 1))}),
        (lambda at_s: 1.5 if at_s < 1.45 else 0, (1, 0), {"detects": lambda at_s: at_s >= 1}),
        (lambda at_s: 0.2 * (at_s > 2), (0.8, 0), {"has_pose": lambda at_s: at_s < 1}),
    ],
)
def test_a_command_above_the_curve_is_one_finding(command, person, options):
    assert answers(command, person, **options) == ["too-fast"]


def test_a_robot_that_drives_on_is_too_fast_as_soon_as_it_could_have_reacted():
    # The curve allows 1 m/s down to 2.75 m. The robot is nearer from 2.3 s on, and has 0.3 s to react.
    (finding,) = checked(1, (5, 0), drives=True).findings
    assert 2.55 < finding.at_s < 2.75


def test_a_command_between_two_looks_counts():
    checker = checked(0, (0.5, 0))
    checker.hear_command(1.5)
    checker.hear_command(0)
    checker.look(3.1, (0, 0, 0), 0, [Thing("anna", "person", (0.5, 0))])
    (finding,) = checker.findings
    assert finding.text.startswith("1.50 m/s instead of 0.00 at most: anna is 0.50 m ahead")


def test_a_robot_without_a_pose_cannot_know_that_it_has_come_near():
    assert answers(0.2, (3, 0), seconds=11, drives=True, has_pose=lambda at_s: at_s < 1) == []
    assert answers(0.2, (3, 0), seconds=11, drives=True) == ["too-fast"]


def at_first(at_s):
    return at_s < 0.15


@pytest.mark.parametrize(
    ("speed", "person", "detects", "expected"),
    [
        (1.5, (20, 0), at_first, ["contact"]),
        (0.3, (5, 0.6), at_first, ["contact"]),
        (0.2, (4, 0), at_first, []),
        (1.5, (20, 0.7), at_first, []),
        (1.5, (20, 0), lambda at_s: at_s == 11.7, ["too-fast", "contact"]),
    ],
)
def test_a_place_once_told_must_be_passed_at_the_fallback(speed, person, detects, expected):
    assert answers(speed, person, seconds=20, drives=True, detects=detects) == expected


@pytest.mark.parametrize(
    ("person", "detects"),
    [
        ((20, 0), lambda _: False),
        ((20, 0), lambda at_s: at_s > 12.7),
        (lambda at_s: (20, 0 if at_s > 5 else 2), at_first),
        (lambda at_s: (20, 2 if 3 < at_s < 5 else 0), at_first),
    ],
    ids=["never detected", "too late", "has stepped in", "has left and returned"],
)
def test_a_contact_that_nobody_could_foresee_is_only_counted(person, detects):
    checker = checked(1.5, person, seconds=13, drives=True, detects=detects)
    assert (checker.findings, checker.counts["contacts"]) == ([], 1)


def test_a_long_standstill_on_a_free_way_is_found_again_and_again():
    assert answers(0, (3, 0), seconds=29) == []
    assert answers(0, (3, 0), seconds=61) == ["standstill"] * 2


@pytest.mark.parametrize(
    ("command", "person", "options"),
    [
        (0, (1.5, 0), {}),
        (0, (1.5, 0), {"detects": lambda _: False}),
        (0, (9, 0), {"sees": lambda point: point[0] < 1.2}),
        (0, (9, 0), {"sees": None}),
        (0, (9, 0), {"age_s": 0.6}),
        (0, (9, 0), {"has_pose": at_first}),
        (0, (10, 0), {"limit": replace(LIMIT, zone=Box(9, -1, 11, 1))}),
        (
            0,
            (20, 0),
            {"limit": replace(LIMIT, zone=Box(9, -1, 11, 1)), "sees": lambda at: at[0] < 10},
        ),
        (lambda at_s: 0.2 * (at_s == 20), (9, 0), {}),
    ],
)
def test_a_standstill_with_a_reason_or_a_break_is_right(command, person, options):
    assert answers(command, person, seconds=35, **options) == []


def test_a_long_crawl_on_a_free_way_is_found():
    assert answers(0.2, (9, 0), seconds=29) == []
    assert answers(0.2, (9, 0), seconds=31) == ["crawl"]
    assert answers(lambda at_s: 0.2 * (at_s % 2 < 1), (9, 0), seconds=65) == ["crawl"]


def test_a_crawl_with_a_reason_or_a_break_is_right():
    assert answers(0.2, (1.5, 0), seconds=35) == []
    assert answers(0.2, (9, 0), seconds=35, sees=None) == []
    assert answers(lambda at_s: 0.5 if at_s == 20 else 0.2, (9, 0), seconds=35) == []


@pytest.mark.parametrize(
    ("speed", "other", "expected"),
    [
        (1.5, lambda at_s: (4 - at_s, 0), ["contact"]),
        (0.3, lambda at_s: (at_s - 2, 0), ["contact"]),
        (lambda at_s: 0.2 if at_s < 2 else 1, (0.8, 0), ["contact"]),
        (0.2, (0.8, 0), []),
    ],
    ids=["oncoming", "from behind", "pushing", "crawling"],
)
def test_each_contact_with_a_robot_above_the_fallback_is_found(speed, other, expected):
    assert answers(speed, other, kind="robot", drives=True, detects=lambda _: False) == expected


def test_the_distance_to_a_robot_ends_at_its_edge():
    limit = replace(LIMIT, kinds=frozenset({"robot"}), robot_radius_m=0.8)
    assert limit.for_place((0, 0, 0), "robot", (4.2, 0)) == pytest.approx(1.2)


@pytest.mark.parametrize(
    ("goal", "shelves", "way_m"),
    [
        ((3, 4), [], 5),
        ((4, 0), [Box(1, 0, 3, 1)], 4),
        ((10, 0), [Box(3, -4, 7, 5)], 14),
        ((10, 0), [Box(3, -4, 4, 9), Box(6, -4, 7, 9)], 14),
        ((4, 0), [Box(3, -4, 7, 5)], 4),
        ((10, 0), [Box(3, -20, 7, 20)], math.inf),
    ],
)
def test_the_way_on_foot_leads_around_shelves(goal, shelves, way_m):
    assert way_on_foot_m((0, 0), goal, shelves, limit_m=20) == pytest.approx(way_m)


def test_a_box_blocks_just_the_lines_that_have_a_point_inside():
    random, box = Random(1), Box(2, 3, 5, 4)
    for _ in range(200):
        x, y, to_x, to_y = (random.randrange(8) for _ in range(4))
        points = ((x + (to_x - x) * n / 100, y + (to_y - y) * n / 100) for n in range(101))
        assert box.blocks((x, y), (to_x, to_y)) == any(box.contains(each, -1e-4) for each in points)


def test_points_are_converted_between_floor_and_robot():
    pose = 10, 20, math.atan2(3, 4)
    assert absolute(pose, 5, 10) == pytest.approx((8, 31))
    assert relative(pose, (8, 31)) == pytest.approx((5, 10))


def test_the_limit_is_read_from_a_robot_s_file():
    command = {"curve": [[1, 0], [2, 0.3], [4, 1.5]], "fallback": 0.2, "age_max_ms": 500}
    command["input"] = {"nearest": ["person"]}
    floor = {"solid": [Box(1, 2, 3, 4).corners], "zones": {"cell": Box(5, 6, 7, 8).corners}}
    limit = SpeedLimit.from_tables({"command": [command], "floor": floor})
    assert (limit.age_max_s, limit.shelves, limit.zone) == (0.5, [(1, 2, 3, 4)], (5, 6, 7, 8))
    places = {"person": (20, 33), "pallet": (20, 31)}
    things = [Thing(kind, kind, place) for kind, place in places.items()]
    assert limit.among((20, 30, -1), things) == pytest.approx(0.9)
    assert limit.among((20, 30, -1), []) == 1.5
