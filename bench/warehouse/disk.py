"""What a device writes to its disk, by the kernel's count of dirtied pages."""

from __future__ import annotations

import asyncio
import itertools
import time
from typing import TYPE_CHECKING, Final

import psutil

from bench.warehouse.hall import FRAME, SENSOR_TTL_MS
from flockmq import Device, Observation, Sighting

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

WARM_S: Final = 20
SECONDS: Final = 120
"""Long enough for the checkpoint that follows a start. Later ones are rarer, so the figure is slightly too high."""


class _PassersBy:
    """A sensor that scans five times a second. It sees a new person each second, for about four seconds."""

    ttl_ms = SENSOR_TTL_MS

    async def observations(self) -> AsyncIterator[Observation]:
        for scan in itertools.count():
            await asyncio.sleep(0.2)
            seen = tuple(
                Sighting(f"p{n}", "person", "", 5.0, 2.0 * (n % 8), scan / 5 - n, frame=FRAME)
                for n in range((scan + 2) // 5, scan // 5 + 4)
            )
            yield Observation(time.monotonic_ns(), None, seen)


def written_gb() -> float:
    """Return what this process has written. Files in memory, as in /dev/shm, do not count."""
    return float(psutil.Process().io_counters().write_bytes / 1e9)


async def passing_people(folder: Path) -> dict[str, float]:
    """Return what a lone device writes in a day while people pass."""
    config = {"device": "robot", "state": str(folder / "state"), "broker": {"port": 0}, "floor": {}}
    async with Device(config, sensor=_PassersBy()):
        await asyncio.sleep(WARM_S)
        before = written_gb()
        await asyncio.sleep(SECONDS)
        return {"disk_gb_day": (written_gb() - before) / SECONDS * 86_400}
