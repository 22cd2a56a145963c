"""A simulated robot that wants to drive along the map's y axis at 1 m/s, and prints its state as lines of JSON.

Its drive holds the last velocity for ever. Its map is turned against its odometry and stamped a second ahead, as AMCL
does. Its camera has an optical frame, and sees somebody at (-6, 0), 100 ms late. SIGUSR1 ends the localisation.
With the argument `True` it uses `TwistStamped` and `Detection3DArray`, otherwise `Twist` and `PoseArray`.
"""

import json
import math
import signal
import sys
import time
from collections import deque
from typing import Any

import rclpy
from geometry_msgs.msg import (
    Point,
    Pose,
    PoseArray,
    Quaternion,
    TransformStamped,
    Twist,
    TwistStamped,
)
from rclpy.duration import Duration
from rclpy.qos import DurabilityPolicy, QoSProfile, qos_profile_sensor_data
from sensor_msgs.msg import PointCloud2
from std_msgs.msg import Header
from tf2_msgs.msg import TFMessage
from vision_msgs.msg import BoundingBox3D, Detection3D, Detection3DArray
from visualization_msgs.msg import MarkerArray

STEP_S = 1 / 30
WISH_S = 0.047
"""About 20 Hz, in step with no other timer."""
SERIAL_RAD_S = 1e-9
"""Each wish carries its number as a tiny turn, so that it is recognised behind the node."""
TURNED = Quaternion(z=math.sqrt(0.5), w=math.sqrt(0.5))
OPTICAL = Quaternion(x=-0.5, y=0.5, z=-0.5, w=0.5)


class _Robot:
    def __init__(self, node: Any, *, stamped: bool) -> None:
        self.stamped, self.now = stamped, node.get_clock().now
        self.state = {"y": 0.0, "speed": 0.0, "points": 0, "markers": [], "added_ms": []}
        self.is_localised, self.serial, self.sent_ns = True, 0, {}
        self.past = deque([(self.now(), 0.0)], 4)
        twist = TwistStamped if stamped else Twist
        sightings = (Detection3DArray, "detections") if stamped else (PoseArray, "poses")
        self.camera = node.create_publisher(*sightings, qos_profile_sensor_data)
        self.tf = node.create_publisher(TFMessage, "/tf", 100)
        self.wishes = node.create_publisher(twist, "cmd_vel_in", 1)
        latched = QoSProfile(depth=1, durability=DurabilityPolicy.TRANSIENT_LOCAL)
        static = node.create_publisher(TFMessage, "/tf_static", latched)
        static.publish(_link("base_link", "camera", self.now(), 0.2, OPTICAL))
        node.create_subscription(twist, "cmd_vel", self.on_velocity, 1)
        node.create_subscription(PointCloud2, "flockmq/points", self.on_cloud, 1)
        node.create_subscription(MarkerArray, "flockmq/markers", self.on_markers, 1)
        node.create_timer(STEP_S, self.step)
        node.create_timer(WISH_S, self.wish)
        node.create_timer(0.1, self.detect)
        signal.signal(signal.SIGUSR1, lambda *_: setattr(self, "is_localised", False))

    def on_velocity(self, message: Any, info: dict[str, int]) -> None:
        twist = message.twist if self.stamped else message
        self.state["speed"] = speed = twist.linear.x
        if speed and (
            sent_ns := self.sent_ns.pop(round(twist.angular.z / speed / SERIAL_RAD_S), 0)
        ):
            self.state["added_ms"].append((info["source_timestamp"] - sent_ns) / 1e6)

    def on_cloud(self, message: Any) -> None:
        self.state["points"] = message.width

    def on_markers(self, message: Any) -> None:
        self.state["markers"] = [
            (each.pose.position.x, each.pose.position.y) for each in message.markers[1:]
        ]

    def wish(self) -> None:
        self.serial += 1
        twist = Twist()
        twist.linear.x, twist.angular.z = 1.0, self.serial * SERIAL_RAD_S
        message = TwistStamped(twist=twist) if self.stamped else twist
        self.sent_ns[self.serial] = time.time_ns()
        self.wishes.publish(message)

    def step(self) -> None:
        now = self.now()
        self.state["y"] += self.state["speed"] * (now - self.past[-1][0]).nanoseconds / 1e9
        self.past.append((now, self.state["y"]))
        self.tf.publish(_link("odom", "base_link", now, self.state["y"], Quaternion()))
        print(json.dumps(self.state), flush=True)
        self.state["added_ms"] = []

    def detect(self) -> None:
        if self.is_localised:
            self.tf.publish(_link("map", "odom", self.now() + Duration(seconds=1), 0.0, TURNED))
        then, y = self.past[0]
        header = Header(stamp=then.to_msg(), frame_id="camera")
        pose = Pose(position=Point(x=-6.0, z=-y - 0.2))
        if self.stamped:
            found = Detection3D(bbox=BoundingBox3D(center=pose))
            self.camera.publish(Detection3DArray(header=header, detections=[found]))
        else:
            self.camera.publish(PoseArray(header=header, poses=[pose]))


def _link(parent: str, child: str, at: Any, x: float, rotation: Quaternion) -> TFMessage:
    link = TransformStamped(header=Header(stamp=at.to_msg(), frame_id=parent), child_frame_id=child)
    link.transform.translation.x, link.transform.rotation = x, rotation
    return TFMessage(transforms=[link])


if __name__ == "__main__":
    rclpy.init()
    simulator = rclpy.create_node("robot")
    _Robot(simulator, stamped=sys.argv[1] == "True")
    rclpy.spin(simulator)
