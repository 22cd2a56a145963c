"""A robot that reports its pose, its battery and the obstacles around it.

[sensor]
factory = "flockmq.examples.robot:make"
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Mapping
from typing import Any

from flockmq import Observation, Sighting

CRATE_M = (7.0, 0.0)


class Robot:
    """Drives in a circle past a crate. Read your odometry and battery instead."""

    ttl_ms = 10_000
    """How long other devices keep an obstacle that is not reported again."""

    def __init__(self, period_s: float = 1.0) -> None:
        if not 0 < float(period_s) < math.inf:
            raise ValueError(f"period_s is {period_s}; write seconds above 0")
        self._period_s = float(period_s)

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield a pose with the obstacles in sight, and the battery's charge, once per period."""
        while True:
            now_ns = time.monotonic_ns()
            angle = now_ns / 10e9
            x_m, y_m = 5 * math.cos(angle), 5 * math.sin(angle)
            pose = {"x_m": x_m, "y_m": y_m, "heading_deg": (math.degrees(angle) + 90) % 360}
            distance_m = math.dist((x_m, y_m), CRATE_M)
            crate = Sighting("crate-1", "crate", "", distance_m, *CRATE_M, frame="map")
            yield Observation(now_ns, pose, (crate,), name="pose")
            yield Observation(now_ns, {"charge_percent": 80, "charging": False}, name="battery")
            await asyncio.sleep(self._period_s)


def make(device: str, options: Mapping[str, Any]) -> Robot:
    """Return the sensor that `factory` in device.toml names."""
    del device
    return Robot(**options)
