"""Keeps over a restart which readings came regularly, in `readings.json` of the state folder.

A board that dies in a power cut publishes nothing afterwards, so without this nobody would miss it. Other settings of
the sensors may mean other readings, so the file then counts no more. On failure: a later start misses no reading until
it has come regularly again.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_agent.contract.text.names import number_of
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq_agent.sensors.runner import SilenceWatch

__all__ = ["FILE", "RegularReadings"]

logger = get_logger(__name__)

FILE: Final = "readings.json"
LOOK_S: Final = 5.0
"""How often to look whether other readings are regular now."""
PAUSE_S: Final = 60.0
"""Least time between two writes, which spares SD cards while phones pass."""


class _File(msgspec.Struct):
    settings: str
    """A number made from the settings of the sensors."""
    intervals_s: dict[str, dict[str, Annotated[float, msgspec.Meta(gt=0)]]]
    """By sensor, then by reading."""


class RegularReadings:
    """The regular readings of one device.

    Args:
        folder: Its state folder.
        settings: Those of its sensors, as text.
        watches: By sensor.
    """

    def __init__(self, folder: Path, settings: str, watches: Mapping[str, SilenceWatch]) -> None:
        self._path = folder / FILE
        self._settings = number_of(settings)
        self._watches = watches
        self._written: set[tuple[str, str]] = set()
        with suppress(OSError, ValueError):
            found = msgspec.json.decode(self._path.read_bytes(), type=_File)
            for name in (
                watches.keys() & found.intervals_s if found.settings == self._settings else ()
            ):
                for reading, interval_s in found.intervals_s[name].items():
                    watches[name].expect(reading, interval_s, time.monotonic())
                    self._written.add((name, reading))

    async def run(self) -> None:
        """Write what changes, until cancelled."""
        while True:
            has_written = await self.write()
            await asyncio.sleep(PAUSE_S if has_written else LOOK_S)

    async def write(self) -> bool:
        """Write the file if other readings are regular now. Return whether they are."""
        found = {name: each.regular(time.monotonic()) for name, each in self._watches.items()}
        names = {(name, reading) for name, readings in found.items() for reading in readings}
        if names == self._written:
            return False
        content = msgspec.json.encode(_File(self._settings, found))
        try:
            await asyncio.to_thread(write_file, self._path, content, secret=True)
        except (SecretUnusable, OSError) as error:
            logger.debug("%s was not written: %s", FILE, error)  # the store names a full disk
        else:
            self._written = names
        return True
