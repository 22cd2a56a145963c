"""One run of the closed loop."""

from __future__ import annotations

import asyncio
import math
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.testing.virtual_time import virtual_clocks
from flockmq_broker.api.topics import RELEASE_TOPIC
from sim.checkers.checker import Violation
from sim.faults.plants import planted
from sim.loop.clock import ThreadlessLoop, call_at, now_s
from sim.loop.motion import STEP_S
from sim.loop.odometry import Odometry
from sim.loop.plan import draw_plan
from sim.loop.plants import PLANTS
from sim.loop.sensors import Sensor
from sim.loop.site import Site
from sim.loop.story import Moment, Story

if TYPE_CHECKING:
    from sim.driving.checker import Finding
    from sim.loop.plan import Plan
    from sim.loop.robot import Robot

__all__ = ["Options", "Result", "simulate"]

ENDS: Final = {"death", "kill", "stop"}
"""The faults that end a device."""
CHECKED_M: Final = 5.0
"""How far around a robot the manual asks an operator to look before a release."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a run, as on the command line."""

    seed: int = 1
    seconds: float = 180.0
    faults: str = "swarm"
    plant: str = ""
    log: bool = False


@dataclass(slots=True)
class Result:
    """What happened in a run."""

    options: Options
    plan: Plan
    violations: list[Violation] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=Counter)
    """All but those that begin with `cpu` are the same in each run of a seed."""
    story: list[tuple[float, str]] = field(default_factory=list)
    """What led to the first finding of each question; with `log`, everything."""


def simulate(options: Options) -> Result:
    """Run one seed.

    Raises:
        ValueError: A fault or the planted bug is unknown.
    """
    if options.plant and options.plant not in PLANTS:
        raise ValueError(f"unknown bug {options.plant!r}; choose from {', '.join(PLANTS)}")
    plan, loop = draw_plan(options.seed, options.seconds, options.faults), ThreadlessLoop()
    with (
        tempfile.TemporaryDirectory() as folder,
        planted(PLANTS.get(options.plant)),
        virtual_clocks(loop),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        return runner.run(_Run(options, Site(plan, Path(folder))).run())


class _Run:
    """Steps the truth, lets the checkers look, and acts as the operator who releases a robot that is stuck."""

    def __init__(self, options: Options, site: Site) -> None:
        self._options, self._site, self._result = options, site, Result(options, site.plan)
        self._stories = {name: Story(name, is_whole=options.log) for name in site.robots}

    async def run(self) -> Result:
        site, plan, began_s = self._site, self._site.plan, time.thread_time()
        asyncio.get_running_loop().set_exception_handler(
            lambda _, what: site.exceptions.append(
                (now_s(), "", f"{what['message']}: {what.get('exception')!r}")
            )
        )
        odometries = {name: Odometry(site, robot) for name, robot in site.robots.items()}
        for each in plan.observers:
            Sensor(site, each, odometries.get(each.device))
        for robot in site.robots.values():
            for fault in plan.faults.get(("release", robot.name), ()):
                call_at(fault.from_s, self._release_if_alone, robot)
        await site.start()
        async with asyncio.TaskGroup() as group:
            ends = [each for faults in plan.faults.values() for each in faults if each.kind in ENDS]
            interruptions = [group.create_task(site.interrupt(each)) for each in ends]
            for step in range(round(self._options.seconds / STEP_S)):
                await asyncio.sleep((step + 1) * STEP_S - now_s())
                site.timed(self._step)
            for task in interruptions:
                task.cancel()
        for device in site.devices.values():
            site.end(device)
        return self._finish(time.thread_time() - began_s)

    def _step(self) -> None:
        site, at_s, dead_spot = self._site, now_s(), self._site.plan.dead_spot
        robots = site.robots.values()
        people = [each.at(at_s) for each in site.plan.movers]
        bodies, twins = (
            [getattr(each, who).at(at_s) for each in robots] for who in ("vehicle", "twin")
        )
        for robot in robots:
            vehicle, twin, checker = robot.vehicle, robot.twin, robot.checker
            events, speed_mps = self._stories[robot.name].events, vehicle.speed_mps
            vehicle.step(at_s)
            things = people + [each for each in bodies if each.name != robot.name]
            events.extend(robot.pass_on(at_s, site.started_s.get(robot.name, math.inf)))
            status = self._status(robot) if self._options.log else ""
            events.append(
                (at_s, Moment(vehicle.pose, speed_mps, vehicle.command_mps, things, status))
            )
            known = len(checker.findings)
            checker.look(at_s, vehicle.pose, speed_mps, things)
            for finding in checker.findings[known:]:
                self._on_finding(robot, finding)
            others = people + [each for each in twins if each.name != robot.name]
            twin.command_mps = robot.limit.among(twin.pose_at(at_s), others)
            twin.step(at_s)
        if dead_spot:
            site.links.in_dead_spot = {
                each.name for each in bodies if dead_spot.contains(each.place)
            }

    def _status(self, robot: Robot) -> str:
        device = self._site.devices.get(robot.name)
        return device.status() if device else "the device is down"

    def _on_finding(self, robot: Robot, finding: Finding) -> None:
        result, (at_s, question, text) = self._result, finding
        if not (self._options.log or result.counts[f"violated: {question}"]):
            result.story += self._stories[robot.name].lines(at_s)
        self._violate(at_s, question, robot.name, f"{text}; status: {self._status(robot)}")
        if question == "standstill":
            self._release(robot)

    def _release_if_alone(self, robot: Robot) -> None:
        others = (each for each in self._site.things(now_s()) if each.name != robot.name)
        if all(math.dist(each.place, robot.vehicle.pose[:2]) > CHECKED_M for each in others):
            self._release(robot)

    def _release(self, robot: Robot) -> None:
        if device := self._site.devices.get(robot.name):
            self._result.counts["releases"] += 1
            device.node.publish_nowait(RELEASE_TOPIC, b"now")

    def _violate(self, at_s: float, question: str, device: str, text: str) -> None:
        self._result.counts[f"violated: {question}"] += 1
        self._result.violations.append(Violation(round(at_s * 1_000), question, device, text))

    def _finish(self, cpu_s: float) -> Result:
        site, result = self._site, self._result
        for at_s, device, text in site.exceptions:
            self._violate(at_s, "no-exception", device, text)
        counts = Counter(result.counts)
        case = "with faults" if site.plan.fault_kinds else "without faults"
        for robot in site.robots.values():
            counts.update(robot.checker.counts)
            counts[f"driven_mm: {case}"] += round(robot.vehicle.driven_m * 1_000)
            counts[f"ideal_mm: {case}"] += round(robot.twin.driven_m * 1_000)
            counts["robot_ms"] += round(self._options.seconds * 1_000)
            if self._options.log:
                result.story += self._stories[robot.name].lines()
        counts.update(f"fault: {kind}" for kind in site.plan.fault_kinds)
        counts.update(cpu_us=round(cpu_s * 1e6), cpu_own_us=round(site.own_cpu_s * 1e6))
        result.counts = dict(counts)
        return result
