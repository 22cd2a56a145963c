"""A gas detector that reports the concentration, and raises an alarm above a limit.

[sensor]
factory = "flockmq.examples.gas_detector:make"
options = { alarm_ppm = 10_000 }
"""

import asyncio
import math
import random
import time
from collections.abc import AsyncIterator, Mapping
from typing import Any

from flockmq import Observation, Sighting


class GasDetector:
    """Simulates concentrations. Read your own detector in `read_ppm` instead."""

    ttl_ms = 30_000
    """How long other devices keep an alarm that is not reported again."""

    def __init__(self, alarm_ppm: int = 10_000, period_s: float = 1.0) -> None:
        if not 0 < float(period_s) < math.inf:
            raise ValueError(f"period_s is {period_s}; write seconds above 0")
        self._alarm_ppm = int(alarm_ppm)
        self._period_s = float(period_s)

    def read_ppm(self) -> int:
        """Return the concentration of methane."""
        return random.randint(0, 2 * self._alarm_ppm)  # noqa: S311 - simulated values are no secrets

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield a concentration once per period.

        A reading may get lost on the way. An alarm is an obstacle at distance 0, which reaches every device.
        """
        while True:
            ppm = self.read_ppm()
            alarm = ppm >= self._alarm_ppm
            leak = (Sighting("leak", "methane", approach="", distance_m=0.0),) if alarm else ()
            reading = {"ppm": ppm, "alarm": alarm}
            yield Observation(time.monotonic_ns(), reading, leak, name="methane")
            await asyncio.sleep(self._period_s)


def make(device: str, options: Mapping[str, Any]) -> GasDetector:
    """Return the sensor that `factory` in device.toml names. An unknown option raises TypeError."""
    del device
    return GasDetector(**options)
