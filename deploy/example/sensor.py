"""A sensor, which runs inside its device. It simulates a pump that vibrates badly twice a minute."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Mapping

from flockmq import Observation


class Vibration:
    """Gives one reading a second, on the topic `flock/v1/city/sensor/pump/motor`."""

    ttl_ms = 10_000

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield readings. Read your hardware here, and run blocking calls with `asyncio.to_thread`."""
        while True:
            rms = 1.5 + 1.2 * math.sin(time.time() * math.tau / 30)
            reading = {"rms": round(rms, 2), "peak": round(1.5 + 2.5 * rms, 2)}
            yield Observation(time.monotonic_ns(), reading, name="motor")
            await asyncio.sleep(1)


def make(_device: str, _options: Mapping[str, object]) -> Vibration:
    """Return the sensor. The arguments are the device's name, and `options` of `[sensor]` in device.toml."""
    return Vibration()
