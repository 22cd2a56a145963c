"""A running hall: starts and ends its devices, gives the drives their commands, and the checkers what has arrived."""

from __future__ import annotations

import asyncio
import math
import time
from itertools import count
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq_agent.core.config.device_config import load
from flockmq_broker.api.topics import topic_names
from sim.loop.clock import call_at, now_s
from sim.loop.device import LoopDevice
from sim.loop.mesh import Links, StandInNode
from sim.loop.plan import GATEWAY
from sim.loop.robot import Robot
from sim.loop.settings import SITE, device_toml, sensor_name

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from sim.driving.facts import Scan, Thing
    from sim.loop.plan import Fault, Plan

__all__ = ["Site"]

INSTANT_S: Final = 1e-4
"""Computing takes no virtual time, so a device has reported a scan by then."""


class Site:
    """The devices and robots of one run.

    Args:
        plan: What the seed has drawn.
        folder: Holds the devices' state folders.
    """

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan, self._folder, self.links = plan, folder, Links(plan)
        self.robots = {
            each.device: Robot(each, device_toml(plan, each.device)) for each in plan.robots
        }
        self.devices: dict[str, LoopDevice] = {}
        """The devices that run."""
        self.started_s: dict[str, float] = {}
        """By device that runs: when it was started."""
        self.exceptions: list[tuple[float, str, str]] = []
        """The time, the device and the text of each exception."""
        self.own_cpu_s = 0.0
        """The CPU time of truth, sensors and checkers."""
        self._drives = {topic: each for each in self.robots.values() for topic in each.commands}
        self._incarnations = count(1)

    def things(self, at_s: float) -> list[Thing]:
        """Return the truth about everybody."""
        vehicles = (each.vehicle.at(at_s) for each in self.robots.values())
        return [*(each.at(at_s) for each in self.plan.movers), *vehicles]

    def timed(self, action: Callable[..., None], *arguments: object) -> None:
        """Call a function of the simulation, and count its CPU time."""
        began_s = time.thread_time()
        action(*arguments)
        self.own_cpu_s += time.thread_time() - began_s

    def follow_report(self, device: LoopDevice, sensor: str, scan: Scan) -> None:
        """Tell the other robots' checkers when a scan that a device has just got reaches their devices."""
        if self.robots.keys() - {device.node.device}:
            call_at(now_s() + INSTANT_S, self.timed, self._tell_others, device.node, sensor, scan)

    async def start(self) -> None:
        """Start all devices."""
        if any(each.is_remote for each in self.plan.robots):
            self._new_node(GATEWAY)
        for name in dict.fromkeys([*self.robots, *(each.device for each in self.plan.observers)]):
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
        """Kill a device, and note the exceptions of its parts."""
        name = device.node.device
        for problem in device.parts.problems():
            if problem.kind == "part":
                self.exceptions.append((now_s(), name, f"{problem.about}: {problem.why}"))
        device.kill()
        self.started_s[name] = math.inf
        if robot := self.robots.get(name):
            robot.lose_device(now_s())

    def _tell_others(self, node: StandInNode, sensor: str, scan: Scan) -> None:
        """A device may leave out a report. The scan then counts as told wherever its last report has arrived."""
        topic = topic_names.tracks_topic(site=SITE, device=node.device, sensor=sensor)
        sent_s, arrivals_s = node.sent.get(topic, (0.0, {}))
        is_sent, is_cut_off = sent_s >= now_s() - 2 * INSTANT_S, self.links.is_cut_off
        for name, arrives_s in arrivals_s.items():
            if name == node.device or name not in self.robots:
                continue
            if is_sent or not (is_cut_off(name) or is_cut_off(node.device)):
                self.robots[name].tell(arrives_s + (0 if is_sent else now_s() - sent_s), scan)

    def _new_node(self, name: str) -> StandInNode:
        node = StandInNode(self.links, name, next(self._incarnations), self._on_message)
        self.links.nodes[name] = node
        return node

    async def _start(self, name: str, before: StandInNode | None = None) -> None:
        (state := self._folder / name).mkdir(exist_ok=True)
        config = load(device_toml(self.plan, name) | {"state": str(state)})
        cameras = (each for each in self.plan.observers if each.device == name and each.is_camera)
        node = self._new_node(name)
        device = LoopDevice(config, node, next(map(sensor_name, cameras), ""))
        if before and before.retained_messages:
            node.retained_messages = before.retained_messages
            node.deliver([replace(each, rebuild=True) for each in node.retained_messages.values()])
        self.devices[name], self.started_s[name] = device, now_s()
        await device.parts.start()

    def _on_message(self, at: str, topic: str, payload: bytes, sent_s: float | None) -> None:
        robot = self._drives.get(topic)
        if robot and at == (GATEWAY if robot.plan.is_remote else robot.name):
            robot.obey(now_s(), topic, float(payload), sent_s)
