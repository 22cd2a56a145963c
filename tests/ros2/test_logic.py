"""The ROS 2 node without ROS. `tools/check_ros2.sh` runs the rest."""

import asyncio
import dataclasses
import json
import math
from types import SimpleNamespace as Message
from xml.etree import ElementTree as ET

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.sensors.floor.part import FloorPart
from flockmq_ros.device_link import DeviceLink
from flockmq_ros.limiter import STILL, Limit, Limiter
from flockmq_ros.reports import Reporter
from flockmq_ros.settings import Settings
from flockmq_ros.transforms import PlacementError, is_named_after
from tests.features.hall.commands.robots import controller
from tests.support.paths import ROOT
from tests.support.waiting import until

LEASE = "0000500 000000006439671 0.2"
DEVICE = (ROOT / "deploy/recipes/ros2.toml").read_text()


def header(frame, at_s):
    return Message(frame_id=frame, stamp=Message(sec=int(at_s), nanosec=round(at_s % 1 * 1e9)))


def pose(x=0.0, y=0.0, z=0.0):
    return Message(position=Message(x=x, y=y, z=z))


def tf(parent, child, at_s, x=0.0, yaw=0.0, rotation=None):
    rotation = rotation or Message(x=0, y=0, z=math.sin(yaw / 2), w=math.cos(yaw / 2))
    transform = Message(translation=pose(x).position, rotation=rotation)
    return Message(
        transforms=[Message(header=header(parent, at_s), child_frame_id=child, transform=transform)]
    )


@pytest.fixture
def reporter():
    """A robot that drives up the map's y axis from 10 s to 11 s, with a camera 0.5 m ahead."""
    reporter = Reporter(Settings())
    optical = Message(x=-0.5, y=0.5, z=-0.5, w=0.5)
    reporter.add_transforms(tf("base_link", "camera", 0, 0.5, rotation=optical), is_static=True)
    for step in (0, 1):
        reporter.add_transforms(tf("/map", "odom", 10 + 2 * step, yaw=math.pi / 2))
        reporter.add_transforms(tf("odom", "base_link", 10 + step, step))
    return reporter


def test_pose_is_as_old_as_its_oldest_transform_and_is_sent_once(reporter):
    wanted = {"x_m": 0, "y_m": 1, "heading_rad": math.pi / 2, "age_ms": 40, "timestamp": 11}
    assert reporter.pose(11.04) == pytest.approx(wanted)
    reporter.add_transforms(tf("odom", "base_link", 11.05, math.nan))
    assert reporter.pose(11.1) is None
    reporter.add_transforms(tf("odom", "base_link", 13))
    assert reporter.pose(13)["age_ms"] == 1_000
    with pytest.raises(PlacementError, match=r"map to odom is stamped 2\.0 s ago"):
        reporter.pose(14)


def test_heading_turns_the_short_way_after_the_clock_is_reset(reporter):
    reporter.add_transforms(tf("map", "odom", 1.5))
    reporter.add_transforms(tf("odom", "base_link", 1, yaw=3))
    reporter.add_transforms(tf("odom", "base_link", 2, yaw=-3))
    assert abs(reporter.pose(2)["heading_rad"]) == pytest.approx(math.pi)


def test_detection_in_an_optical_frame_is_placed_at_its_stamp(reporter):
    results = [
        Message(hypothesis=Message(class_id=kind, score=score), pose=Message(pose=pose()))
        for kind, score in (("dog", 0.2), ("cart", 0.7))
    ]
    found = Message(header=header("", 0), results=results, bbox=Message(center=pose(1, 0.3, 2)))
    message = Message(header=header("camera", 10.75), detections=[found])
    scan = reporter.scan_of_detections(message, 11)
    assert scan["objects"] == [pytest.approx({"kind": "cart", "x": 1, "y": 3.25})]
    assert (scan["age_ms"], scan["pose"][1]) == pytest.approx((250, 0.75))


@pytest.mark.parametrize(
    ("centre", "frame", "at_s", "cause"),
    [
        (pose(), "", 11, "no position in metres"),
        (pose(208, 208), "", 11, "no position in metres"),
        (pose(z=math.nan), "", 11, "no position in metres"),
        (pose(z=2), "laser", 11, "only to"),
        (pose(z=2), "", 0, "ago"),
    ],
)
def test_detection_that_cannot_be_placed_is_sent_without_a_position(
    reporter, centre, frame, at_s, cause
):
    box = Message(center=centre, size=pose(380, 410, 0.01).position)
    found = Message(header=header(frame, 0), results=[], bbox=box)
    scan = reporter.scan_of_detections(
        Message(header=header("camera", at_s), detections=[found]), 11
    )
    assert (scan["objects"], cause in reporter.problem) == ([{"kind": "person"}], True)


def test_detection_counts_although_its_transforms_are_late(reporter):
    def found(at_s):
        message = Message(header=header("camera", at_s), poses=[pose(z=2)])
        return reporter.scan_of_poses(message, at_s)["objects"][0]

    assert found(11.3) == pytest.approx({"kind": "person", "x": 2.5, "y": 0, "frame": "self"})
    reporter.add_transforms(tf("odom", "base_link", 12.5, 3))  # the localiser is 0.5 s behind
    assert found(12.5) == pytest.approx({"kind": "person", "x": 0, "y": 5.5})


@pytest.mark.parametrize(
    ("frame", "at_s", "cause"),
    [
        ("laser", 11, "only to"),
        ("camera", 0, "ago"),
        ("camera", 12, "ahead"),
    ],
)
def test_empty_message_that_cannot_be_placed_is_no_scan(reporter, frame, at_s, cause):
    with pytest.raises(PlacementError, match=cause):
        reporter.scan_of_poses(Message(header=header(frame, at_s), poses=[]), 11.3)


def test_limit_ends_with_its_lease_and_returns_only_after_a_steady_second():
    limit, speeds = Limit(), []
    for now_s in (0, 0.5, 1, 2, 2.5, 3):
        limit = limit.renewed(b"0.8", LEASE, now_s)
        speeds.append(limit.at(now_s))
    assert speeds == [0, 0, 0.8, 0, 0, 0.8]
    assert (limit.at(3.69), limit.at(3.71)) == (0.8, 0)
    assert limit.renewed(b"1", "0600000", 3).at(4.5) == 0


def test_message_without_a_lease_only_lowers_the_limit_and_renews_nothing():
    assert Limit(1, 0, 2).renewed(b"0.2", "", 1.9) == Limit(0.2, 0, 2)
    assert Limit(1, 0, 2).renewed(b"9", "", 1.9) == Limit(1, 0, 2)


@pytest.mark.parametrize("payload", [b"", b"nan", b"inf", b"-1", b"{}"])
def test_message_that_is_no_speed_stops_the_robot(payload):
    limit = Limit(1, 0, 9).renewed(payload, LEASE, 1)
    assert limit.flaw and limit.at(1) == 0


@pytest.mark.parametrize(
    ("wish", "limit", "sent"),
    [
        ((-3, 4, 0, 0, 0, 1), 2.5, (-1.5, 2, 0, 0, 0, 0.5)),
        ((1, 0, 0, 0, 0, 1), 2, (1, 0, 0, 0, 0, 1)),
        ((0, 0, 0, 0, 0, 1), 0, STILL),
        ((math.nan, 0, 0, 0, 0, 1), 1, STILL),
        (STILL, 0, STILL),
    ],
)
def test_velocity_keeps_its_path_and_zero_means_stop(wish, limit, sent):
    assert Limiter(0.3).limit(wish, limit, 0) == sent


def test_held_velocity_is_reduced_but_never_raised_or_revived():
    limiter = Limiter(0.3)
    limiter.limit((1, 0, 0, 0, 0, 0), 2, 0)
    assert limiter.tighten(0.5, 0.1)[0] == 0.5
    assert limiter.tighten(2, 0.2) is None
    assert limiter.tighten(0.4, 5) == STILL
    assert limiter.tighten(0, 6) is None


def test_limit_rises_gradually_and_falls_at_once():
    limiter, wish = Limiter(0.3, 2), (1.5, 0, 0, 0, 0, 0)
    limits = 0, 1.5, 1.5, 1.5, 1.5, 0.2, 1.5
    speeds = [limiter.limit(wish, each, step / 4)[0] for step, each in enumerate(limits)]
    assert speeds == pytest.approx([0, 0.5, 1, 1.5, 1.5, 0.2, 0.7])


def test_whole_number_is_taken_for_a_parameter_of_another_type():
    assert Settings(robot_radius_m=1, kind=0) == Settings(robot_radius_m=1.0, kind="0")
    with pytest.raises(ValueError, match=r"robot_radius_m is '0,3'; give a value like 0\.3"):
        Settings(robot_radius_m="0,3")


def test_shared_tree_serves_until_the_namespace_has_its_own_and_never_mixes_with_it():
    reporter = Reporter(Settings())
    reporter.add_transforms(tf("map", "odom", 0, 5), is_static=True, is_shared=True)
    reporter.add_transforms(tf("odom", "base_link", 10, 1), is_shared=True)
    assert reporter.pose(10)["x_m"] == 6
    reporter.add_transforms(tf("odom", "base_link", 11, 2))
    reporter.add_transforms(tf("odom", "base_link", 12, 1), is_shared=True)
    with pytest.raises(PlacementError, match='only to "odom"'):
        reporter.pose(12)
    reporter.add_transforms(tf("map", "odom", 0), is_static=True)
    assert reporter.pose(12)["x_m"] == 2


@pytest.mark.parametrize(
    ("frame", "is_own"),
    [
        ("r1/base_link", True),
        ("/r1_base_link", True),
        ("base_link", False),
        ("r10/base_link", False),
    ],
)
def test_shared_tree_is_read_only_for_a_frame_that_names_the_robot(frame, is_own):
    assert is_named_after(frame, "/r1") == is_own
    assert not is_named_after(frame, "/")


def test_launch_file_passes_and_describes_every_parameter():
    launch = ET.parse(ROOT / "deploy/ros2/launch/flockmq.launch.xml")
    defaults = {each.get("name"): each.get("default") for each in launch.iter("arg")}
    passed = {each.get("name"): each.get("value") for each in launch.iter("param")}
    for name, default in dataclasses.asdict(Settings()).items():
        assert (defaults[name], passed[name]) == (str(default).lower(), f"$(var {name})")
    assert all(each.get("description") for each in launch.iter("arg"))


@pytest.mark.slow
async def test_link_reports_to_its_device_and_loses_the_limit_with_it(tmp_path):
    def knows_the_surroundings():
        link.send_pose({"x_m": 0, "y_m": 0, "heading_rad": 0})
        link.send_scan("poses", [{"kind": "person", "x": 3, "y": 0}])
        return link.objects

    (tmp_path / "device.toml").write_text(DEVICE)
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(tmp_path / "device.toml")
        link = DeviceLink(Settings(port=robot.port))
        try:
            await until(knows_the_surroundings, "the person")
            await fleet.kill("r1")
            await until(lambda: (link.limit, link.objects) == (Limit(), None), "the link's end")
        finally:
            await asyncio.to_thread(link.close)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_of_the_manual_follows_the_reports_of_the_node(tmp_path):
    (tmp_path / "device.toml").write_text(DEVICE)
    reporter = Reporter(Settings())

    async def report(*poses):
        for _ in range(30):
            now_s = asyncio.get_running_loop().time()
            reporter.add_transforms(tf("map", "base_link", now_s, 5))
            scan = reporter.scan_of_poses(
                Message(header=header("base_link", now_s), poses=poses), now_s
            )
            await robot.publish("flock/v1/home/sensor/r1/pose", json.dumps(reporter.pose(now_s)))
            await robot.publish("local/flockmq/scan/detections", json.dumps(scan))
            await asyncio.sleep(0.1)
        return drive.last

    async with LocalFleet() as fleet:
        robot = await fleet.add_device(tmp_path / "device.toml")
        async with controller(robot, Settings.command) as drive:
            assert await report() == 1.5
            assert await report(pose(math.nan)) == 0.2
            assert await report(pose(1), pose(11)) == 0
        ((_, around, _),) = robot._parts.require(FloorPart).current("local/flockmq/floor/+/around")
        assert [(each["kind"], each["x_m"]) for each in json.loads(around)] == [("person", 6)]
