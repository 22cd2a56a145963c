"""A neighbour's row has what that neighbour states in its pose, whoever sees it."""

import asyncio
import math
from random import Random

import pytest

from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.sensors.floor.poses import PoseHistory
from tests.agent.operations.swarm import swarm
from tests.features.floor_tracker.team import ROBOT, publish_pose, rows, stand

pytestmark = pytest.mark.virtual_time

STEP_NS = 100_000_000


def drive(seed, steps, acceleration_mps2=5.0):
    """Yield x, y, vx and vy of a rover that rushes between random places at up to 2 m/s, ten times a second."""
    random, place, velocity, goal = Random(seed), 3 + 0j, 0j, 3 + 0j
    for _ in range(steps):
        if abs(goal - place) < 0.2:
            goal = complex(random.uniform(2, 7), random.uniform(-3, 3))
        for _ in range(10):
            wanted = (goal - place) / abs(goal - place) * min(2, 3 * abs(goal - place))
            change = wanted - velocity
            velocity += change * min(1, acceleration_mps2 / 100 / (abs(change) or 1))
            place += velocity / 100
        yield place.real, place.imag, velocity.real, velocity.imag


def p95(errors):
    return sorted(errors)[int(len(errors) * 0.95)]


def history(*poses):
    poses_ = PoseHistory(FloorConfig(pose="pose"))
    for step, pose in enumerate(poses, 1):
        poses_.add({"x_m": 0, "y_m": 0, "heading_rad": 0} | pose, step * STEP_NS)
    return poses_


async def test_row_has_the_velocity_heading_and_fields_of_a_neighbours_pose():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        own = {"goal": {"at": [4, 5]}, "is_full": True, "note": "text", "id": 3}
        other = {"x_m": 3, "heading_rad": math.pi, "vx_mps": 0.25, "vy_mps": 0.5} | own
        await stand(fleet, 0.3, a={"x_m": 0, "heading_rad": math.pi / 2}, b=other)
        columns = "vx", "vy", "heading", "fields.goal.at.1", "fields.is_full", "fields.note"
        assert rows(fleet, "a", "robot", *columns) == {"b": [0.5, -0.25, 1.57, 5, 1, 0]}
        fields = make("a", {"inputs": {"x": {"nearest": 1, "of": columns}}})
        assert fields.floor.unreported_fields(fleet.device("a").world.snapshot()) == ["note"]


@pytest.mark.parametrize("is_stated", [True, False])
@pytest.mark.parametrize("late_steps", [0, 1])
async def test_seeing_a_brisk_neighbour_changes_nothing_in_its_row(is_stated, late_steps):
    """Robot c gets the same poses on a map without scans."""
    async with swarm(*"ab", floor=ROBOT) as fleet, swarm(*"cb", floor=ROBOT) as blind:
        path, noise, errors = list(drive(1, 100)), Random(1), []
        for step, (x, y, vx, vy) in enumerate(path):
            stated = {"vx_mps": vx, "vy_mps": vy} if is_stated else {}
            for each, name in (fleet, "a"), (blind, "c"):
                await publish_pose(each, name, 0)
                await publish_pose(each, "b", x, y, **stated)
            seen_x, seen_y = (
                at + noise.gauss(0, 0.03) for at in path[max(step - late_steps, 0)][:2]
            )
            await fleet.device("a").publish(
                "local/flockmq/scan/eye", [{"kind": "robot", "x": seen_x, "y": seen_y}]
            )
            await asyncio.sleep(0.03)
            seeing = rows(fleet, "a", "robot", "vx", "vy", "x", "y", "distance")
            unseeing = rows(blind, "c", "robot", "vx", "vy", "x", "y", "distance")
            assert seeing == {"b": pytest.approx(unseeing["b"], abs=0.02)}
            assert list(rows(fleet, "b", "robot", "x")) == ["a"], "nor does b see itself"
            errors.append(math.dist(seeing["b"][:2], (vx, vy)))
            await asyncio.sleep(0.07)
        assert p95(errors) <= (0.01 if is_stated else 0.3)


@pytest.mark.parametrize("other_y_m", [0.35, 1])
async def test_robot_without_a_pose_beside_a_neighbour_keeps_its_row(other_y_m):
    async with swarm(*"ab", floor=ROBOT) as fleet:
        for _ in range(5):
            scan = [{"kind": "robot", "x": 3, "y": y_m} for y_m in (0, other_y_m)]
            await fleet.device("a").publish("local/flockmq/scan/eye", scan)
            await stand(fleet, 0.1, a={"x_m": 0}, b={"x_m": 3})
        assert list(rows(fleet, "a", "robot", "y").values()) == [[0], [other_y_m]]


@pytest.mark.parametrize(
    ("acceleration_mps2", "noise_m", "jitter_ms"), [(2, 0, 0), (5, 0, 0), (2, 0.01, 0), (5, 0, 20)]
)
def test_estimate_follows_a_small_rover(acceleration_mps2, noise_m, jitter_ms):
    poses, errors, random = history(), [], Random(2)
    for step, (x, y, *velocity) in enumerate(drive(3, 600, acceleration_mps2)):
        place = {"x_m": random.gauss(x, noise_m), "y_m": random.gauss(y, noise_m)}
        jitter_ns = round(random.uniform(-jitter_ms, jitter_ms) * 1e6)
        poses.add(place | {"heading_rad": 0}, (step + 1) * STEP_NS + jitter_ns)
        errors.append(math.dist(poses.own.velocity_mps, velocity))
    assert p95(errors) <= 0.3


def test_uneven_times_are_believed_if_the_positions_agree_with_them():
    poses, random = history(), Random(1)
    for step in range(1, 100):
        at_s = step / 10 + random.uniform(-0.015, 0.015)
        poses.add({"x_m": 2 * at_s, "y_m": 0, "heading_rad": 0}, round(at_s * 1e9))
        assert step < 5 or poses.own.velocity_mps == pytest.approx((2, 0))


@pytest.mark.parametrize("jump_m", [0.2, 2])
def test_jump_of_the_localisation_is_no_velocity(jump_m):
    for count in range(11, 16):
        poses = history(*({"x_m": n / 10, "y_m": jump_m * (n >= 10)} for n in range(count)))
        assert poses.own.velocity_mps == pytest.approx((1, 0))


@pytest.mark.parametrize(
    ("step", "speed_mps", "velocity"),
    [
        ((0, 0), 1, (1, 0)),
        ((0, 0), -1, (-1, 0)),
        ((-0.05, 0), 0.6, (-0.6, 0)),
        ((0, 0.05), "0.6", (0, 0.6)),
    ],
)
def test_speed_is_along_the_heading_unless_the_robot_moves_otherwise(step, speed_mps, velocity):
    places = ({"x_m": n * step[0], "y_m": n * step[1], "speed_mps": speed_mps} for n in range(6))
    assert history(*places).own.velocity_mps == pytest.approx(velocity)


@pytest.mark.parametrize(
    "fields",
    [
        {"vx": 1, "vy": 0}, {"speed": 1}, {"Velocity": [1, 0]}, {"velocity_mps": [1, 0]}, {"speed_kmh": 3}, {"v": 1},
        {"twist": {}}, {"vel_x": 1}, {"linearVelocity": 1}, {"vx_mps": 1}, {"speed_mps": "fast"}, {"speed_mps": 900},
    ],
)  # fmt: skip
def test_velocity_that_is_not_used_is_a_mistake_that_names_its_key(fields):
    poses = history(fields)
    assert (poses.problem, poses.own.velocity_mps) == ("", (0, 0))
    assert next(iter(fields)) in poses.mistakes["velocity"].why


@pytest.mark.parametrize(
    "fields", [{"speed_limit": 2, "level": 1}, {"speed_mps": None}, {"speed_mps": 0, "v": 0}]
)
def test_other_keys_are_no_mistake(fields):
    assert not any(history(fields).mistakes.values())


async def test_velocity_that_contradicts_the_positions_is_a_problem():
    async with swarm("a", floor=ROBOT) as fleet:
        for step in range(30):
            await publish_pose(fleet, "a", 0, step / 2, math.pi / 2, vx_mps=1, vy_mps=0)
            await asyncio.sleep(0.5)
            problems = fleet.device("a").report()["problems"]
        assert [one["what"] for one in problems] == [
            "the velocity in its pose contradicts its positions"
        ]


@pytest.mark.long
@pytest.mark.parametrize("has_ids", [False, True])
async def test_robots_in_a_throng_that_all_see_each_other_have_one_row_each(has_ids):
    names = "abcde"
    paths = {name: list(drive(seed, 150)) for seed, name in enumerate(names)}
    async with swarm(*names, floor=ROBOT) as fleet:
        for step in range(10, 150):
            for name, path in paths.items():
                await publish_pose(fleet, name, *path[step][:2])
                seen = {other: paths[other][step - 1][:2] for other in names if other != name}
                scan = [
                    {"kind": "robot", "x": x, "y": y} | ({"id": other} if has_ids else {})
                    for other, (x, y) in seen.items()
                    if math.dist((x, y), path[step][:2]) < 1.5
                ]
                await fleet.device(name).publish("local/flockmq/scan/eye", scan)
            await asyncio.sleep(0.1)
            for name in names:
                assert sorted(rows(fleet, name, "robot", "x")) == sorted(set(names) - {name}), step


async def test_device_with_commands_has_one_row_at_the_nearest_place():
    async with swarm(*"ab", floor=ROBOT) as fleet:
        fleet.device("a").world.floor_state.required.add(500_000_000, (), -math.inf)
        for _ in range(5):
            scan = [{"kind": "robot", "x": 2.7, "y": 0}]
            await fleet.device("a").publish("local/flockmq/scan/eye", scan)
            await stand(fleet, 0.1, a={"x_m": 0}, b={"x_m": 3, "load_kg": 2})
        assert rows(fleet, "a", "robot", "x", "fields.load_kg") == {"b": [2.7, 2]}


LIDAR = ROBOT | {"remember": ["can"], "observers": {"lidar": {"range_m": 4}}}


async def face_each_other(fleet, kind, seen_by_a, seen_by_b):
    """Let a at x = 0 and b at x = 2 detect objects of a class at these x, and return x of a's rows."""
    for _ in range(8):
        await stand(fleet, 0.1, a={"x_m": 0}, b={"x_m": 2})
        for name, seen in ("a", seen_by_a), ("b", seen_by_b):
            scan = [{"kind": kind, "x": x, "y": 0} for x in seen]
            await fleet.device(name).publish("local/flockmq/scan/lidar", scan)
    await asyncio.sleep(0.05)
    return [x for (x,) in rows(fleet, "a", kind, "x").values()]


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("kind", "seen_by_a", "seen_by_b", "expected"),
    [
        ("obstacle", [1.85], [0.15], [1.85]),
        ("obstacle", [1.85], [0.1, -0.35], [-0.35, 1.85]),
        ("obstacle", [1.85], [0.5], [0.5, 1.85]),
        ("obstacle", [0.3, 1.85], [0.3], [0.3, 1.85]),
        ("obstacle", [], [0.15], [0.15]),
        ("person", [1.85], [0.15], [0.15, 1.85]),
        ("can", [1.85], [0.15], [0.15, 1.85]),
    ],
    ids=["itself", "a second", "too far", "seen by both", "no such sensor", "person", "target"],
)
async def test_robot_is_not_its_own_obstacle_if_a_neighbour_has_another_class_for_it(
    kind, seen_by_a, seen_by_b, expected
):
    async with swarm(*"ab", floor=LIDAR) as fleet:
        assert await face_each_other(fleet, kind, seen_by_a, seen_by_b) == expected


@pytest.mark.slow
@pytest.mark.parametrize(("view_deg", "has_commands"), [(90, False), (360, True)])
async def test_detection_at_a_robot_stays_outside_its_view_and_for_commands(view_deg, has_commands):
    floor = ROBOT | {"observers": {"lidar": {"range_m": 4, "view_deg": view_deg}}}
    async with swarm(*"ab", floor=floor) as fleet:
        if has_commands:
            fleet.device("a").world.floor_state.required.add(500_000_000, (), -math.inf)
        assert await face_each_other(fleet, "obstacle", [1.85], [-0.2]) == [-0.2, 1.85]
