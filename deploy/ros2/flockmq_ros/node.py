"""The node: connects ROS's topics to the reporter, the limiter and the device.

Stamps are compared with ROS's clock. The watchdog uses the steady clock, which no simulator or time server can stop.
"""

from __future__ import annotations

import dataclasses
import signal
import sys
import threading
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import rclpy
from geometry_msgs.msg import PoseArray, Twist, TwistStamped
from rcl_interfaces.msg import ParameterDescriptor
from rclpy.clock import Clock, ClockType
from rclpy.exceptions import ParameterException
from rclpy.executors import SingleThreadedExecutor
from rclpy.qos import DurabilityPolicy, QoSProfile, qos_profile_sensor_data
from rclpy.signals import SignalHandlerOptions
from sensor_msgs.msg import PointCloud2
from std_msgs.msg import Header
from tf2_msgs.msg import TFMessage
from vision_msgs.msg import Detection3DArray
from visualization_msgs.msg import MarkerArray

from flockmq_ros.device_link import DeviceLink
from flockmq_ros.drawing import cloud_of, markers_of
from flockmq_ros.limiter import STILL, Limiter, Velocity
from flockmq_ros.reports import Reporter, xyz
from flockmq_ros.settings import Settings
from flockmq_ros.transforms import PlacementError, is_named_after

if TYPE_CHECKING:
    from collections.abc import Callable

WATCH_S: Final = 0.05
"""Interval of the watchdog and of poses: that of Nav2's controller."""
OBJECTS_S: Final = 0.1
"""Interval of the objects, at which the device sends them."""
WARN_S: Final = 5.0
"""Least time between two warnings about one thing."""
TF_DEPTH: Final = 100
"""The queue of tf2's own listener."""
SHARED_TF: Final = "~/shared_tf"
"""The launch file remaps this to the global `/tf`, and the name `/tf` to the robot's own topic."""


class Robot:
    """The subscriptions, publishers and timers of one node."""

    def __init__(self, node: Any) -> None:
        self._node = node
        defaults = dataclasses.asdict(Settings()).items()
        self._settings = settings = Settings(
            *(
                node.declare_parameter(*default, ParameterDescriptor(dynamic_typing=True)).value
                for default in defaults
            )
        )
        if node.resolve_topic_name("cmd_vel_in") == node.resolve_topic_name("cmd_vel"):
            raise ValueError("cmd_vel_in and cmd_vel must differ, or nothing would be limited")
        self._reporter = reporter = Reporter(settings)
        self._limiter = Limiter(settings.robot_radius_m, settings.acceleration_mps2)
        self._link = DeviceLink(settings)
        self._logged_from_s = 0.0
        self._warned: dict[str, tuple[float, str]] = {}
        """By subject: until when it is not logged again, and its last cause."""

        twist = TwistStamped if settings.stamped else Twist
        self._last = twist()
        self._drive = node.create_publisher(twist, "cmd_vel", 1)
        self._wishes = node.create_subscription(twist, "cmd_vel_in", self._on_wish, 1)
        self._drawings = (
            (node.create_publisher(PointCloud2, "~/points", 1), cloud_of),
            (node.create_publisher(MarkerArray, "~/markers", 1), markers_of),
        )
        self._subscribe_to_tf("/tf", is_shared=False)
        is_remapped = node.resolve_topic_name("/tf") != "/tf"
        if is_remapped and is_named_after(settings.base_frame, node.get_namespace()):
            self._subscribe_to_tf(SHARED_TF, is_shared=True)
        for kind, topic, convert in (
            (PoseArray, "poses", reporter.scan_of_poses),
            (Detection3DArray, "detections", reporter.scan_of_detections),
        ):
            on_message = partial(self._send_scan, topic, convert)
            node.create_subscription(kind, topic, on_message, qos_profile_sensor_data)
        steady = Clock(clock_type=ClockType.STEADY_TIME)
        node.create_timer(WATCH_S, self._watch, clock=steady)
        node.create_timer(OBJECTS_S, self._publish_objects, clock=steady)
        node.create_timer(WARN_S, self._check_wiring, clock=steady)

    def stop(self) -> None:
        """Stop the drive, and leave the device."""
        self._interrupt(STILL)
        self._link.close()

    def _subscribe_to_tf(self, topic: str, *, is_shared: bool) -> None:
        add = partial(self._reporter.add_transforms, is_shared=is_shared)

        def take_all(message: Any) -> None:
            """Take all that wait. rclpy gives one in each round, with which a busy computer falls seconds behind."""
            add(message)
            with moving.handle:
                for _ in range(TF_DEPTH):
                    if not (taken := moving.handle.take_message(TFMessage, moving.raw)):
                        break
                    add(taken[0])

        moving = self._node.create_subscription(TFMessage, topic, take_all, TF_DEPTH)
        latched = QoSProfile(depth=TF_DEPTH, durability=DurabilityPolicy.TRANSIENT_LOCAL)
        add_static = partial(add, is_static=True)
        self._node.create_subscription(TFMessage, f"{topic}_static", add_static, latched)

    def _on_wish(self, message: Any) -> None:
        self._last, now_s = message, time.monotonic()
        twist = message.twist if self._settings.stamped else message
        wish = xyz(twist.linear) + xyz(twist.angular)
        self._publish(self._limiter.limit(wish, self._link.limit.at(now_s), now_s))

    def _publish(self, velocity: Velocity) -> None:
        twist = self._last.twist if self._settings.stamped else self._last
        twist.linear.x, twist.linear.y, twist.linear.z = velocity[:3]
        twist.angular.x, twist.angular.y, twist.angular.z = velocity[3:]
        self._drive.publish(self._last)

    def _interrupt(self, velocity: Velocity) -> None:
        """Publish a velocity of the node's own. Only a stop gets a new stamp, so no old wish is renewed."""
        if self._settings.stamped and velocity == STILL:
            self._last.header.stamp = self._node.get_clock().now().to_msg()
        self._publish(velocity)

    def _watch(self) -> None:
        now_s = time.monotonic()
        if velocity := self._limiter.tighten(self._link.limit.at(now_s), now_s):
            self._interrupt(velocity)
        if problem := self._link.problem:
            self._warn("the robot is stopped", problem)
        elif (from_s := self._link.limit.from_s) != self._logged_from_s:
            self._logged_from_s = from_s
            self._node.get_logger().info("the device was silent; the robot waits for a second")
        try:
            if pose := self._reporter.pose(self._ros_time_s()):
                self._link.send_pose(pose)
        except PlacementError as error:
            # The device logs each new reason, and the times in this one change with every call.
            reason = self._warn("the robot has no pose", error)
            self._link.send_pose({"valid": False, "reason": reason})

    def _send_scan(self, topic: str, convert: Callable[[Any, float], object], message: Any) -> None:
        try:
            self._link.send_scan(topic, convert(message, self._ros_time_s()))
        except PlacementError as error:
            self._warn(f"empty {topic} are dropped", error)
        if self._reporter.problem:
            self._warn(f"{topic} cannot be placed on the map", self._reporter.problem)

    def _publish_objects(self) -> None:
        objects = self._link.objects
        if objects is None or self._link.problem:
            return  # an empty cloud would mean free ground; silence lets the monitor's source_timeout act
        stamp = self._node.get_clock().now().to_msg()
        header = Header(stamp=stamp, frame_id=self._settings.map_frame)
        for publisher, draw in self._drawings:
            if publisher.get_subscription_count():
                publisher.publish(draw(objects, self._settings.object_radius_m, header))

    def _check_wiring(self) -> None:
        """Warn of the two mistakes about which ROS says nothing."""
        drive, wishes = self._drive.topic_name, self._wishes.topic_name
        if self._node.count_publishers(drive) > 1:
            self._warn(
                "the limit is bypassed", f"others publish on {drive}; remap them to {wishes}"
            )
        for publisher in self._node.get_publishers_info_by_topic(wishes):
            if publisher.topic_type.endswith("Stamped") != self._settings.stamped:
                self._warn(f"{wishes} is ignored", f"it has {publisher.topic_type}; change stamped")

    def _ros_time_s(self) -> float:
        return float(self._node.get_clock().now().nanoseconds / 1e9)

    def _warn(self, what: str, why: object) -> str:
        """Log a warning unless one about that subject is recent, and return the cause that is in the log."""
        if what not in self._warned or time.monotonic() >= self._warned[what][0]:
            self._warned[what] = time.monotonic() + WARN_S, str(why)
            self._node.get_logger().warning(f"{what}: {why}")
        return self._warned[what][1]


def main() -> None:
    """Run the node until it gets a signal."""
    # rclpy's own handlers would shut it down before the last stop is published.
    rclpy.init(signal_handler_options=SignalHandlerOptions.NO)
    ending = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: ending.set())
    # Parameters are read once, and each service would cost time before every velocity.
    node = rclpy.create_node("flockmq", start_parameter_services=False)
    executor = SingleThreadedExecutor()
    try:
        robot = Robot(node)
    except (ValueError, ParameterException) as error:
        sys.exit(f"flockmq_ros: {error}")
    executor.add_node(node)
    try:
        while not ending.is_set():
            executor.spin_once()
    finally:
        robot.stop()
        rclpy.shutdown()
