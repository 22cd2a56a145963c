"""Keeps what the rules know of their values over a restart, in `rules.json` of the state folder.

Most values are published only when they change, and none by a sensor that has died. Without this, a device would not
know after a power cut that a door is open, since when, and that a sensor is silent. On failure: the rules go on, and a
later start knows only what was written before.
"""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from flockmq_agent.contract.payloads.alert import Value
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.damaged_files import set_aside
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.clock import wall_ms_of

__all__ = ["FILE", "VALUES_MAX", "Memory", "Remembered"]

logger = get_logger(__name__)

FILE: Final = "rules.json"
VALUES_MAX: Final = 4_096
"""Those heard last, about 600 KB."""
PAUSE_S: Final = 10.0
"""Least time between two writes, which spares SD cards."""
BYTES_PER_S: Final = 1_000
"""The same for large files: 86 MB a day at most."""
REPEAT_S: Final = 600.0
"""How often times are written although nothing has changed. After a power cut, a silence counts from then."""


class Remembered(msgspec.Struct, frozen=True):
    """What a rule knows of a value. Times are before the moment of writing, in seconds."""

    rule: str
    when: str
    """The path in the rule: another one means other values."""
    device: str
    name: str
    value: Value
    holds: bool | None
    """Whether the condition held."""
    since_s: float
    """Since when it did."""
    heard_s: float
    """When the value came."""
    deaf_s: float
    """For how long after that the device heard nothing, as it was off."""
    is_listed: bool = False
    """Whether its device had a status, so that one without was removed meanwhile."""
    on_s: float | None = None
    """When its last alert began, from which `pause_s` counts."""


class _File(msgspec.Struct):
    at_ms: int
    """When it was written, by the hybrid clock."""
    values: list[Remembered]


class Memory:
    """The memory of one device's rules.

    Args:
        folder: The device's state folder.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._next_s = self._repeat_s = time.monotonic()
        self._problem = ""
        self._found = _File(0, [])
        try:
            self._found = msgspec.json.decode(self._path.read_bytes(), type=_File)
        except FileNotFoundError:
            pass
        except OSError as error:
            logger.warning("%s cannot be read: %s", self._path, error.strerror)
        except ValueError as error:
            try:
                set_aside(self._path, str(error), "the rules know no earlier values")
            except OSError:
                logger.exception("%s cannot be renamed", self._path)

    def recall(self, clock: int) -> tuple[list[Remembered], int]:
        """Return what was known when the device stopped, and how long ago that was, in nanoseconds."""
        off_ms = max(0, wall_ms_of(clock) - self._found.at_ms)
        return self._found.values, off_ms * 1_000_000

    def is_due(self, *, has_changed: bool) -> bool:
        """Return whether to write now."""
        return time.monotonic() >= (self._next_s if has_changed else self._repeat_s)

    async def write(self, known: Sequence[Remembered], clock: int) -> None:
        """Write what is known now."""
        newest = sorted(known, key=lambda each: each.heard_s)[:VALUES_MAX]
        content = msgspec.json.encode(_File(wall_ms_of(clock), newest))
        self._next_s = time.monotonic() + max(PAUSE_S, len(content) / BYTES_PER_S)
        self._repeat_s = max(self._next_s, time.monotonic() + REPEAT_S)
        problem = ""
        try:
            await asyncio.to_thread(write_file, self._path, content, secret=True)
        except (SecretUnusable, OSError) as error:
            problem = str(error)
            if problem != self._problem:
                logger.warning("rules will forget their values at a restart: %s", problem)
        self._problem = problem
