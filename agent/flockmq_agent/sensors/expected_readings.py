"""Persists which readings arrive periodically, in `readings.json` of the state folder.

A board that dies in a power cut publishes nothing afterwards, so without this file its silence would go unnoticed. The
file is ignored if the sensors' settings have changed, since they may then produce other readings. If the file cannot be
read or written, a silent reading is not reported after the next start until it has been periodic again.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_agent.contract.text.names import short_hash
from flockmq_broker.api.runtime import StoredValue

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from flockmq_agent.sensors.runner import SilenceWatch

FILE: Final = "readings.json"
CHECK_S: Final = 5.0
"""Interval for checking whether the set of periodic readings has changed."""
PAUSE_S: Final = 60.0
"""Minimum time between two writes, which spares SD cards while one-off readings, as of passing phones, come and go."""


class _File(msgspec.Struct):
    settings: str
    """A hash of the sensors' settings."""
    intervals_s: dict[str, dict[str, Annotated[float, msgspec.Meta(gt=0)]]]
    """The usual intervals, by sensor and then by reading."""


class RegularReadings:
    """Loads and saves the periodic readings of one device.

    Args:
        folder: The device's state folder.
        settings: The settings of its sensors, as text.
        watches: The silence detector of each sensor, by name.
    """

    def __init__(self, folder: Path, settings: str, watches: Mapping[str, SilenceWatch]) -> None:
        consequence = "readings that stay silent are not reported"
        self._file = StoredValue(folder / FILE, _File, _File("", {}), consequence)
        self._settings = short_hash(settings)
        self._watches = watches
        self._written: set[tuple[str, str]] = set()
        current = self._file.stored
        if current.settings == self._settings:
            for name in watches.keys() & current.intervals_s:
                for reading, interval_s in current.intervals_s[name].items():
                    watches[name].expect(reading, interval_s, time.monotonic())
                    self._written.add((name, reading))

    async def run(self, seconds_to_tick: Callable[[float], float]) -> None:
        """Save changes until cancelled."""
        while True:
            has_written = await self.write()
            await asyncio.sleep(seconds_to_tick(PAUSE_S if has_written else CHECK_S))

    async def write(self) -> bool:
        """Write the file if the set of periodic readings has changed. Return whether it had changed."""
        current = {name: watch.regular(time.monotonic()) for name, watch in self._watches.items()}
        names = {(name, reading) for name, readings in current.items() for reading in readings}
        if names == self._written:
            return False
        if await self._file.save(_File(self._settings, current)):
            self._written = names
        return True
