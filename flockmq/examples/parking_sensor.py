"""A parking lot that reports how many places are taken, and full rows as obstacles.

[sensor]
factory = "flockmq.examples.parking_sensor:make"
"""

import asyncio
import math
import random
import time
from collections.abc import AsyncIterator, Mapping
from typing import Any

from flockmq import Observation, Sighting
from flockmq_agent.contract.messages import JunctionReading

PLACES = 16


class ParkingSensor:
    """Simulates four rows of places. Read your camera or serial port instead."""

    ttl_ms = 30_000
    """How long other devices keep an obstacle that is not reported again."""

    def __init__(self, seed: int, period_s: float = 1.0) -> None:
        if not 0 < float(period_s) < math.inf:
            raise ValueError(f"period_s is {period_s}; write seconds above 0")
        self._random = random.Random(seed)  # noqa: S311 - simulated values are no secrets
        self._period_s = float(period_s)
        self._taken = [PLACES, 0, 0, 0]

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield an observation once per period."""
        tick = 0
        while True:
            row = self._random.randrange(4)
            self._taken[row] = min(PLACES, max(0, self._taken[row] + self._random.choice((-1, 1))))
            yield Observation(time.monotonic_ns(), self._reading(tick), self._sightings())
            tick += 1
            await asyncio.sleep(self._period_s)

    def _reading(self, tick: int) -> JunctionReading:
        return JunctionReading(
            tick_s=float(tick),
            phase=0,
            standing=tuple(self._taken),
            vehicles=tuple(self._taken),
            speed_mps=(0.0, 0.0, 0.0, 0.0),
            at_ms=time.time_ns() // 1_000_000,
        )

    def _sightings(self) -> tuple[Sighting, ...]:
        return tuple(
            Sighting(f"row-{row}", "full-row", str(row), 0.0)
            for row, taken in enumerate(self._taken)
            if taken == PLACES
        )


def make(device: str, options: Mapping[str, Any]) -> ParkingSensor:
    """Return the sensor that `factory` in device.toml names."""
    return ParkingSensor(seed=len(device), **options)
