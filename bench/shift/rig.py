"""Drives whole devices through one scene, on virtual time: `python -m bench.shift.rig OPTIONS_AS_JSON`.

It prints the figures and the checkers' findings as JSON. Virtual time needs a process of its own.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import BenchFailed
from bench.shift.camera import Camera
from bench.shift.scenes import SCENES
from bench.shift.surges import Surges
from flockmq.testing import LocalFleet
from flockmq.testing.network import LATENCY_S
from flockmq.testing.virtual_time import virtual_clocks
from flockmq_broker.api.topics import RELEASE_TOPIC
from sim.driving.checker import DrivingChecker
from sim.driving.facts import Detection, Scan
from sim.driving.geometry import relative
from sim.driving.speed_limit import SpeedLimit
from sim.loop.clock import ThreadlessLoop
from sim.loop.motion import BRAKING_MPS2, STEP_S, Vehicle
from sim.loop.robot_file import SCANNER, speed_topic
from sim.loop.sight import Sight
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from bench.shift.scenes import Scene, SceneRobot
    from flockmq.device import Device
    from sim.driving.facts import Thing
    from sim.driving.geometry import Pose

__all__ = ["drive"]

RADIUS_M: Final = 0.4
SCANNER_NOISE_M: Final = 0.04
SEED_SHIFTS_M: Final = 3.7
"""Each further seed starts the robots so much further along their routes."""


class _Driver:
    """A vehicle, with what measures its commands."""

    def __init__(self, limit: SpeedLimit, route: Callable[[float], Pose], start_m: float) -> None:
        self.vehicle = Vehicle("", RADIUS_M, route, start_m)
        self.checker, self.surges = DrivingChecker(limit, RADIUS_M, BRAKING_MPS2), Surges()

    def obey(self, speed_mps: float) -> None:
        self.vehicle.command_mps = speed_mps
        self.checker.hear_command(speed_mps)

    def step(self, at_s: float, people: Sequence[Thing]) -> None:
        vehicle = self.vehicle
        self.checker.look(at_s, vehicle.pose_at(at_s), vehicle.speed_mps, people)
        self.surges.add(vehicle.command_mps)
        vehicle.step(at_s)


class _Robot:
    """A robot's software around its device, and its twin, which gives the true positions to the same curve."""

    def __init__(self, plan: SceneRobot, seed: int) -> None:
        self.tables, self.name = plan.tables, plan.tables["device"]
        self._limit, start_m = (
            SpeedLimit.from_tables(plan.tables),
            plan.start_m + SEED_SHIFTS_M * seed,
        )
        self.real, self.twin = (_Driver(self._limit, plan.route, start_m) for _ in range(2))
        self._noise: Random = stream(seed, self.name)
        self.findings: list[str] = []

    async def obey(self, device: Device) -> None:
        async for message in device.messages(speed_topic(self.tables)):
            self.real.obey(float(message.payload))

    async def step(self, device: Device, at_s: float, people: Sequence[Thing]) -> None:
        self.twin.obey(self._limit.among(self.twin.vehicle.pose_at(at_s), people))
        self.twin.step(at_s, people)
        self.real.step(at_s, people)
        for _, question, text in self.real.checker.findings[len(self.findings) :]:
            status = device.report()["commands"]
            self.findings.append(f"{at_s:.1f} s: {question}: {self.name}: {text}; status: {status}")
            if question == "standstill":  # as an operator would
                await device.publish(RELEASE_TOPIC, "now")
        pose = self.real.vehicle.pose
        reading = dict(zip(("x_m", "y_m", "heading_rad"), pose, strict=True), battery=80)
        await device.publish(f"flock/v1/home/sensor/{self.name}/pose", json.dumps(reading))
        self.real.checker.hear_pose(at_s, at_s)
        if scanner := self.tables["floor"].get("observers", {}).get(SCANNER):
            sight = Sight(
                pose, scanner["range_m"], scanner.get("view_deg", 360), self._limit.shelves
            )
            await device.publish(f"local/flockmq/scan/{SCANNER}", self._scan(at_s, sight, people))

    def _scan(self, at_s: float, sight: Sight, people: Sequence[Thing]) -> str:
        gauss = self._noise.gauss
        found = [
            Detection(name, kind, (gauss(x, SCANNER_NOISE_M), gauss(y, SCANNER_NOISE_M)))
            for name, kind, (x, y), _ in sight.visible(people)
        ]
        self.real.checker.hear_scan(at_s, Scan(SCANNER, at_s, found, SCANNER_NOISE_M, sight.sees))
        places = (relative(sight.pose, each.place) for each in found)
        objects = [{"kind": "person", "x": x, "y": y} for x, y in places]
        return json.dumps({"objects": objects, "frame": "self"})


async def drive(scene: Scene, seconds: float, seed: int) -> dict[str, Any]:
    """Return the `figures` and the `findings` of a run."""
    robots, began_s = [_Robot(each, seed) for each in scene.robots], 0.0

    def on_scan(scan: Scan) -> None:
        for each in robots:
            each.real.checker.hear_scan(time.monotonic() - began_s + LATENCY_S, scan)

    cameras = {
        name: Camera(name, footage, scene.people, stream(seed, name), on_scan)
        for name, footage in scene.cameras.items()
    }
    async with LocalFleet() as fleet:
        for name, camera in cameras.items():
            await fleet.add_device({"device": name, "floor": {}}, sensor=camera)
        for robot in robots:
            await fleet.add_device(robot.tables)
            fleet.run(robot.name, robot.obey)
        began_s = time.monotonic()
        for camera in cameras.values():
            camera.began_s.set_result(began_s)
        for step in range(round(seconds / STEP_S)):
            await asyncio.sleep(began_s + (at_s := step * STEP_S) - time.monotonic())
            people = scene.people.at(at_s)
            for robot in robots:
                await robot.step(fleet.device(robot.name), at_s, people)
    findings = [finding for each in robots for finding in each.findings]
    return {"figures": _figures(robots, seconds), "findings": findings}


def _figures(robots: Sequence[_Robot], seconds: float) -> dict[str, float]:
    real, twins = [each.real for each in robots], [each.twin for each in robots]
    found = Counter(finding.question for each in real for finding in each.checker.findings)
    driven_m, ideal_m = (sum(each.vehicle.driven_m for each in group) for group in (real, twins))
    return {
        "robot_minutes": len(robots) * seconds / 60,
        "distance_over_twin": driven_m / ideal_m if ideal_m else 1.0,
        "releases": found["standstill"],
        "too_fast": found["too-fast"],
        "foreseeable_contacts": found["contact"],
        "contacts": sum(each.checker.counts["contacts"] for each in real),
        "twin_contacts": sum(each.checker.counts["contacts"] for each in twins),
        "surges": sum(each.surges.count for each in real),
        "twin_surges": sum(each.surges.count for each in twins),
        "needless_crawl_s": sum(each.checker.counts["crawling_ms"] for each in real) / 1_000,
    }


def _main(row: str, data: str | None, seconds: float | None, seed: int) -> dict[str, Any]:
    logging.disable(logging.WARNING)
    try:
        scene = SCENES[row](Path(data) if data else None, stream(seed, "scene"))
    except BenchFailed as error:
        return {"problem": str(error)}
    loop = ThreadlessLoop()
    with virtual_clocks(loop), asyncio.Runner(loop_factory=lambda: loop) as runner:
        return runner.run(drive(scene, min(seconds or scene.seconds, scene.people.end_s), seed))


if __name__ == "__main__":
    json.dump(_main(**json.loads(sys.argv[1])), sys.stdout)
