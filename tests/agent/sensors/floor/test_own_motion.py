"""A robot's velocity, and headings and velocities that contradict its positions."""

import asyncio
import cmath
import math
from itertools import islice
from random import Random

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.sensors.floor.poses import PoseHistory
from tests.agent.world.world_inputs import S
from tests.features.floor_tracker.devices import send


def follow(readings, per_s=10, **floor):
    """Yield a robot's poses after each of these readings."""
    poses = PoseHistory(FloorConfig(pose="pose", **floor))
    for step, reading in enumerate(readings):
        poses.add(reading, step * S // per_s)
        yield poses


def reading(position, heading=0.0, **more):
    return {"x_m": position.real, "y_m": position.imag, "heading_rad": heading} | more


def noise(random, noise_m):
    return complex(random.gauss(0, noise_m), random.gauss(0, noise_m))


def drive(manoeuvres, per_s=10):
    """Yield position, heading and velocity. A manoeuvre has seconds, a velocity ahead and left, and a turn rate."""
    position, heading = 0j, 0.0
    for seconds, own_mps, turn_radps in manoeuvres:
        for _ in range(round(seconds * per_s)):
            position += own_mps * cmath.rect(1, heading + turn_radps / per_s / 2) / per_s
            heading = math.remainder(heading + turn_radps / per_s, math.tau)
            yield position, heading, own_mps * cmath.rect(1, heading)


def circle(speed_mps, radius_m=2, way_m=20):
    return [(way_m / abs(speed_mps), speed_mps, abs(speed_mps) / radius_m)]


def square(speed_mps):
    return [(2 / speed_mps, speed_mps, 0), (1, 0, math.pi / 2)] * 10


def wander(seed, count=40, *, sideways=False, speeds_mps=(0.6, 0.6, 0.3, 0, -0.4)):
    random = Random(seed)
    for _ in range(count):
        course = random.uniform(-math.pi, math.pi) if sideways else 0
        yield (
            random.uniform(0.3, 3),
            cmath.rect(random.choice(speeds_mps), course),
            random.uniform(-1, 1),
        )


def complaints(readings, per_s=10, **floor):
    """Return everything that is ever said about these readings, as one text."""
    found = set()
    for poses in follow(readings, per_s, **floor):
        found |= {poses.problem.partition(";")[0]}
        found |= {mistake.what for mistake in poses.mistakes.values() if mistake}
    return "; ".join(sorted(found - {""}))


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=4)
@pytest.mark.parametrize("per_s", [10, 1, 50])
@pytest.mark.parametrize("noise_m", [0.02, 0.05, 0.1])
@pytest.mark.parametrize("smoothing", [0, 0.8])
def test_noise_gives_a_standing_robot_no_speed(smoothing, noise_m, per_s):
    random, position, readings = Random(1), 0j, []
    for _ in range(600):
        position = smoothing * position + noise(random, noise_m * math.sqrt(1 - smoothing**2))
        readings.append(reading(position))
    assert {poses.own.velocity_mps for poses in follow(readings, per_s)} == {(0, 0)}


@pytest.mark.parametrize("shape", [(1, 0), (1, 1, 0), (1, -1, 0), (0.5, 1, 0.5, 0), (1,)])
@pytest.mark.parametrize("glitch_m", [0.02, 0.1, 0.5, 5])
def test_glitch_gives_a_standing_robot_no_speed_and_is_not_continued(glitch_m, shape):
    offsets = [*[0] * 10, *shape, *shape[-1:] * 20]
    for poses in follow(reading(offset * glitch_m) for offset in offsets):
        assert poses.own.velocity_mps == (0, 0)
        assert poses.own.at(poses.own.at_ns + S) == poses.own.pose


@pytest.mark.parametrize(("speed_mps", "noise_m"), [(0.05, 0), (3, 0), (0.3, 0.02), (1, 0.1)])
def test_robot_has_its_speed_while_it_drives_and_none_after_it_has_stopped(speed_mps, noise_m):
    random, path = Random(1), drive([(3, 0, 0), (10, speed_mps, 0), (5, 0, 0)])
    readings = (reading(position + noise(random, noise_m)) for position, _, _ in path)
    speeds = [poses.own.velocity_mps[0] for poses in follow(readings)]
    assert sum(speeds[50:130]) / 80 == pytest.approx(speed_mps, rel=0.1)
    assert not any(speeds[:30] + speeds[150:])


def test_pose_of_a_robot_that_starts_between_rare_poses_is_continued_at_once():
    *_, poses = follow(map(reading, (0, 0, 0, 0.4)), per_s=1)
    assert poses.at(4 * S) == pytest.approx((0.8, 0, 0))


WRONG_HEADINGS = {
    "mirrored": (lambda heading: {"heading_rad": -heading}, "is mirrored"),
    "compass": (lambda heading: {"heading_deg": 90 - math.degrees(heading)}, "is mirrored"),
    "from north": (lambda heading: {"heading_rad": heading - math.pi / 2}, "is rotated by -"),
    "askew": (lambda heading: {"heading_rad": heading + 0.8}, "is rotated by 4"),
    "radians": (lambda heading: {"heading_deg": heading}, "is in radians"),
    "degrees": (lambda heading: {"heading_rad": math.degrees(heading)}, "not degrees"),
}
PATHS = {
    "circle": (circle(1), 0),
    "slow circle": (circle(0.05, way_m=8), 0),
    "noisy circle": (circle(0.6, way_m=30), 0.05),
    "square": (square(1), 0.02),
    "manoeuvres": (list(wander(1, 80)), 0.02),
}


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=4)
@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("mistake", WRONG_HEADINGS)
def test_heading_that_keeps_contradicting_the_positions_refuses_the_pose(mistake, path):
    (state, cause), (manoeuvres, noise_m), random = WRONG_HEADINGS[mistake], PATHS[path], Random(1)
    if (mistake, path) == ("mirrored", "square"):  # along the axes, it looks like reversing
        manoeuvres = [(1, 0, 0.5), *manoeuvres]
    readings = (
        reading(position + noise(random, noise_m), None) | state(heading)
        for position, heading, _ in drive(manoeuvres)
    )
    assert any(cause in poses.problem for poses in follow(readings))


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=3)
@pytest.mark.parametrize("stated", ["nothing", "speed", "speed without a sign", "velocity"])
@pytest.mark.parametrize(
    ("manoeuvres", "noise_m", "ahead_m"),
    [
        (circle(-1), 0, 0),
        (circle(-0.1, way_m=5), 0.05, 0),
        (circle(0.5, radius_m=0.5), 0.02, 0.15),
        (square(2), 0.1, 0),
        (list(wander(2, 100)), 0.05, 0),
        ([(1, 0.4, 1), (1, 0.4, -1), (1, -0.4, 1), (1, -0.4, -1)] * 30, 0, 0),
        ([(60, 0, 1)], 0.1, 0),
    ],
    ids=["reverse", "slow reverse", "off the axle", "square", "manoeuvres", "parking", "spinning"],
)
def test_robot_on_ordinary_wheels_raises_no_alarm(manoeuvres, noise_m, ahead_m, stated):
    random, readings = Random(1), []
    for position, heading, velocity in drive(manoeuvres):
        more = {
            "speed": {"speed_mps": (velocity / cmath.rect(1, heading)).real},
            "speed without a sign": {"speed_mps": abs(velocity)},
            "velocity": {"vx_mps": velocity.real, "vy_mps": velocity.imag},
        }.get(stated, {})
        measured = position + cmath.rect(ahead_m, heading) + noise(random, noise_m)
        readings.append(reading(measured, heading + random.gauss(0.1, 0.05), **more))
    assert complaints(readings) == ""


@pytest.mark.parametrize("seed", range(3))
def test_robot_that_drives_sideways_keeps_its_pose_and_can_say_so(seed):
    path = list(drive(wander(seed, 60, sideways=True, speeds_mps=(1,)), per_s=5))
    plain = [reading(position, heading) for position, heading, _ in path]
    stated = [reading(at, heading, vx_mps=v.real, vy_mps=v.imag) for at, heading, v in path]
    assert complaints(plain, 5) == "it keeps driving sideways"
    assert complaints(stated, 5) == complaints(plain, 5, drives_sideways=True) == ""


def test_robot_that_has_driven_sideways_at_various_angles_may_circle_sideways():
    path = drive([*wander(1, 12, sideways=True, speeds_mps=(1,)), *circle(1j)], per_s=5)
    readings = (reading(position, heading) for position, heading, _ in path)
    assert complaints(readings, 5) == "it keeps driving sideways"


def test_robot_that_only_circles_sideways_must_say_so():
    readings = [reading(position, heading) for position, heading, _ in drive(circle(1j))]
    assert "is rotated by" in complaints(readings)
    assert complaints(readings, drives_sideways=True) == ""


@pytest.mark.slow_cases
@pytest.mark.parametrize(("side_m", "noise_m"), [(2, 0), (1.7, 0.02), (3.2, 0.02)])
def test_robot_that_drives_ahead_along_x_and_reverses_along_y_keeps_its_pose(side_m, noise_m):
    """Its poses are those of a robot that drives ahead around a square, with a mirrored heading."""
    turn, random = (1, 0, math.pi / 2), Random(1)
    path = drive([(side_m, 1, 0), turn, (side_m, -1, 0), turn] * 6)
    readings = [
        reading(position + noise(random, noise_m), heading) for position, heading, _ in path
    ]
    assert complaints(readings) == "its heading may be wrong"
    assert complaints(readings, drives_sideways=True) == ""


@pytest.mark.slow
@pytest.mark.parametrize(("sign", "problem"), [(1, ""), (-1, "the pose's heading is mirrored")])
def test_other_courses_settle_the_doubt_about_a_heading(sign, problem):
    turn = 1, 0, math.pi / 2
    path = drive([(2, 1, 0), turn, (2, -sign, 0), turn] * 6 + circle(1, way_m=8))
    *_, poses = follow(reading(position, sign * heading) for position, heading, _ in path)
    assert poses.problem.partition(";")[0] == problem
    assert "may be wrong" not in str(poses.mistakes)


def test_wrong_heading_on_a_straight_way_is_reported():
    readings = (reading(position, 1.2) for position, _, _ in drive([(10, 0.5, 0)]))
    assert complaints(readings) == "it keeps driving sideways"


def test_corrected_heading_is_accepted_after_a_short_drive_or_a_pause():
    path = list(drive(circle(1, way_m=14)))
    mirrored = [reading(position, -heading) for position, heading, _ in path[:100]]
    corrected = [reading(position, heading) for position, heading, _ in path[100:]]
    *_, poses = follow(mirrored + corrected)
    assert poses.problem == ""
    *_, poses = follow(mirrored + mirrored[-1:] * 100)
    assert "is mirrored" in poses.problem
    poses.add(corrected[0], 22 * S)
    assert poses.problem == ""


WRONG_VELOCITIES = {
    "relative to the robot": lambda v: {"vx_mps": abs(v), "vy_mps": 0},
    "mirrored": lambda v: {"vx_mps": v.real, "vy_mps": -v.imag},
    "swapped": lambda v: {"vx_mps": v.imag, "vy_mps": v.real},
    "km/h": lambda v: {"speed_mps": 3.6 * abs(v)},
    "knots": lambda v: {"speed_mps": 1.94 * abs(v)},
    "metres a step": lambda v: {"speed_mps": abs(v) / 10},
    "negative": lambda v: {"speed_mps": -abs(v)},
}


@pytest.mark.long_cases
@pytest.mark.parametrize("speed_mps", [1, 0.05])
@pytest.mark.parametrize("mistake", WRONG_VELOCITIES)
def test_velocity_that_keeps_contradicting_the_positions_is_replaced(mistake, speed_mps):
    path = list(drive(circle(speed_mps, radius_m=3, way_m=7)))
    readings = (reading(at, heading, **WRONG_VELOCITIES[mistake](v)) for at, heading, v in path)
    *_, poses = follow(readings)
    assert "contradicts its positions" in poses.mistakes["velocity"].what
    assert complex(*poses.own.velocity_mps) == pytest.approx(path[-1][2], rel=0.05)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_rover_with_a_mirrored_heading_is_reported_and_covers_no_ground():
    async with LocalFleet() as fleet:
        floor = {"pose": "pose", "body": {"kind": "rover"}, "observers": {"lidar": {"range_m": 3}}}
        rover = await fleet.add_device({"device": "r1", "floor": floor})
        for position, heading, _ in islice(drive(circle(0.6, radius_m=4)), 200):
            pose = reading(position, -heading, speed_mps=0.6)
            await rover.publish("flock/v1/home/sensor/r1/pose", pose)
            await asyncio.sleep(0.1)
        problems = {one["what"]: one for one in rover.report()["problems"]}
        assert "is mirrored" in problems["the heading in its pose contradicts its positions"]["why"]
        await send(rover, [])
        assert rover.world.floor("map").poses == {}
        assert not any(each.report.covers for each in rover.world.floor_state.reports.values())


@pytest.mark.parametrize("is_stated", [False, True])
@pytest.mark.parametrize(("speed_mps", "repeats"), [(1, 5), (2, 5), (0.3, 10), (2, 10)])
def test_robot_that_repeats_each_measured_position_has_its_speed(speed_mps, repeats, is_stated):
    path = list(drive([(3, 0, 0), (10, speed_mps, 0), (5, 0, 0)]))
    readings = [
        reading(path[step - step % repeats][0]) | ({"speed_mps": abs(mps)} if is_stated else {})
        for step, (_, _, mps) in enumerate(path)
    ]
    speeds = [poses.own.velocity_mps[0] for poses in follow(readings)]
    assert speeds[65:130] == pytest.approx([speed_mps] * 65, rel=0.1)
    assert not any(speeds[:30] + speeds[155:])
    assert complaints(readings) == ""
