"""Rovers on whole devices, whose detectors are late, noisy and unreliable, and whose poses are off."""

import asyncio
import math
import random
import time
from dataclasses import dataclass, field

from flockmq_agent.world.floor.geometry import from_pose, to_pose
from tests.features.floor_tracker.team import ROBOT, publish_pose, rows

STEP_S = 0.1


@dataclass
class Rover:
    """A rover's true pose, the error of the pose that it reports, and its detector."""

    name: str
    pose: tuple
    error: tuple = (0, 0, 0)
    view_deg: float = 70
    blind_m: float = 0
    """How near the camera's view begins. The device does not know that."""
    late_s: float = 0.2
    speed_mps: float = 0
    false_once: list = field(default_factory=list)
    """The places of false detections in its next frame, relative to it."""


class Yard:
    """Cans at `cans`, and the rovers that scan them five times a second."""

    def __init__(self, fleet, *cans, seed=0, misses=0.2, noise=0.05):
        self.fleet, self.cans, self.rovers = fleet, list(cans), {}
        self._random, self._misses, self._noise = random.Random(seed), misses, noise
        self._frames, self._steps = [], 0

    async def add(self, name, *pose, tables=None, walls=None, **keys):
        rover = self.rovers[name] = Rover(name, pose, **keys)
        eye = {"range_m": 3, "view_deg": rover.view_deg, "kinds": ["can"]}
        floor = ROBOT | {"remember": ["can"], "observers": {"eye": eye}, "walls": walls}
        await self.fleet.add_device({"device": name, "floor": floor, **(tables or {})})
        return rover

    def __getitem__(self, name):
        return self.fleet.device(name)

    def targets(self, name):
        """Return, by id, how far ahead and to the left the targets of a rover are."""
        return rows(self.fleet, name, "can", "x", "y", skip_taken=True)

    def obstacles(self, name):
        """Return the same for rows that read no claims."""
        return rows(self.fleet, name, "can", "x", "y")

    async def run(self, seconds, check=lambda: True):
        """Let time pass. `check` must hold after every step."""
        for _ in range(round(seconds / STEP_S)):
            self._steps += 1
            for rover in self.rovers.values():
                rover.pose = *from_pose(rover.pose, rover.speed_mps * STEP_S, 0), rover.pose[2]
                await publish_pose(
                    self.fleet, rover.name, *map(sum, zip(rover.pose, rover.error, strict=True))
                )
                if self._steps % 2:
                    self._frames.append((time.monotonic(), rover, self._detect(rover)))
            for frame in list(self._frames):
                taken_s, rover, objects = frame
                if (age_s := time.monotonic() - taken_s) >= rover.late_s - 1e-6:
                    self._frames.remove(frame)
                    scan = {"objects": objects, "frame": "self", "age_ms": round(age_s * 1e3)}
                    await self[rover.name].publish("local/flockmq/scan/eye", scan)
            await asyncio.sleep(STEP_S)
            assert check()

    async def look_away(self, *names):
        """Move rovers far from all cans, and wait until their tracks have ended."""
        for name in names:
            self.rovers[name].pose = (
                *self.rovers[name].pose[:2],
                self.rovers[name].pose[2] + math.pi,
            )
        await self.run(3)

    def _detect(self, rover):
        found, rover.false_once = rover.false_once, []
        for can in self.cans:
            x, y = to_pose(rover.pose, *can)
            is_ahead = abs(math.atan2(y, x)) < math.radians(rover.view_deg / 2)
            is_in_view = is_ahead and rover.blind_m < math.hypot(x, y) < 3
            if is_in_view and self._random.random() >= self._misses:
                factor = self._random.gauss(1, self._noise)
                found.append((x * factor, y * factor))
        return [{"kind": "can", "x": x, "y": y} for x, y in found]
