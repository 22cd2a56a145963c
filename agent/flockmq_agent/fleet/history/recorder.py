"""Records readings and events: minimum, mean and maximum of each value, once a minute.

Every reading counts, so that a short peak is in the maximum. The event loop only sums up; a thread writes and reads the
file. Recorded are the numbers and truth values in readings of all devices, also as text, the fleet's counts, and hourly
ones.

Times are those of the device's hybrid clock, which is also right on a board without a battery. After a jump the minute
gets another time, and nothing else happens. On failure: the last hour waits in memory for a disk that cannot be
written, what is on it can still be read, a damaged file is replaced by a new one, and `flockmq status` shows the
problem.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.messages import Inference, PayloadInvalid, decode, read_fields
from flockmq_agent.contract.text.written_values import names_an_id, value_of
from flockmq_agent.core.reports.fields import HistoryStatus
from flockmq_agent.fleet.history.blocks import Summary, merged
from flockmq_agent.fleet.history.database import HOUR, HistoryFile, Minute, StoredEvent
from flockmq_agent.fleet.history.limits import (
    EVENTS_MAX,
    ITEMS_UNTIL,
    NEWCOMERS_MAX,
    OWN_TIME,
    VALUES_MAX,
    WAITING_MAX,
)
from flockmq_agent.world.values.paths import leaves, results_of
from flockmq_broker.base.eviction import crowd_of
from flockmq_broker.base.files.disk_faults import is_damage, is_disk_fault, reason_of
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

    from flockmq_agent.world.reducer import World

__all__ = ["FILE", "Recorder"]

logger = get_logger(__name__)

FILE: Final = "history.sqlite"
_MINUTE_MS: Final = 60_000
RETRY_S: Final = 5.0
"""How often a disk is tried that could not be written. Guess."""
_RECENT: Final = 10
_LARGEST: Final = 1e300
"""Beyond it, sums would be infinite."""


class _Sum:
    """One value during the present minute."""

    __slots__ = ("high", "low", "number", "total")

    def __init__(self, value: float) -> None:
        self.low = self.high = self.total = value
        self.number = 1

    def add(self, value: float) -> None:
        self.total += value
        self.number += 1
        if value < self.low:
            self.low = value
        elif value > self.high:
            self.high = value

    def summary(self) -> Summary:
        return Summary(float(self.low), self.total / self.number, float(self.high))


class Recorder:
    """The history of one device.

    Args:
        folder: The device's state folder.
        world: The device's world.
        wall_ms: Returns milliseconds since 1970.
        days: For how long readings and events are kept.
        mb: The size of the file, in megabytes.
    """

    def __init__(
        self, folder: Path, world: World, wall_ms: Callable[[], int], days: int, mb: int
    ) -> None:
        self._path = folder / FILE
        self._world = world
        self._wall_ms = wall_ms
        self._hours_max, self._bytes_max = days * 24, mb * 1_000_000
        self._thread = ThreadPoolExecutor(1, "history")
        self._file: HistoryFile | None = None
        """Used by the thread only."""
        self._minute = 0
        self._sums: dict[tuple[str, str, str], dict[str, _Sum]] = {}
        """By device and reading, then by field."""
        self._events: deque[StoredEvent] = deque(maxlen=EVENTS_MAX)
        self._waiting: deque[Minute] = deque(maxlen=WAITING_MAX)
        self._paths: set[str] = set()
        """The values that have a place in the history."""
        self._left_out: dict[str, int] = {}
        """Some of those for which there was no place, and in which minute first."""
        self._writing: asyncio.Future[None] | None = None
        self._problem = ""
        self._retry_s = 0.0
        """When to try the disk again, on the monotonic clock."""

    async def start(self) -> list[StoredEvent]:
        """Open the file, and return the newest events from before."""
        loop = asyncio.get_running_loop()
        events, self._paths = await loop.run_in_executor(self._thread, self._load)
        return events

    async def stop(self) -> None:
        """Write what is known of the present minute, and close the file."""
        self._end_minute()
        await self._write()
        await asyncio.get_running_loop().run_in_executor(self._thread, self._close)
        self._thread.shutdown(wait=False)

    def take(self, kind: str, device: str, name: str, payload: bytes) -> None:
        """Add a reading, or a result of a model if `kind` is `inference`, that the world has just applied."""
        sums = self._sums.setdefault((kind, device, name), {})
        for field, found in _values(kind, payload):
            is_written = isinstance(found, str) and not names_an_id(field)
            value: Any = value_of(found) if is_written else found
            is_number = isinstance(value, int | float) and -_LARGEST < value < _LARGEST
            if not is_number or field == OWN_TIME:
                continue
            known = sums.get(field)
            if known is not None:
                known.add(value)
            elif self._has_place(f"{kind}/{device}/{name}/{field}", _is_item(field)):
                sums[field] = _Sum(value)

    def add_event(self, kind: str, level: str, text: str) -> None:
        """Add something that happens now."""
        self._events.append(StoredEvent(self._wall_ms(), kind, level, text))

    def tick(self) -> None:
        """Write the last minute if it is over. Call it about once a second."""
        minute = self._wall_ms() // _MINUTE_MS
        has_ended = self._minute not in {0, minute}
        if has_ended:
            self._end_minute()
        must_retry = self._problem and time.monotonic() >= self._retry_s
        if (has_ended or must_retry) and (self._writing is None or self._writing.done()):
            self._writing = asyncio.ensure_future(self._write())
        self._minute = minute

    async def read(
        self, paths: Collection[str], minutes: int, points: int
    ) -> dict[str, list[tuple[int, float, float, float]]]:
        """Return some values of the last minutes.

        Args:
            paths: Such as `sensor/pump/motor/rms`.
            minutes: How far to look back.
            points: At most so many are returned of each value; each sums up several minutes.

        Returns:
            By path: how many minutes ago, minimum, mean and maximum, the oldest first.
        """
        now = self._wall_ms() // _MINUTE_MS
        loop = asyncio.get_running_loop()
        step = -(-minutes // points)
        found = await loop.run_in_executor(
            self._thread, self._read, paths, now - minutes, now, step >= HOUR
        )
        return {path: _thinned(each, now, step) for path, each in found.items()}

    def paths(self) -> Collection[str]:
        """Return the values that have a place in the history."""
        return self._paths

    def report(self) -> HistoryStatus:
        """Return the state for `flockmq status`."""
        return HistoryStatus(
            values=len(self._paths),
            left_out=len(self._left_out),
            crowd=crowd_of(self._paths) if self._left_out else "",
            problem=self._problem,
        )

    # On the event loop.

    def _has_place(self, path: str, is_item: bool = False) -> bool:  # noqa: FBT001, FBT002 - a private helper
        if path in self._paths:
            return True
        if len(self._paths) < (ITEMS_UNTIL if is_item else VALUES_MAX):
            self._paths.add(path)
            return True
        since = self._left_out.setdefault(path, self._minute)
        if len(self._left_out) > VALUES_MAX:
            del self._left_out[next(iter(self._left_out))]
        is_regular = since != self._minute and not is_item
        if is_regular and len(self._paths) < VALUES_MAX + NEWCOMERS_MAX:
            self._paths.add(path)  # the file takes it if another value has ended
            return True
        return False

    def _end_minute(self) -> None:
        values = {
            f"{kind}/{device}/{name}/{field}": each.summary()
            for (kind, device, name), fields in self._sums.items()
            for field, each in fields.items()
        }
        for name, total in self._world.snapshot().counts.items():
            if self._has_place(f"count/{name}"):
                values[f"count/{name}"] = Summary(total, total, total)
        for (device, name), hourly in self._world.snapshot().hourly.items():
            if self._has_place(path := f"hourly/{device}/{name}/count"):
                values[path] = Summary(hourly.count, hourly.count, hourly.count)
        self._sums = {}
        if values or self._events:
            self._waiting.append(Minute(self._minute, values, tuple(self._events)))
            self._events.clear()

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        if self._problem and not self._waiting:
            await loop.run_in_executor(self._thread, self._reopen)
        while self._waiting:
            minute = self._waiting[0]
            paths = await loop.run_in_executor(self._thread, self._write_minute, minute)
            if paths is None:
                return  # with the next minute
            if self._waiting and self._waiting[0] is minute:
                self._waiting.popleft()
            if len(paths) < len(self._paths):
                self._paths = paths  # some have expired; those of the present minute come again
                still = self._left_out if len(paths) >= VALUES_MAX else {}
                self._left_out = {path: since for path, since in still.items() if path not in paths}

    # In the thread.

    def _load(self) -> tuple[list[StoredEvent], set[str]]:
        try:
            file = self._opened()
            return file.events(), set(file.paths)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            return [], set()

    def _write_minute(self, minute: Minute) -> set[str] | None:
        """Write a minute, and return the values that have a history; None if that is not possible now."""
        try:
            file = self._opened(to_write=True)
            file.write(minute)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            return None
        self._problem = ""
        return set(file.paths)

    def _read(
        self,
        paths: Collection[str],
        since: int,
        until: int,
        by_hour: bool,  # noqa: FBT001 - an executor passes no names
    ) -> dict[str, dict[int, Summary]]:
        try:
            return self._opened().read(paths, since, until, by_hour=by_hour)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            return {}

    def _reopen(self) -> None:
        """Find out whether the disk can be written again."""
        try:
            self._opened(to_write=True)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
        else:
            self._problem = ""

    def _opened(self, *, to_write: bool = False) -> HistoryFile:
        """Return the open file. If the disk cannot be written, it is only for reading."""
        if self._file is None or (to_write and self._file.is_read_only):
            self._close()
            size = self._hours_max, self._bytes_max
            try:
                self._file = HistoryFile.open(self._path, *size)
            except (sqlite3.Error, OSError) as error:
                if to_write or not is_disk_fault(error):
                    raise
                self._fail(error)
                self._file = HistoryFile(self._path, *size, is_read_only=True)
        return self._file

    def _fail(self, error: Exception) -> None:
        """Close the file, and rename it if it is damaged. It is opened again soon."""
        was_read_only = self._file is not None and self._file.is_read_only
        self._close()
        reason = reason_of(error, self._path.parent)
        is_database_damaged = isinstance(error, sqlite3.Error) and is_damage(error)
        if not was_read_only and (is_database_damaged or isinstance(error, ValueError)):
            try:
                HistoryFile.set_aside(self._path, reason)
            except OSError as other:
                reason = reason_of(other, self._path.parent)
        elif not self._problem:
            logger.warning("the history cannot be written: %s", reason)
        self._problem, self._retry_s = reason, time.monotonic() + RETRY_S

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


def _values(kind: str, payload: bytes) -> Iterable[tuple[str, Any]]:
    """Return the fields of a reading or result."""
    try:
        message = decode(kind, payload) if kind == "inference" else read_fields(payload)
    except PayloadInvalid:  # a junction's reading, with fields of its own that are nested too deep
        return ()
    return results_of(message) if isinstance(message, Inference) else leaves(message, items=True)


def _is_item(field: str) -> bool:
    """Return whether a field is in an array."""
    return any(level.isdecimal() for level in field.split("."))


def _thinned(
    minutes: dict[int, Summary], now: int, step: int
) -> list[tuple[int, float, float, float]]:
    """Sum up each `step` minutes. If these are hours, the latest one has more points, or a new chart would be empty."""
    steps: dict[tuple[int, int], list[Summary]] = {}
    for at, summary in minutes.items():
        size = _RECENT if step >= HOUR and at > now - HOUR else step
        steps.setdefault((at - at % size, size), []).append(summary)
    return [
        (max(0, now - at - size // 2), *merged(each)) for (at, size), each in sorted(steps.items())
    ]
