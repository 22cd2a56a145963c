"""A LiDAR that publishes its scans, and reports nearby objects as an obstacle: `lidar robot-1 1883`."""

import asyncio
import math
import sys
import time
from collections.abc import AsyncIterator

import flockmq

NEAR_M = 2.0


def read_scan() -> list[float]:
    """Return the distance at each degree, infinity where there is no echo. Read your driver instead."""
    time.sleep(0.1)
    return [1.5 if 85 <= degree <= 95 else math.inf for degree in range(360)]


class Lidar:
    """The sensor. After an exception, for example from a loose cable, the device restarts it."""

    ttl_ms = 2_000

    async def observations(self) -> AsyncIterator[flockmq.Observation]:
        """Yield each scan."""
        while True:
            scan = await asyncio.to_thread(read_scan)  # drivers block
            ranges_m = [
                range_m if math.isfinite(range_m) else None for range_m in scan
            ]  # JSON has no infinity
            nearest_m = min(
                (range_m for range_m in ranges_m if range_m is not None), default=math.inf
            )
            near = (
                (flockmq.Sighting("nearest", "thing", "", nearest_m),) if nearest_m < NEAR_M else ()
            )
            yield flockmq.Observation(
                time.monotonic_ns(), {"ranges_m": ranges_m}, near, name="scan"
            )


async def main(name: str, port: str) -> None:
    """Run the device, and stop its robot while any device of the fleet sees an obstacle."""
    settings = {"device": name, "broker": {"port": int(port)}}
    async with flockmq.Device(settings, sensor=Lidar()) as device:
        async for _ in device.changes("obstacle"):
            stops = bool(device.world.snapshot().obstacles)
            await device.publish(f"{name}/drive", {"stop": stops}, qos=1, retain=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
