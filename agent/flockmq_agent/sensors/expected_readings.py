"""Persists which readings arrive periodically, in `readings.json` of the state folder.

A board that dies in a power cut publishes nothing afterwards, so without this file its silence would go unnoticed. The
file is ignored if the sensors' settings have changed, since they may then produce other readings. If the file cannot be
read or written, a silent reading is not reported after the next start until it has been periodic again.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_agent.contract.text.names import short_hash
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import get_logger, write_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq_agent.sensors.runner import SilenceWatch

__all__ = ["FILE", "RegularReadings"]

logger = get_logger(__name__)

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
        self._path = folder / FILE
        self._settings = short_hash(settings)
        self._watches = watches
        self._written: set[tuple[str, str]] = set()
        with suppress(OSError, ValueError):
            current = msgspec.json.decode(self._path.read_bytes(), type=_File)
            for name in (
                watches.keys() & current.intervals_s if current.settings == self._settings else ()
            ):
                for reading, interval_s in current.intervals_s[name].items():
                    watches[name].expect(reading, interval_s, time.monotonic())
                    self._written.add((name, reading))

    async def run(self) -> None:
        """Save changes until cancelled."""
        while True:
            has_written = await self.write()
            await asyncio.sleep(PAUSE_S if has_written else CHECK_S)

    async def write(self) -> bool:
        """Write the file if the set of periodic readings has changed. Return whether it had changed."""
        current = {name: each.regular(time.monotonic()) for name, each in self._watches.items()}
        names = {(name, reading) for name, readings in current.items() for reading in readings}
        if names == self._written:
            return False
        content = msgspec.json.encode(_File(self._settings, current))
        try:
            await asyncio.to_thread(write_file, self._path, content, secret=True)
        except (SecretUnusable, OSError) as error:
            logger.debug("%s was not written: %s", FILE, error)  # the store reports a full disk
        else:
            self._written = names
        return True
