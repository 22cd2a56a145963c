"""Records readings and events: the minimum, mean and maximum of each value, once a minute.

Every reading is included, so a short peak shows in the maximum. The event loop only aggregates; a thread writes and
reads the file. The recorded values are the numbers and booleans in the readings of all devices (also if sent as
strings), the fleet's counts, and hourly counts.

Times come from the device's hybrid clock, which is right even on a board without a clock battery. A clock jump only
changes the time of a minute. While the disk cannot be written, the last hour is buffered in memory and the file stays
readable. A damaged file is replaced by a new one. `flockmq status` shows either problem.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.history.blocks import ValueSummary, merged
from flockmq.features.history.database import (
    HOUR,
    HistoryFile,
    MinuteRecord,
    StoredEvent,
)
from flockmq.features.history.limits import (
    EVENTS_MAX,
    ITEMS_UNTIL,
    NEWCOMERS_MAX,
    OWN_TIME,
    VALUES_MAX,
    WAITING_MAX,
)
from flockmq_agent.contract.messages import Inference, PayloadInvalid, decode, read_fields
from flockmq_agent.contract.text.written_values import is_id_field, value_of
from flockmq_agent.core.reports.fields import HistoryStatus
from flockmq_agent.world.values.paths import leaves, results_of
from flockmq_broker.api.runtime import (
    describe_common_prefix,
    describe_disk_error,
    get_logger,
    is_damage,
    is_disk_fault,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

    from flockmq_agent.core.optional_names.stops import StoredStop
    from flockmq_agent.world.reducer import World

logger = get_logger(__name__)

FILE: Final = "history.sqlite"
_MINUTE_MS: Final = 60_000
RETRY_S: Final = 5.0
"""Retry interval for a disk that could not be written. The value is an estimate, not measured."""
_LARGEST: Final = 1e300
"""Largest recorded magnitude. Sums of larger values could overflow to infinity."""


class Series(msgspec.Struct, frozen=True):
    """How one value has changed."""

    now: int
    """The present minute on this device's clock, in minutes since 1970."""
    step: int
    """How many minutes each point summarises. A step without readings has no point."""
    points: list[tuple[int, float, float, float]]
    """Minutes from the point's start to `now`, minimum, mean and maximum; oldest first."""


class _Aggregate:
    """Running minimum, maximum and sum of one value in the current minute."""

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

    def summary(self) -> ValueSummary:
        return ValueSummary(float(self.low), self.total / self.number, float(self.high))


class HistoryRecorder:
    """Records the history of one device.

    Args:
        folder: The device's state folder.
        world: The device's world.
        wall_ms: Returns milliseconds since 1970.
        days: How long readings and events are kept.
        mb: Maximum size of the file, in megabytes.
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
        """Used only by the history thread."""
        self._minute = 0
        self._sums: dict[tuple[str, str, str], dict[str, _Aggregate]] = {}
        """The aggregates of the current minute, by (kind, device, name) and then by field."""
        self._events: deque[StoredEvent] = deque(maxlen=EVENTS_MAX)
        self._stops: list[StoredStop] = []
        """The stops of the current minute, which `StopLog` limits."""
        self._unwritten: deque[MinuteRecord] = deque(maxlen=WAITING_MAX)
        self._paths: set[str] = set()
        """The paths of the values that have a slot in the history."""
        self._left_out: dict[str, int] = {}
        """A bounded set of paths that got no slot, each with the minute in which that first happened."""
        self._writing: asyncio.Future[None] | None = None
        self._problem = ""
        self._retry_s = 0.0
        """When to try the disk again, on the monotonic clock."""

    async def start(self) -> list[StoredEvent]:
        """Open the file, and return the newest events of earlier runs."""
        loop = asyncio.get_running_loop()
        events, self._paths = await loop.run_in_executor(self._thread, self._load)
        return events

    async def stop(self) -> None:
        """Write the unfinished current minute, and close the file."""
        self._end_minute()
        await self._write()
        await asyncio.get_running_loop().run_in_executor(self._thread, self._close)
        self._thread.shutdown(wait=False)

    def take(self, kind: str, device: str, name: str, payload: bytes) -> None:
        """Record a reading that the world has just applied, or a model result if `kind` is `inference`."""
        sums = self._sums.setdefault((kind, device, name), {})
        for field, raw in _values(kind, payload):
            is_text = isinstance(raw, str) and not is_id_field(field)
            value: Any = value_of(raw) if is_text else raw
            is_number = isinstance(value, int | float) and -_LARGEST < value < _LARGEST
            if not is_number or field == OWN_TIME:
                continue
            field_sum = sums.get(field)
            if field_sum is not None:
                field_sum.add(value)
            elif self._acquire_slot(f"{kind}/{device}/{name}/{field}", _is_item(field)):
                sums[field] = _Aggregate(value)

    def add_event(self, kind: str, level: str, text: str) -> None:
        """Record an event with the current time."""
        self._events.append(StoredEvent(self._wall_ms(), kind, level, text))

    def add_stop(self, stop: StoredStop) -> None:
        """Record a stop."""
        self._stops.append(stop)

    async def read_stops(self, before_ms: int, count: int) -> list[StoredStop]:
        """Return the newest stops before a time, also unwritten ones. Raise `OSError` if the file cannot be read."""
        unwritten = [stop for minute in self._unwritten for stop in minute.stops] + self._stops
        loop = asyncio.get_running_loop()
        stored = await loop.run_in_executor(self._thread, self._read_stops, before_ms, count)
        both = dict.fromkeys(stored + unwritten)  # a minute may have been written meanwhile
        earlier = (stop for stop in both if stop.at_ms < before_ms)
        return sorted(earlier, key=lambda stop: stop.at_ms)[-count:]

    def tick(self) -> None:
        """Write the last minute if it has ended. Call about once a second."""
        minute = self._wall_ms() // _MINUTE_MS
        has_ended = self._minute not in {0, minute}
        if has_ended:
            self._end_minute()
        must_retry = self._problem and time.monotonic() >= self._retry_s
        if (has_ended or must_retry) and (self._writing is None or self._writing.done()):
            self._writing = asyncio.ensure_future(self._write())
        self._minute = minute

    async def read(self, paths: Collection[str], minutes: int, points: int) -> dict[str, Series]:
        """Return the time series of the given values, by path.

        The resolution depends on the time since a value's first minute in the range, so a new value has fine points in
        every range.

        Args:
            paths: The paths of the values, such as `sensor/pump/motor/rms`.
            minutes: How far to look back.
            points: Into how many steps that time may be divided.
        """
        now = self._wall_ms() // _MINUTE_MS
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(
            self._thread, self._read_series, paths, now - minutes, now, points
        )

    def paths(self) -> Collection[str]:
        """Return the paths of the values that have a slot in the history."""
        return self._paths

    def report(self) -> HistoryStatus:
        """Return the state for `flockmq status`."""
        return HistoryStatus(
            values=len(self._paths),
            left_out=len(self._left_out),
            crowd=describe_common_prefix(self._paths) if self._left_out else "",
            problem=self._problem,
        )

    # On the event loop.

    def _acquire_slot(self, path: str, is_item: bool = False) -> bool:  # noqa: FBT001, FBT002 - only this class calls the method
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
            self._paths.add(path)  # the file accepts it if a silent value can be evicted
            return True
        return False

    def _end_minute(self) -> None:
        values = {
            f"{kind}/{device}/{name}/{field}": field_sum.summary()
            for (kind, device, name), fields in self._sums.items()
            for field, field_sum in fields.items()
        }
        for name, total in self._world.snapshot().counts.items():
            path = f"count/{name}"
            if path in self._paths or (total and self._acquire_slot(path)):
                values[path] = ValueSummary(total, total, total)
        for (device, name), hourly in self._world.snapshot().hourly.items():
            if self._acquire_slot(path := f"hourly/{device}/{name}/count"):
                values[path] = ValueSummary(hourly.count, hourly.count, hourly.count)
        self._sums = {}
        if values or self._events or self._stops:
            self._unwritten.append(
                MinuteRecord(self._minute, values, tuple(self._events), self._stops)
            )
            self._stops = []
            self._events.clear()

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        if self._problem and not self._unwritten:
            await loop.run_in_executor(self._thread, self._reopen)
        while self._unwritten:
            minute = self._unwritten[0]
            paths = await loop.run_in_executor(self._thread, self._write_minute, minute)
            if paths is None:
                return  # retried later
            if self._unwritten and self._unwritten[0] is minute:
                self._unwritten.popleft()
            if len(paths) < len(self._paths):
                self._paths = paths  # some have expired; those still active are added again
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

    def _write_minute(self, minute: MinuteRecord) -> set[str] | None:
        """Write a minute and return the paths that have a history; None if the write failed."""
        try:
            file = self._opened(to_write=True)
            file.write(minute)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            return None
        self._problem = ""
        return set(file.paths)

    def _read_series(
        self, paths: Collection[str], since: int, now: int, points: int
    ) -> dict[str, Series]:
        by_hour = _step(since, now, points) >= HOUR

        def step_of(summaries: Iterable[int]) -> int:
            return _step(min(summaries, default=since), now, points)

        try:
            file = self._opened()
            found = file.read(paths, since, now, by_hour=by_hour)
            if by_hour and (new := [path for path in found if step_of(found[path]) < HOUR]):
                first = min(min(found[path]) for path in new)
                found |= file.read(new, first, now)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            return {}
        return {path: _series(each, now, step_of(each)) for path, each in found.items()}

    def _read_stops(self, before_ms: int, count: int) -> list[StoredStop]:
        try:
            return self._opened().stops(before_ms, count)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
            raise OSError(f"the history cannot be read: {self._problem}") from None

    def _reopen(self) -> None:
        """Check whether the disk can be written again."""
        try:
            self._opened(to_write=True)
        except (sqlite3.Error, OSError, ValueError) as error:
            self._fail(error)
        else:
            self._problem = ""

    def _opened(self, *, to_write: bool = False) -> HistoryFile:
        """Return the open file, which is read-only if the disk cannot be written."""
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
        """Handle an error: close the file, rename it if it is damaged, and schedule a retry."""
        was_read_only = self._file is not None and self._file.is_read_only
        self._close()
        reason = describe_disk_error(error, self._path.parent)
        is_database_damaged = isinstance(error, sqlite3.Error) and is_damage(error)
        if not was_read_only and (is_database_damaged or isinstance(error, ValueError)):
            try:
                HistoryFile.set_aside(self._path, reason)
            except OSError as other:
                reason = describe_disk_error(other, self._path.parent)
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
    except PayloadInvalid:  # a junction's reading whose extra fields are nested too deeply
        return ()
    return results_of(message) if isinstance(message, Inference) else leaves(message, items=True)


def _is_item(field: str) -> bool:
    """Return whether a field is in an array."""
    return any(level.isdecimal() for level in field.split("."))


def _step(since: int, now: int, points: int) -> int:
    """Return the minutes of one point: a divisor or a multiple of an hour, so that no stored hour is split."""
    step = max(1, math.ceil((now - since) / points))
    while HOUR % step and step % HOUR:
        step += 1
    return step


def _series(minutes: dict[int, ValueSummary], now: int, step: int) -> Series:
    """Merge the summaries of each `step` minutes into one point."""
    steps: dict[int, list[ValueSummary]] = {}
    for at, summary in minutes.items():
        steps.setdefault(at - at % step, []).append(summary)
    return Series(now, step, [(now - at, *merged(each)) for at, each in sorted(steps.items())])
