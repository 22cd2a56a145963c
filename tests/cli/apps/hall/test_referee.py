"""The referee finds commands that are too fast, and accepts those that lag or missing reports explain."""

import math

import pytest

from flockmq.cli.apps.hall.policy import FALLBACK_MPS, TOP_MPS
from flockmq.cli.apps.hall.referee import Referee
from flockmq.cli.apps.hall.sight import way_m
from flockmq.cli.apps.hall.simulation import Hall
from flockmq.cli.apps.hall.timeline import Scan

ROBOT, CAMERA = BOTH = "robot-1", "camera-1"
BEFORE_THE_CORNER_M, IN_THE_LANE_M = 8.0, 4.0
HIDDEN = 9.6, 2.5
"""A place in the west aisle that only the camera sees."""


class Scene:
    """A robot and people who stand still, with a camera that misses nobody."""

    def __init__(self, x_m, *people):
        self.hall = Hall(1)
        self.hall.robots[ROBOT].x_m, self.hall.people = x_m, list(people)
        self.referee = Referee(self.hall)
        self.run(2, 0)

    def run(self, seconds, command_mps, *, heard=BOTH, echoing=BOTH):
        """Let time pass under one command, and return the violated invariants."""
        hall, timeline = self.hall, self.referee.timeline
        hall.robots[ROBOT].command_mps = command_mps
        for _ in range(round(10 * seconds)):
            hall.time_s = now_s = hall.time_s + 0.1
            for device in BOTH:
                view = hall.view(device)
                seen = {number: at for number, at in enumerate(hall.people) if view.sees(at)}
                timeline.scans[device].append(Scan(now_s, view, seen))
            for device in heard:
                timeline.on_report(ROBOT, device, now_s + 0.01)
            self.referee.check(ROBOT, now_s + 0.02)
            for device in echoing:
                timeline.on_echo(device, now_s, now_s + 0.02)
        return [each.invariant for each in self.referee.violations]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("x_m", "heard", "command_mps", "violated"),
    [
        (BEFORE_THE_CORNER_M, BOTH, TOP_MPS, []),
        (BEFORE_THE_CORNER_M, [ROBOT], 0.3, ["watched-ground"]),
        (BEFORE_THE_CORNER_M, [ROBOT], FALLBACK_MPS, []),
        (IN_THE_LANE_M, [ROBOT], TOP_MPS, []),
    ],
)
def test_only_a_corner_needs_the_camera(x_m, heard, command_mps, violated):
    assert Scene(x_m).run(2, command_mps, heard=heard) == violated


@pytest.mark.slow
def test_scan_holds_for_its_age_and_the_lag_of_the_device():
    scene = Scene(BEFORE_THE_CORNER_M)
    assert scene.run(0.8, TOP_MPS, heard=[ROBOT]) == []
    assert scene.run(3, TOP_MPS, heard=[], echoing=[CAMERA]) == []
    assert scene.run(2, TOP_MPS, heard=[ROBOT]) == ["watched-ground"]


@pytest.mark.slow
def test_dead_device_does_not_suspend_the_referee():
    scene = Scene(BEFORE_THE_CORNER_M)
    scene.referee.timeline.on_end(CAMERA, scene.hall.time_s + 0.05)
    assert scene.run(2, TOP_MPS, heard=[ROBOT], echoing=[ROBOT]) == ["watched-ground"]


@pytest.mark.parametrize(
    ("person", "command_mps", "violated"),
    [
        (HIDDEN, 1.0, ["detected-person"]),
        (HIDDEN, 0.6, []),
        ((9, 5), FALLBACK_MPS, ["detected-person"]),
        ((7, 5), TOP_MPS, []),
    ],
    ids=["ignored", "heeded", "started by the fallback", "behind"],
)
def test_person_limits_the_speed(person, command_mps, violated):
    assert Scene(BEFORE_THE_CORNER_M, person).run(1, command_mps) == violated


@pytest.mark.slow
def test_person_still_counts_when_the_camera_is_lost():
    scene = Scene(6.8, HIDDEN)
    assert scene.run(2, 0.9, heard=[ROBOT]) == []
    assert scene.run(1, TOP_MPS, heard=[ROBOT]) == ["lost-person"]


@pytest.mark.slow
def test_lost_person_ends_when_the_robot_finds_them_behind_itself():
    scene = Scene(6.8, HIDDEN)
    scene.run(2, 0.9, heard=[ROBOT])
    scene.hall.people = [(6.4, 5.8)]
    scene.run(0.1, 0.9, heard=[ROBOT])
    assert scene.run(1, TOP_MPS, heard=[ROBOT]) == []


@pytest.mark.parametrize(
    ("start", "end", "expected_m"),
    [
        ((2, 5), (8, 5), 6),
        ((6.2, 4), (9.2, 2), 3 + 2),
        ((8.2, 4), (8.2, 2), 1 + 2 + 1),
        ((4, 5), (6, 1.5), math.inf),
    ],
)
def test_way_leads_around_the_shelves(start, end, expected_m):
    assert way_m(start, end, 7) == pytest.approx(expected_m)


def test_person_behind_a_shelf_counts_only_within_the_range_on_foot():
    referee = Referee(Hall(1))
    assert referee._allowed_mps([(8, 5, 0)], [(8.8, 1.9)]) < TOP_MPS
    assert referee._allowed_mps([(5, 5, 0)], [(5.8, 1.9)]) == TOP_MPS


@pytest.mark.slow
def test_lost_person_ends_when_the_robot_sees_the_place():
    scene = Scene(BEFORE_THE_CORNER_M, (10.5, 2.5))
    scene.run(2, 0, heard=[ROBOT])
    scene.hall.robots[ROBOT].x_m, scene.hall.people = 9.5, [(20, 2.5)]
    scene.run(2, 0, heard=[ROBOT])
    assert scene.run(1, TOP_MPS, heard=[ROBOT]) == []
