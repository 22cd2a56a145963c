"""A robot of the closed loop: its drive, its checker, and its twin, which knows the truth and which nobody sees."""

from __future__ import annotations

import heapq
import math
from itertools import count
from typing import TYPE_CHECKING, Any

from sim.driving.checker import DrivingChecker
from sim.driving.speed_limit import SpeedLimit
from sim.loop.motion import BRAKING_MPS2, Vehicle

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.driving.facts import Scan
    from sim.loop.plan import RobotPlan

__all__ = ["Robot"]


class Robot:
    """A robot whose drive obeys the lowest of its commands.

    The checker hears of a message when it has reached the robot's device. For a remote drive, a command that was sent
    afterwards must also have reached the drive: until then no device could have acted on it.
    """

    def __init__(self, plan: RobotPlan, tables: dict[str, Any]) -> None:
        self.plan, self.name = plan, plan.device
        radius_m, self.limit = tables["floor"]["body"]["radius_m"], SpeedLimit.from_tables(tables)
        self.vehicle, self.twin = (
            Vehicle(self.name, radius_m, plan.route.pose, plan.start_m) for _ in range(2)
        )
        self.checker = DrivingChecker(self.limit, radius_m, BRAKING_MPS2)
        self.commands = {each["topic"].format(device=self.name): 0.0 for each in tables["command"]}
        """By topic: the command in force at the drive."""
        self._inbox: list[tuple[float, int, Scan | None]] = []
        """A heap of scans by their arrival. None stands for a true pose."""
        self._serials = count()
        self._relayed = (-math.inf, -math.inf) if plan.is_remote else (math.inf, -math.inf)
        """When the drive's newest command was sent, and when it arrived."""

    def tell(self, arrives_s: float, scan: Scan | None) -> None:
        """Note when a scan will reach the device, or without one, the true pose."""
        heapq.heappush(self._inbox, (arrives_s, next(self._serials), scan))

    def obey(self, at_s: float, topic: str, speed_mps: float, sent_s: float | None) -> None:
        """Take a command."""
        self.commands[topic] = speed_mps
        self.vehicle.command_mps = min(self.commands.values())
        self.checker.hear_command(self.vehicle.command_mps)
        if self.plan.is_remote and sent_s is not None:
            self._relayed = sent_s, at_s

    def lose_device(self, at_s: float) -> None:
        """Stop if the drive has lost its connection, as the manual demands of a controller."""
        for topic in () if self.plan.is_remote else self.commands:
            self.obey(at_s, topic, 0.0, None)

    def pass_on(self, at_s: float, started_s: float) -> Iterator[tuple[float, Scan]]:
        """Give the checker what has arrived since the device's start, and yield those scans."""
        sent_s, relayed_s = self._relayed
        while self._inbox and self._inbox[0][0] < min(at_s, sent_s):
            arrived_s, _, scan = heapq.heappop(self._inbox)
            heard_s = max(arrived_s, relayed_s)
            if arrived_s < started_s:
                continue
            if scan is None:
                self.checker.hear_pose(heard_s, arrived_s)
            else:
                self.checker.hear_scan(heard_s, scan)
                yield heard_s, scan
