"""The poses of robots, the places of fixed sensors, and `[floor]` of device.toml."""

import json
import math
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.floor import BodyConfig, FloorConfig
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.sensors.floor.poses import PoseHistory
from tests.agent.world.world_inputs import S
from tests.features.floor_tracker.simulation import box


def history(*readings):
    """Return the poses of a robot that has given these readings, one a second."""
    poses = PoseHistory(FloorConfig(pose="pose"))
    for second, reading in enumerate(readings):
        poses.add(reading, second * S)
    return poses


def pose(x, y, degrees):
    return {"x_m": x, "y_m": y, "heading_deg": degrees}


def test_pose_of_a_scan_is_interpolated_the_short_way_round():
    x, y, heading = history(pose(0, 0, 170), pose(1, 2, -150)).at(S // 2)
    assert (x, y, math.degrees(heading)) == pytest.approx((0.5, 1, -170))


def test_pose_lasts_for_a_second_and_a_half():
    poses = history(pose(1, 2, 0))
    assert poses.at(3 * S // 2) == (1, 2, 0)
    with pytest.raises(PlacementError, match='too old; publish the reading "pose"'):
        poses.at(3 * S // 2 + 1)
    with pytest.raises(PlacementError, match="has not arrived yet"):
        history().at(0)


def test_scan_of_a_slow_detector_is_not_blamed_on_the_pose():
    poses = history(*[pose(1, 2, 0)] * 10)
    assert poses.at(4 * S) == (1, 2, 0)
    with pytest.raises(PlacementError, match="older than the 5 s for which poses are kept"):
        poses.at(0)


@pytest.mark.parametrize(
    ("reading", "cause"),
    [
        ({"x_m": 1, "y_m": 2, "heading_rad": 90}, "radians, not degrees"),
        (pose(3_000, 4_000, 0), "5 km from the origin; give metres"),
        ({"x_mm": 1, "y_mm": 2, "yaw": 0}, "has x_mm, y_mm, yaw; give x_m, y_m"),
        (pose("1", 2, 0), "x_m of the pose is '1'"),
        (pose(1, 2, math.inf), "heading_deg of the pose is Infinity"),
    ],
)
def test_bad_pose_is_named_until_a_good_one_comes(reading, cause):
    with pytest.raises(PlacementError, match=cause):
        history(reading).at(0)
    assert history(reading, pose(1, 2, 0)).problem == ""


@pytest.mark.parametrize(
    ("more", "problem"),
    [
        ({"z_m": math.nan, "covariance": [math.inf], "age_ms": math.nan}, ""),
        ({"heading_deg": math.nan, "heading_rad": 0}, ""),
        ({"heading_deg": math.nan}, "heading_deg of the pose is NaN"),
        ({"y_m": -math.inf}, "y_m of the pose is -Infinity"),
        ({"age_ms": math.inf}, "age_ms is inf"),
    ],
)
def test_non_finite_number_refuses_a_pose_only_if_it_is_needed(more, problem):
    poses = history()
    poses.add_payload(json.dumps(pose(1, 2, 0) | more).encode(), 0)
    assert poses.problem.partition(";")[0] == problem
    assert problem or poses.at(0) == (1, 2, 0)


@pytest.mark.parametrize(
    ("floor", "cause"),
    [
        ({"frame": "self"}, "relative to an observer"),
        ({"pose": [1, 2, 90]}, "radians, not degrees"),
        ({"pose": [1, 2, 10]}, "radians, not degrees"),
        ({"pose": [1, 2, 0], "body": {"kind": "robot"}}, "body in .* needs a pose that moves"),
        ({"walls": []}, "walls in .* too few points"),
        ({"solid": [box(0, 0, 1, 1), box(0, 0, 3_000, 1)]}, "polygon 2 of solid .* 3 km"),
        ({"observers": {"eye": {"rename": {"Man": "person", "man": "cart"}}}}, '"man" twice'),
        ({"observers": {"eye": {"rename": {"man": " "}}}}, "an empty class"),
        ({"pose": [math.nan, 2, 0]}, "floor.pose is nan"),
        ({"pose": "sensor/other/pose"}, "specify one of this device's readings"),
        ({"zones": {"Press 1": box(0, 0, 1, 1)}}, "the name .Press 1. must be"),
        ({"zones": {"press": box(0, 0, 3_000, 1)}}, "zones.press .* 3 km from the origin"),
        ({"zones": {"press": [[0, 0], [1, 1], [1, 0], [0, 1]]}}, "crosses itself"),
        ({"zones": {"press": [[0, 0], [1, 1], [2, 2]]}}, "on one straight line"),
        ({"observers": {"lidar": {"mount": [0, 0, 180]}}}, "mount in .* not degrees"),
        ({"observers": {"lidar": {"blind": [[[0, 0]]]}}}, "blind in .* too few points"),
        ({"observers": {"Front Lidar": {}}}, "the name must be that of a sensor"),
    ],
)
def test_bad_floor_in_device_toml_is_named(floor, cause):
    with pytest.raises(ConfigError, match=cause):
        load({"device": "robot", "floor": floor})


def test_polygons_in_device_toml_may_repeat_their_first_point():
    def floor(points):
        observers = {"eye": {"covers": points, "blind": [points]}}
        table = {"zones": {"a": points}, "walls": points, "solid": [points], "observers": observers}
        return load({"device": "robot", "floor": table}).floor

    assert floor([*box(0, 0, 1, 1), (0, 0)]) == floor(box(0, 0, 1, 1))


@pytest.mark.parametrize(
    ("more", "cause"),
    [
        ({"frame": "level-2"}, "in the frame 'level-2'"),
        ({"header": {"frame_id": "odom"}}, "in the frame 'odom'"),
        ({"mapId": 2}, "in the frame '2'"),
        ({"frame_id": 2}, "in the frame '2'"),
        ({"positionInitialized": False}, "localise the vehicle"),
        ({"localized": "False"}, "localise the vehicle"),
        ({"valid": False}, "localise the vehicle"),
        ({"age_ms": -40}, "age_ms is -40"),
    ],
)
def test_refused_pose_ends_the_current_one(more, cause):
    poses = history(pose(1, 2, 0))
    poses.add_payload(json.dumps(pose(1, 2, 0) | more).encode(), S)
    assert poses.own.expires_ns < S
    with pytest.raises(PlacementError, match=cause):
        poses.at(S)


@pytest.mark.parametrize(
    "age", [{"age_ms": 250}, {"age_seconds": 0.25}, {"latency_ms": 250}, {"delay_ms": 250}]
)
def test_pose_may_name_its_frame_its_age_and_other_things(age):
    more = {
        "frame_id": "/map",
        "child_frame_id": "base_link",
        "z_m": 4,
        "heading_rad": math.pi / 2,
        "valid": True,
        "time": 7.5,
        **age,
    }
    own = history(pose(1, 2, 90), pose(1, 2, 90) | more).own
    assert (own.problem, own.at_ns) == ("", 0.75 * S)


@pytest.mark.parametrize("more", [{"map": "warehouse.yaml"}, {"latency": 0.02}, {"heading_rad": 1}])
@pytest.mark.parametrize("choice", [None, "read", "ignore"])
def test_pose_with_an_ambiguous_key_is_refused_unless_that_is_ignored(more, choice):
    choices = dict.fromkeys(more, choice) if choice else {}
    poses = PoseHistory(FloorConfig(pose="pose", ambiguous_keys=choices))
    poses.add(pose(1, 2, 90) | more, 0)
    assert (f'{next(iter(more))} = "ignore"' in poses.problem) == (choice != "ignore")


def test_pose_that_repeats_an_ambiguous_stamp_renews_nothing_and_ends_nothing():
    own = history(*2 * [pose(1, 2, 0) | {"header": {"stamp": 7.25}}]).own
    assert (own.problem, own.at_ns) == ("", 0)


def test_pose_that_is_older_than_the_current_one_does_not_replace_it():
    assert history(pose(1, 2, 0), pose(0, 0, 0) | {"age_ms": 1_200}).own.pose == (1, 2, 0)


@pytest.mark.parametrize(
    ("value", "fresh_ms"),
    [
        (1_700_000_000, 1_200), (7.0, 1_200), ("27.12.2026 12:00:07", 1_200), ({"sec": 7, "nanosec": 0}, 1_200),
        (1_700_000_000_123, 0), (7.25, 0), ("2026-12-27T12:00:07.25Z", 0), ({"sec": 7, "nanosec": 5}, 0),
    ],
)  # fmt: skip
def test_repeated_pose_is_fresh_only_within_the_resolution_of_its_stamp(value, fresh_ms):
    poses, stamp = history(), {"timestamp": value}
    for step in range(30):
        poses.add_payload(json.dumps(pose(1, 2, 0) | stamp).encode(), step * S // 10)
    assert poses.own.at_ns == fresh_ms * 10**6
    with pytest.raises(PlacementError, match="with the same timestamp"):
        poses.at(3 * S)
    assert history(pose(1, 2, 0) | stamp, pose(2, 2, 0) | stamp).own.at_ns == S


@pytest.mark.parametrize("stamps", [(None, None), (1, 2), ({"sec": 0}, {"sec": 0})])
def test_pose_of_a_standing_robot_is_fresh(stamps):
    assert history(*(pose(1, 2, 0) | {"stamp": each} for each in stamps)).own.at_ns == S


@pytest.mark.parametrize(("age_max_ms", "lasts_s"), [(500, 1.5), (3_000, 3)])
def test_patient_command_keeps_a_pose_for_longer(age_max_ms, lasts_s):
    poses = PoseHistory(
        FloorConfig(pose="pose"), [SimpleNamespace(age_max_ms=age_max_ms, safe=None)]
    )
    for at_ns in (0, S):
        poses.add(pose(1, 2, 0), at_ns)
        assert poses.own.expires_ns == at_ns + lasts_s * S


@pytest.mark.parametrize(("per_second", "is_refused"), [(2, False), (20, True)])
@pytest.mark.parametrize("first", [6.5, 14, -87.3])
def test_heading_may_count_turns_but_not_degrees(first, per_second, is_refused):
    poses = history()
    for step in range(1_000):
        poses.add(
            {"x_m": 0, "y_m": 0, "heading_rad": first + per_second * step / 100}, step * S // 100
        )
    assert ("not degrees" in poses.problem) == is_refused


@pytest.mark.parametrize(("course", "is_refused"), [(87.3, False), (math.radians(87.3), True)])
@pytest.mark.parametrize("step_m", [0.3, -0.3])
def test_course_tells_the_unit_of_a_steady_heading(step_m, course, is_refused):
    dx, dy = step_m * math.cos(course), step_m * math.sin(course)
    poses = history(*({"x_m": n * dx, "y_m": n * dy, "heading_rad": 87.3} for n in range(4)))
    assert ("not degrees" in poses.problem) == is_refused


@pytest.mark.parametrize(("before", "is_refused"), [([14], False), ([14, 40.5], True)])
def test_robot_may_have_turned_during_a_pause_unless_it_was_refused(before, is_refused):
    poses = history(*({"x_m": 0, "y_m": 0, "heading_rad": each} for each in before))
    assert bool(poses.problem) == is_refused
    poses.add({"x_m": 0, "y_m": 0, "heading_rad": 40.5}, 60 * S)
    assert bool(poses.problem) == is_refused


@pytest.mark.parametrize(
    ("safe", "is_refused_between"), [("low", False), ("low", True), (None, False)]
)
def test_jump_is_suspect_for_a_safe_command_and_the_body_stays_at_both_places(
    safe, is_refused_between
):
    poses = PoseHistory(FloorConfig(pose="pose"), [SimpleNamespace(age_max_ms=500, safe=safe)])
    poses.add({"valid": False}, 0)
    poses.add(pose(20, 10, 0), S // 10)
    assert not poses.own.is_suspect(S // 10)
    if is_refused_between:
        poses.add({"valid": False}, S // 8)
    poses.add(pose(0, 0, 0), S // 5)
    assert poses.own.is_suspect(S) == bool(safe)
    (body,) = PoseReporter("r1", BodyConfig("robot")).report(poses.own, S // 5).tracks
    assert (body.position, body.expected_at) == ((0, 0), safe and (20, 10))


@pytest.mark.parametrize(("period_ms", "most_ms"), [(20, 220), (100, 200), (170, 170), (250, 250)])
def test_more_frequent_poses_never_make_a_standing_body_older(period_ms, most_ms):
    poses, reporter, reported_ms = history(), PoseReporter("r1", BodyConfig("robot")), []
    for at_ms in range(0, 2_000, period_ms):
        poses.add(pose(1, 2, 0), at_ms * 10**6)
        if reporter.report(poses.own, at_ms * 10**6):
            reported_ms.append(at_ms)
    assert reported_ms == list(range(0, 2_000, most_ms))


def test_compass_beside_metres_needs_a_map_with_a_north():
    reading = {"x_m": 1, "y_m": 2, "compass_deg": 30}
    assert "heading_deg = 90 - compass_deg" in history(reading).problem
    poses = PoseHistory(FloorConfig(pose="pose", origin=(53.5, 10)))
    poses.add(reading, 0)
    assert poses.at(0) == pytest.approx((1, 2, math.radians(60)))


TURNED = {"x": 0, "y": 0, "z": math.sin(0.5), "w": math.cos(0.5)}
"""The quaternion of a heading of one radian."""
ROS_POSE = {"position": {"x": 1, "y": 2, "z": 0}, "orientation": TURNED}


@pytest.mark.parametrize(
    "reading",
    [
        ROS_POSE,
        {"header": {"frame_id": "map"}, "pose": ROS_POSE},
        {"child_frame_id": "base_link", "pose": {"pose": ROS_POSE, "covariance": [0] * 36}},
        {"transform": {"translation": {"x": 1, "y": 2}, "rotation": TURNED}},
        {"x_m": 1, "y_m": 2, "quaternion": {axis: -part for axis, part in TURNED.items()}},
        {"x_m": 1, "y_m": 2, "qz": 0.48, "qw": 0.88},
        {"x_m": 1, "y_m": 2, "q": {"x": -0.095, "y": 0.174, "z": 0.47, "w": 0.86}},  # on a slope
        {"x_m": 1, "y_m": 2, "heading_rad": 1, "orientation": [0, 0, 0, 1]},
    ],
)
def test_quaternion_gives_the_heading(reading):
    poses = history()
    poses.add_payload(json.dumps(reading).encode(), 0)
    assert poses.at(0) == pytest.approx((1, 2, 1), abs=0.01)


@pytest.mark.parametrize(
    ("more", "cause"),
    [
        ({"orientation": [0, 0, 0, 1]}, "w may be first or last"),
        ({"orientation": dict.fromkeys("xyzw", 0)}, "not a quaternion of length 1"),
        ({"orientation": {"x": 0, "y": 0, "z": 1}}, "not a quaternion of length 1"),
        ({"orientation": TURNED | {"w": math.nan}}, "not a quaternion of length 1"),
        ({"orientation": {"x": -0.5, "y": 0.5, "z": -0.5, "w": 0.5}}, "on its side"),
        ({"rotation": TURNED}, "both orientation and rotation"),
        ({"position": None, "lat": 53.5, "lon": 10}, "from north or from east"),
        ({"header": {"frame_id": "odom"}}, "in the frame 'odom'"),
    ],
)
def test_ambiguous_quaternion_is_refused(more, cause):
    assert cause in history(ROS_POSE | more).problem
