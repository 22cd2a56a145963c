"""Sensors for tests of devices with several."""

import asyncio
import itertools
import time

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.sensor import Observation, Sighting


class Eye:
    """Sees obstacles, or nothing after a while; names no reading."""

    ttl_ms = 60_000

    def __init__(self, device, options):
        self.device = device
        self.ids = options.get("ids", [])
        self.fails = options.get("fails", False)

    async def observations(self):
        """Yield all that it sees, again and again."""
        if self.fails:
            raise SensorError("the lens is dirty; clean it")
        while True:
            seen = tuple(Sighting(each, "person", "left", 3.0) for each in self.ids)
            yield Observation(time.monotonic_ns(), {"persons": len(seen)}, seen)
            yield Observation(time.monotonic_ns(), {"lux": 40}, name="light")
            await asyncio.sleep(0.02)


class Meter:
    """Counts up once a second."""

    ttl_ms = 60_000

    def __init__(self, device, options):
        pass

    async def observations(self):
        for total in itertools.count():
            yield Observation(time.monotonic_ns(), {"total": total})
            await asyncio.sleep(1)
