"""A simulated motion sensor that sees people at random times. `visits` gives the benchmark the ground truth."""

from __future__ import annotations

import asyncio
import random
import time
from typing import TYPE_CHECKING, Any

from flockmq_agent.core.interfaces.sensor import Observation, Sighting

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

__all__ = ["MotionSensor", "make", "visits"]


def visits(seed: int, seconds: float, mean_s: float) -> list[tuple[float, float]]:
    """Return the start and end of each visit within the first `seconds`."""
    source = random.Random(seed)
    found, at_s = [], 0.0
    while at_s < seconds:
        comes_s = at_s + 1 + source.expovariate(1 / mean_s)
        at_s = comes_s + 1 + source.expovariate(1 / mean_s)
        found.append((comes_s, at_s))
    return found


class MotionSensor:
    """Reports each second whether somebody is there, with a sighting of the person if so."""

    ttl_ms = 3_000

    def __init__(self, from_ns: int, seed: int, seconds: float, mean_s: float) -> None:
        self._from_ns = from_ns
        self._visits = visits(seed, seconds, mean_s)

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield what the sensor sees."""
        while True:
            now_ns = time.monotonic_ns()
            at_s = (now_ns - self._from_ns) / 1e9
            motion = any(comes_s <= at_s < goes_s for comes_s, goes_s in self._visits)
            person = (Sighting("person", "person", approach="", distance_m=1.0),) if motion else ()
            yield Observation(now_ns, {"motion": motion, "at_ns": now_ns}, person, name="door")
            await asyncio.sleep(1)


def make(device: str, options: Mapping[str, Any]) -> MotionSensor:
    """Return the sensor, for device.toml."""
    del device
    return MotionSensor(**options)
