"""The program that publishes a robot's pose."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import orjson

from flockmq_agent.world.floor.observing import POSE_REPORT
from sim.driving.facts import Detection, Scan
from sim.loop.clock import call_at, now_s
from sim.loop.settings import SITE

if TYPE_CHECKING:
    from sim.driving.geometry import Pose
    from sim.loop.robot import Robot
    from sim.loop.site import Site

__all__ = ["Odometry"]


class Odometry:
    """The localisation of one robot."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot, self.period_s = site, robot, robot.plan.pose_period_s
        self._right_s = math.inf
        """Since when the device has got each pose, and the true one."""
        call_at(0.003, site.timed, self._publish)

    def stated(self, pose: Pose, at_s: float) -> Pose | None:
        """Return what the localisation makes of a true pose; None while it is silent or lost.

        A wrong pose is the origin, as after a restart, or lies 3 to 15 m off, as in an aisle that looks the same.
        One that is off the map lies in the nearest shelf, or outside of the walls.
        """
        fault, name = self._site.plan.fault, self._robot.name
        if fault("pose", name, at_s) or fault("lost-pose", name, at_s):
            return None
        if fault("off-map", name, at_s):
            middles = [
                ((each.west + each.east) / 2, (each.south + each.north) / 2)
                for each in self._site.plan.hall.shelves
            ]
            x, y = min([*middles, (pose[0], -0.5)], key=lambda each: math.dist(each, pose[:2]))
            return x, y, pose[2]
        if (wrong := fault("wrong-pose", name, at_s)) is None:
            return pose
        if wrong.severity < 0.4:
            return 0.0, 0.0, 0.0
        off_m, towards = 20 * wrong.severity - 5, 1_000 * wrong.severity
        return pose[0] + off_m * math.cos(towards), pose[1] + off_m * math.sin(towards), pose[2]

    def has_worked(self, since_s: float) -> bool:
        """Return whether the device has known the true pose ever since a time."""
        fault, name = self._site.plan.fault, self._robot.name
        return self._right_s <= since_s and not any(
            fault(kind, name, at_s)
            for kind in ("pose", "lost-pose", "wrong-pose", "off-map")
            for at_s in (since_s, now_s())
        )

    def _publish(self) -> None:
        site, robot, at_s = self._site, self._robot, now_s()
        call_at(at_s + self.period_s, site.timed, self._publish)
        device, pose = site.devices.get(robot.name), robot.vehicle.pose_at(at_s)
        stated = self.stated(pose, at_s)
        self._right_s = min(self._right_s, at_s) if device and stated == pose else math.inf
        topic = f"flock/v1/{SITE}/sensor/{robot.name}/pose"
        if device and site.plan.fault("lost-pose", robot.name, at_s):
            device.node.publish_nowait(topic, b'{"valid": false}')
        elif device and stated:
            reading = {"x_m": stated[0], "y_m": stated[1], "heading_rad": stated[2]}
            reading["battery"] = 80  # real robots add fields of their own
            device.node.publish_nowait(topic, orjson.dumps(reading))
            if stated == pose:
                robot.tell(at_s, None)
            body = Detection(robot.name if stated == pose else "", "robot", stated[:2])
            site.follow_report(device, POSE_REPORT, Scan(f"{robot.name}'s pose", at_s, [body]))
