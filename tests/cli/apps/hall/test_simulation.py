"""The simulated hall: lines of sight, sensors, drives and close calls."""

import math
from random import Random

import pytest

from flockmq.cli.apps.hall.fleet import FILES
from flockmq.cli.apps.hall.layout import DEVICES, LANE_ENDS_M, WALLS
from flockmq.cli.apps.hall.sight import View
from flockmq.cli.apps.hall.simulation import Hall, Robot
from flockmq.cli.commands.hall.hall import read_hall
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.interfaces.sensor import FloorScan
from flockmq_agent.fleet.settings.halls import hall_in_force
from flockmq_agent.sensors.floor.placement import coverage_of
from flockmq_agent.world.floor.geometry import covers_point, depth_in
from flockmq_agent.world.floor.visibility import Occluders

STEP_S = 0.1


def drive(hall, seconds, **commands):
    for name, speed_mps in commands.items():
        hall.robots[name.replace("_", "-")].command_mps = speed_mps
    for _ in range(round(seconds / STEP_S)):
        hall.advance(STEP_S)
    return hall


@pytest.mark.parametrize(
    ("point", "is_seen"),
    [((10, 5), True), ((10, 3), False), ((15.5, 5), False), ((5, 5), False), ((7, 5.9), True)],
    ids=["ahead", "behind a shelf", "out of range", "behind the sensor", "beside it"],
)
def test_sensor_sees_only_along_free_lines_in_its_field(point, is_seen):
    assert View((7, 5, 0), 8, math.radians(270)).sees(point) is is_seen


@pytest.mark.slow_cases
@pytest.mark.parametrize("device", DEVICES)
def test_coverage_from_the_shipped_files_is_what_the_sensor_sees(device):
    hall, random = drive(Hall(1), 5, robot_1=1.5, robot_2=1.5, robot_3=1.5), Random(1)
    view, floor = hall.view(device), load(FILES / f"{device}.toml").floor
    (observer,), plan = floor.observers.values(), read_hall(FILES / "hall.toml")
    occluders = Occluders(hall_in_force(floor, plan))
    covers = coverage_of(observer, FloorScan(), view.pose, floor.extent_m, occluders)
    assert "covers" not in hall.scan(device)
    points = [(random.uniform(0, WALLS.east), random.uniform(0, WALLS.north)) for _ in range(600)]
    assert any(map(view.sees, points))
    for point in points:
        edge_m = min(abs(depth_in(each, *point)) for each in (covers.outline, *covers.blind))
        assert covers_point(covers, *point) == view.sees(point) or edge_m < 0.2


def test_scans_have_noise_and_misses_but_no_hidden_people():
    hall = Hall(1)
    visible = list(filter(hall.view("camera-1").sees, hall.people))
    assert 0 < len(visible) < len(hall.people)
    found = [(o["x"], o["y"]) for _ in range(200) for o in hall.scan("camera-1")["objects"]]
    assert 0.8 < len(found) / (200 * len(visible)) < 0.97
    assert 0.2 < max(min(math.dist(each, person) for person in visible) for each in found) < 0.6


def test_people_depend_on_the_seed_and_not_on_the_robots():
    people = drive(Hall(1), 8).people
    assert drive(Hall(1), 8, robot_1=1.5).people == people != drive(Hall(2), 8).people


def test_robot_needs_its_braking_distance():
    robot = Robot(5, 5, 0, command_mps=0, speed_mps=1.5)
    for _ in range(300):
        robot.advance(0.01)
    assert (robot.speed_mps, robot.driven_m) == (0, pytest.approx(1.4, abs=0.02))


def test_robot_turns_at_the_end_of_its_lane():
    robot, places = Robot(25, 5, 0, command_mps=1.5), []
    for _ in range(80):
        robot.advance(STEP_S)
        places.append(robot.x_m)
    assert max(places) == pytest.approx(LANE_ENDS_M[1])
    assert robot.x_m < LANE_ENDS_M[1] - 1


@pytest.mark.slow
def test_robot_that_does_not_brake_has_one_close_call_and_one_that_stands_has_none():
    assert drive(Hall(1), 8, robot_1=1.5).close_calls == 1
    assert drive(Hall(1), 30).close_calls == 0


def test_person_is_hidden_only_until_the_robot_sees_them():
    hall = drive(Hall(1), 4.2, robot_1=1.5)
    assert hall.hidden_witness("robot-1") == "camera-1"
    assert drive(hall, 1.5).hidden_witness("robot-1") is None
