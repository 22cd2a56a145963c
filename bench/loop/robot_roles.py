"""The devices of the benchmark `robot`, and their scene.

The robot stands at the origin, and looks along the x axis. In each round, people step out in front of it one after the
other, each nearer than the one before. They stand, and then all walk away. A camera two hops away sees each of them
first, and the robot's lidar with its next scan. The other observers see the walkers of `scene.py`.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.role import BenchRole
from bench.loop.scene import Scanner
from flockmq import Device, Observation, Sighting

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

__all__ = ["ROUND_S", "STEP_M", "RobotsDevice", "make"]

SCAN_S: Final = 0.1
NEWCOMERS: Final = 20
NEWCOMER_S: Final = 0.2
FIRST_M: Final = 3.9
STEP_M: Final = 0.12
"""How much nearer each newcomer is."""
LEAVING_MPS: Final = 1.5
SEEN_M: Final = 9.0
"""The range of the camera, which exceeds the lidar's."""
ROUND_S: Final = 10.0
"""Until all have left, and the robot has its full speed again."""
_SENSORS: Final[dict[str, _Sensor]] = {}
"""The sensors of this process, where the factory `make` finds them."""


def _people(seconds: float, number: int) -> tuple[Sighting, ...]:
    """Return the people who are there after some seconds of a round."""
    walked_m = max(0.0, seconds - NEWCOMERS * NEWCOMER_S) * LEAVING_MPS
    people = []
    for each in range(min(NEWCOMERS, math.floor(seconds / NEWCOMER_S) + 1)):
        distance_m, angle = FIRST_M - STEP_M * each + walked_m, (each * 0.618 % 1 - 0.5) * 2.8
        if distance_m < SEEN_M:
            x_m, y_m = distance_m * math.cos(angle), distance_m * math.sin(angle)
            people.append(
                Sighting(f"n-{number}-{each}", "person", "", distance_m, x_m, y_m, frame="map")
            )
    return tuple(people)


class _Sensor:
    """The camera, the lidar, the robot's odometry, or an observer of the walkers."""

    ttl_ms = 10_000

    def __init__(self, name: str) -> None:
        self._name = name
        self.begins_ns = time.monotonic_ns() + 3_600 * 10**9
        """When the first round begins."""
        self.probes: list[int] = []
        """When each newcomer was first seen."""

    async def observations(self) -> AsyncIterator[Observation]:
        while self._name == "pose":
            yield Observation(time.monotonic_ns(), {"x_m": 0.0, "y_m": 0.0, "heading_rad": 0.0})
            await asyncio.sleep(SCAN_S)
        if self._name not in {"camera", "lidar"}:
            scanner = Scanner(self._name)
            scanner.begin(3_600)
            async for at_ns, sightings in scanner.scans():
                yield Observation(at_ns, None, sightings)
        seen, offset_s = 0, (0.6 if self._name == "lidar" else 0.1) * SCAN_S
        while True:
            await asyncio.sleep(SCAN_S - (self._elapsed_s() - offset_s + 0.002) % SCAN_S + 0.002)
            number, seconds = divmod(self._elapsed_s(), ROUND_S)
            people = _people(seconds, int(number)) if number >= 0 else ()
            now_ns = time.monotonic_ns()
            if len(people) > seen:
                self.probes.append(now_ns)
            seen = len(people)
            yield Observation(now_ns, None, people)

    def _elapsed_s(self) -> float:
        return (time.monotonic_ns() - self.begins_ns) / 1e9


def make(_device: str, options: Mapping[str, Any]) -> _Sensor:
    """Return one of this process's sensors."""
    return _SENSORS[options["name"]]


class RobotsDevice(BenchRole):
    """The robot, or a device on the way to it."""

    async def open(self, *, config: dict[str, Any], sensors: list[str]) -> tuple[int, int]:
        """Start the device, and return its ports for clients and for links."""
        _SENSORS.update({name: _Sensor(name) for name in sensors})
        tables = [
            {"name": each, "factory": f"{__name__}:make", "options": {"name": each}}
            for each in sensors
        ]
        self._device = Device({**config, "sensor": tables})
        await self._device.start()
        return self._device.port, self._device.node.link_port

    async def begin(self, at_ns: int) -> None:
        """Set when the first round begins."""
        for sensor in _SENSORS.values():
            sensor.begins_ns = at_ns

    async def probes(self) -> list[int]:
        """Return when the camera has first seen each newcomer so far."""
        return _SENSORS["camera"].probes

    async def close(self) -> None:
        """Stop the device."""
        await self._device.stop()
