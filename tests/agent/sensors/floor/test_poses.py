"""The poses of robots, the places of fixed sensors, and `[floor]` of device.toml."""

import math

import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.sensors.floor.poses import PlacementError, PoseHistory
from tests.agent.sensors.floor.simulation import box
from tests.agent.world.world_inputs import S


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
    with pytest.raises(PlacementError, match="has not come yet"):
        history().at(0)


@pytest.mark.parametrize(
    ("reading", "cause"),
    [
        ({"x_m": 1, "y_m": 2, "heading_rad": 90}, "radians, not degrees"),
        (pose(3_000, 4_000, 0), "5 km from the origin; give metres"),
        ({"x_mm": 1, "y_mm": 2, "yaw": 0}, "has x_mm, y_mm, yaw; give x_m, y_m"),
        (pose("1", 2, 0), "x_m of the pose is '1'"),
        (pose(1, 2, math.inf), "the heading nan"),
    ],
)
def test_bad_pose_is_named_until_a_good_one_comes(reading, cause):
    with pytest.raises(PlacementError, match=cause):
        history(reading).at(0)
    assert history(reading, pose(1, 2, 0)).problem == ""


@pytest.mark.parametrize(
    ("floor", "cause"),
    [
        ({"frame": "self"}, "relative to an observer"),
        ({"pose": [1, 2, 90]}, "radians, not degrees"),
        ({"pose": [math.nan, 2, 0]}, "floor.pose is nan"),
        ({"pose": "sensor/other/pose"}, "name one of its readings"),
        ({"zones": {"Press 1": box(0, 0, 1, 1)}}, "the name .Press 1. must be"),
        ({"zones": {"press": box(0, 0, 3_000, 1)}}, "zones.press .* 3 km from the origin"),
        ({"zones": {"press": [[0, 0], [1, 1], [1, 0], [0, 1]]}}, "crosses itself"),
        ({"zones": {"press": [[0, 0], [1, 1], [2, 2]]}}, "on one straight line"),
        ({"observers": {"lidar": {"mount": [0, 0, 180]}}}, "mount in .* not degrees"),
        ({"observers": {"lidar": {"covers": box(0, 0, 1, 1), "range_m": 3}}}, "remove one"),
        ({"observers": {"lidar": {"blind": [[[0, 0]]]}}}, "blind in .* too few points"),
        ({"observers": {"Front Lidar": {}}}, "the name must be that of a sensor"),
    ],
)
def test_bad_floor_in_device_toml_is_named(floor, cause):
    with pytest.raises(ConfigError, match=cause):
        load({"device": "robot", "floor": floor})
