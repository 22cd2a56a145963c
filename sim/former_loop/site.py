"""A running hall: starts and ends its devices, and gives the drives their orders."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import count
from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq_agent.core.config.device_config import load
from sim.checkers.checker import Violation
from sim.former_loop.clock import now_s
from sim.former_loop.device import LoopDevice
from sim.former_loop.mesh import Links, StandInNode
from sim.former_loop.plan import GATEWAY
from sim.former_loop.robot import Order, Robot
from sim.former_loop.sensors import Odometry, Sensor
from sim.former_loop.settings import FALLBACK_MPS, device_toml, drive_topic

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from sim.former_loop.hall import Mover
    from sim.former_loop.plan import Fault, Plan

__all__ = ["Site"]


class Site:
    """The devices, robots and logs of one run.

    Args:
        plan: What the seed has drawn.
        folder: Holds the devices' state folders.
    """

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan, self._folder, self.links = plan, folder, Links(plan)
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []
        self.robots = {each.device: Robot(each, plan.hall) for each in plan.robots}
        self.things: list[Mover | Robot] = [*plan.movers, *self.robots.values()]
        self.devices: dict[str, LoopDevice] = {}
        """The devices that run."""
        self.started_s: dict[str, float] = {}
        self.scans = {each.device: Sensor(self, each).log for each in plan.observers}
        self.logs = [*self.scans.values(), *(Odometry(self, r).log for r in self.robots.values())]
        self.on_order: Callable[[Robot], None] = lambda _: None
        self._drives = {drive_topic(name): robot for name, robot in self.robots.items()}
        self._incarnations = count(1)

    async def start(self) -> None:
        """Start all devices."""
        if any(each.control == "lease" for each in self.plan.robots):
            self._new_node(GATEWAY)
        for name in dict.fromkeys([*self.robots, *self.scans]):
            await self._start(name)

    async def interrupt(self, fault: Fault) -> None:
        """End a device for the time of a fault, and start it again on its state folder."""
        await asyncio.sleep(fault.from_s - now_s())
        if (device := self.devices.pop(fault.device, None)) is None:
            return
        if fault.kind == "stop":
            await device.parts.stop()
        self.end(device)
        await asyncio.sleep(fault.to_s - now_s())
        await self._start(fault.device, device.node)

    def end(self, device: LoopDevice) -> None:
        """Kill a device. An exception in any of its parts is a violation."""
        for problem in device.parts.problems():
            if problem.kind == "part":
                self.violate("no-exception", device.node.device, f"{problem.about}: {problem.why}")
        device.kill()

    def has_pose(self, robot: Robot, at_s: float) -> bool:
        """Return whether a robot's device had the last pose that was due."""
        runs_s = at_s - self.started_s[robot.name]
        return robot.pose_age_s(at_s) <= min(robot.plan.pose_period_s + 1e-3, runs_s)

    def violate(self, check: str, device: str, text: str) -> None:
        """Count a violation, and keep the first one of each check and device."""
        self.counts[f"violated: {check}"] += 1
        if not any((each.guarantee, each.device) == (check, device) for each in self.violations):
            self.violations.append(Violation(round(now_s() * 1_000), check, device, text))

    def _new_node(self, name: str) -> StandInNode:
        node = StandInNode(self.links, name, next(self._incarnations), self._on_command)
        self.links.nodes[name] = node
        return node

    async def _start(self, name: str, before: StandInNode | None = None) -> None:
        (state := self._folder / name).mkdir(exist_ok=True)
        config = load(device_toml(self.plan, name) | {"state": str(state)})
        node = self._new_node(name)
        device = LoopDevice(self.plan, config, node, self.robots.get(name))
        if before and before.retained:
            node.retained = before.retained
            node.deliver([replace(each, rebuild=True) for each in node.retained.values()])
        self.devices[name], self.started_s[name] = device, now_s()
        await device.parts.start()

    def _on_command(self, at: str, topic: str, payload: bytes, decided_s: float | None) -> None:
        if (robot := self._drives.get(topic)) is None:
            return
        if at == robot.name:
            robot.published_mps = float(payload)
            if robot.published_mps > FALLBACK_MPS:
                robot.fast_s = now_s()
        if at == (GATEWAY if robot.plan.control == "lease" else robot.name):
            robot.order = Order(float(payload), decided_s or robot.order.decided_s)
            self.on_order(robot)
