"""The history file: an SQLite time-series database in the device's state folder.

Theory of operation. Each minute is one row with all values. When an hour ends, its minutes are repacked into one block
per value, stored with the summary of the hour; blocks take half the space and are quick to read. Hours are numbered in
the order of recording, and the oldest are deleted when there are too many or the file is too large. A clock jump
therefore deletes nothing: it only gives some hours a wrong time.

This module decides how much history is kept. Only one thread may use a file at a time. Failures raise `sqlite3.Error`
or `OSError`, and a failed write may be retried. `open` renames a damaged file. Only the newest damaged file is kept,
because each may be as large as the history itself.
"""

from __future__ import annotations

import os
import sqlite3
from collections import defaultdict
from contextlib import closing
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.history.blocks import ValueSummary, merged, pack, unpack
from flockmq.features.history.limits import (
    EVENTS_MAX,
    LOG_PAGES,
    SILENT_HOURS,
    SLOTS,
    SPARE_BYTES,
    STEP_VALUES,
    STOPS_BYTES_MAX,
    VACUUM_PAGES,
    VALUES_MAX,
)
from flockmq_agent.core.optional_names.stops import StoredStop
from flockmq_broker.api.runtime import damaged_files, get_logger, is_damage, set_aside

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Iterator, Mapping, Sequence
    from pathlib import Path

logger = get_logger(__name__)

VERSION: Final = 1
"""A new table needs no new version: earlier releases ignore it."""
HOUR: Final = 60
_SCHEMA: Final = f"""
BEGIN;
CREATE TABLE IF NOT EXISTS value (slot INTEGER PRIMARY KEY, path TEXT UNIQUE, hour INTEGER);
CREATE TABLE IF NOT EXISTS hour (id INTEGER PRIMARY KEY, at INTEGER);
CREATE TABLE IF NOT EXISTS minute (id INTEGER PRIMARY KEY, at INTEGER, content BLOB);
CREATE TABLE IF NOT EXISTS block (id INTEGER PRIMARY KEY, low REAL, mean REAL, high REAL, content BLOB);
CREATE TABLE IF NOT EXISTS event
    (id INTEGER PRIMARY KEY, hour INTEGER, at_ms INTEGER, kind TEXT, level TEXT, text TEXT);
CREATE TABLE IF NOT EXISTS stop (id INTEGER PRIMARY KEY, hour INTEGER, at_ms INTEGER, content BLOB);
CREATE INDEX IF NOT EXISTS stop_time ON stop (at_ms, hour);
PRAGMA user_version = {VERSION};
COMMIT;
"""


class StoredEvent(NamedTuple):
    """An event as it is stored in the history file."""

    at_ms: int
    """Milliseconds since 1970."""
    kind: str
    level: str
    text: str


class MinuteRecord(NamedTuple):
    """The values and events recorded in one minute."""

    at: int
    """Minutes since 1970."""
    values: Mapping[str, ValueSummary]
    """The summary of each value, by path."""
    events: Sequence[StoredEvent]
    stops: Sequence[StoredStop] = ()


class HistoryFile:
    """An open history file.

    Args:
        path: The file; created if it is missing.
        hours_max: Maximum number of hours to keep.
        bytes_max: Maximum size of the file.
        is_read_only: Whether to open the file read-only, because the disk cannot be written.

    Raises:
        sqlite3.Error: The file is damaged or has another version, or the disk cannot be written.
        OSError: The file cannot be opened.
    """

    def __init__(
        self, path: Path, hours_max: int, bytes_max: int, *, is_read_only: bool = False
    ) -> None:
        self._hours_max = hours_max
        self._bytes_max = max(bytes_max - SPARE_BYTES, SPARE_BYTES)
        self.is_read_only = is_read_only
        target = str(path)
        if is_read_only:
            target = f"{path.absolute().as_uri()}?{_read_only_option(path)}"
        else:
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))  # only this user may read it
        self._connection = sqlite3.connect(
            target, timeout=1.0, check_same_thread=False, uri=is_read_only
        )
        try:
            if not is_read_only:
                self._prepare()
            self._slots: dict[str, int] = dict(
                self._connection.execute("SELECT path, slot FROM value")
            )
        except BaseException:
            self._connection.close()
            raise

    @classmethod
    def open(cls, path: Path, hours_max: int, bytes_max: int) -> HistoryFile:
        """Open a history file, or start a new one if the file is damaged."""
        try:
            return cls(path, hours_max, bytes_max)
        except (sqlite3.Error, ValueError) as error:
            if isinstance(error, sqlite3.Error) and not is_damage(error):
                raise
            cls.set_aside(path, str(error))
            return cls(path, hours_max, bytes_max)

    @staticmethod
    def set_aside(path: Path, reason: str) -> None:
        """Rename a damaged, closed history file, and delete any that was set aside earlier."""
        for earlier in damaged_files(path.parent):
            if earlier.name.startswith(path.name):
                logger.warning("%s is deleted, since there is a newer one", earlier)
                earlier.unlink(missing_ok=True)
        for part in (path, path.with_name(f"{path.name}-wal")):
            if part.exists() and part.stat().st_size:
                set_aside(part, reason, "a new history begins")
            part.unlink(missing_ok=True)
        path.with_name(f"{path.name}-shm").unlink(missing_ok=True)

    def _prepare(self) -> None:
        connection = self._connection
        connection.execute("PRAGMA auto_vacuum = INCREMENTAL")  # affects only a new file
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute(
            "PRAGMA synchronous = NORMAL"
        )  # a power cut may cost minutes, not the file
        connection.execute(f"PRAGMA wal_autocheckpoint = {LOG_PAGES}")
        connection.execute(f"PRAGMA journal_size_limit = {LOG_PAGES * 4096}")
        version = self._query_int("PRAGMA user_version")
        if version not in (0, VERSION):
            raise sqlite3.DatabaseError(f"its version is {version}, not {VERSION}")
        connection.executescript(_SCHEMA)
        self._in_hour: set[int] = set()
        """Slots that were written in the latest hour. Writes from before this start may be missing."""
        self._enforce_limits()

    @property
    def paths(self) -> Collection[str]:
        """The paths of all values that have a history."""
        return self._slots.keys()

    def close(self) -> None:
        """Close the file."""
        self._connection.close()

    # Writing.

    def write(self, minute: MinuteRecord) -> None:
        """Append a minute, and delete the oldest data if a limit is exceeded."""
        at = minute.at - minute.at % HOUR
        latest = self._connection.execute(
            "SELECT id, at FROM hour ORDER BY id DESC LIMIT 1"
        ).fetchone()
        if latest is not None and latest[1] != at:
            self._pack_hour(latest[0])
        self._enforce_limits()
        with self._connection as connection:
            if latest is None or latest[1] != at:
                hour = connection.execute("INSERT INTO hour (at) VALUES (?)", (at,)).lastrowid or 0
            else:
                hour = latest[0]
            slots = self._with_slots(minute.values, hour)
            if slots:
                connection.execute(
                    "INSERT INTO minute (at, content) VALUES (?, ?)", (minute.at, pack(slots))
                )
            connection.executemany(
                "INSERT INTO event (hour, at_ms, kind, level, text) VALUES (?, ?, ?, ?, ?)",
                ((hour, *event) for event in minute.events),
            )
            connection.executemany(
                "INSERT INTO stop (hour, at_ms, content) VALUES (?, ?, ?)",
                ((hour, *stop) for stop in minute.stops),
            )

    def _with_slots(self, values: Mapping[str, ValueSummary], hour: int) -> dict[int, ValueSummary]:
        """Return the values keyed by slot. New values get a slot if one is free or can be freed."""
        added = [path for path in values if path not in self._slots]
        taken = set(self._slots.values())
        free = [slot for slot in range(VALUES_MAX) if slot not in taken] if added else []
        if len(added) > len(free):
            free += self._evict_silent(len(added) - len(free), hour)
        for path, slot in zip(added, free, strict=False):
            self._connection.execute("INSERT INTO value VALUES (?, ?, ?)", (slot, path, hour))
            self._slots[path] = slot
        by_slot = {
            self._slots[path]: summary for path, summary in values.items() if path in self._slots
        }
        self._connection.executemany(
            "UPDATE value SET hour = ? WHERE slot = ?",
            ((hour, slot) for slot in by_slot.keys() - self._in_hour),
        )
        self._in_hour |= by_slot.keys()
        return by_slot

    def _evict_silent(self, number: int, hour: int) -> list[int]:
        """Evict up to `number` values that have been silent for a day, and return their slots."""
        silent = self._connection.execute(
            "SELECT slot, path FROM value WHERE hour <= ? ORDER BY "
            "EXISTS (SELECT 1 FROM block WHERE id = (value.hour - ?) * ? + slot), hour LIMIT ?",
            (hour - SILENT_HOURS, SILENT_HOURS, SLOTS, number),
        ).fetchall()
        for slot, path in silent:
            self._connection.execute(
                "DELETE FROM block WHERE id IN (SELECT id * ? + ? FROM hour)", (SLOTS, slot)
            )
            self._connection.execute("DELETE FROM value WHERE slot = ?", (slot,))
            del self._slots[path]
        return [slot for slot, _ in silent]

    def _pack_hour(self, hour: int) -> None:
        """Replace the minute rows of a finished hour with one block per value.

        The operation is idempotent: after an interruption it is repeated as a whole.
        """
        summaries: defaultdict[int, defaultdict[int, list[ValueSummary]]]
        summaries = defaultdict(lambda: defaultdict(list))
        for at, slot, summary in self._minutes():
            summaries[slot][at % HOUR].append(summary)
        slots = sorted(summaries)
        for start in range(0, len(slots), STEP_VALUES):
            self._enforce_limits()
            blocks = []
            for slot in slots[start : start + STEP_VALUES]:
                minutes = {at: merged(all_) for at, all_ in summaries[slot].items()}
                summary = merged([*minutes.values()])
                blocks.append((hour * SLOTS + slot, *summary, pack(minutes)))
            with self._connection as connection:
                connection.executemany(
                    "INSERT OR REPLACE INTO block VALUES (?, ?, ?, ?, ?)", blocks
                )
        with self._connection as connection:
            connection.execute("DELETE FROM minute")
        self._in_hour = set()

    def _enforce_limits(self) -> None:
        """Delete the oldest hours while there are too many or the file is too large, then shrink the file."""
        while self._query_int("SELECT count(*) FROM hour") > self._hours_max or self._is_full():
            if not self._delete_oldest():
                break
        while (
            self._query_int("PRAGMA page_count") * self._page_bytes > self._bytes_max + SPARE_BYTES
        ):
            before = self._query_int("PRAGMA page_count")
            self._connection.execute(f"PRAGMA incremental_vacuum({VACUUM_PAGES})").fetchall()
            if self._query_int("PRAGMA page_count") >= before:
                break

    def _delete_oldest(self) -> bool:
        """Delete the oldest hour, or the oldest stop or minute of the only hour. Return False if there is none."""
        with self._connection as connection:
            hours = connection.execute("SELECT id FROM hour ORDER BY id LIMIT 2").fetchall()
            if len(hours) < 2:
                oldest = (
                    "DELETE FROM stop WHERE id = (SELECT min(id) FROM stop)",
                    "DELETE FROM minute WHERE id = (SELECT min(id) FROM minute)",
                )
                return any(connection.execute(statement).rowcount for statement in oldest)
            hour = hours[0][0]
            connection.execute("DELETE FROM block WHERE id < ?", ((hour + 1) * SLOTS,))
            connection.execute("DELETE FROM event WHERE hour <= ?", (hour,))
            connection.execute(
                "DELETE FROM stop WHERE id IN (SELECT id FROM stop WHERE hour <= ?)", (hour,)
            )
            connection.execute("DELETE FROM value WHERE hour <= ?", (hour,))
            connection.execute("DELETE FROM hour WHERE id <= ?", (hour,))
        self._slots = dict(self._connection.execute("SELECT path, slot FROM value"))
        return True

    def _is_full(self) -> bool:
        pages = self._query_int("PRAGMA page_count") - self._query_int("PRAGMA freelist_count")
        return pages * self._page_bytes > self._bytes_max

    @property
    def _page_bytes(self) -> int:
        return self._query_int("PRAGMA page_size")

    # Reading.

    def read(
        self, paths: Collection[str], since: int, until: int, *, by_hour: bool = False
    ) -> dict[str, dict[int, ValueSummary]]:
        """Return the per-minute summaries of `paths` from `since` to `until`, in minutes since 1970.

        With `by_hour`, each hour is a single summary at its first minute, which is 50 times faster to read.
        """
        slots = {self._slots[path]: path for path in paths if path in self._slots}
        summaries: defaultdict[int, defaultdict[int, list[ValueSummary]]]
        summaries = defaultdict(lambda: defaultdict(list))
        columns = "low, mean, high" if by_hour else "content"
        block = f"SELECT {columns} FROM block WHERE id = ?"  # noqa: S608 - `columns` is one of two constants
        hours = "SELECT id, at FROM hour WHERE at > ? AND at <= ?"
        for hour, start in self._connection.execute(hours, (since - HOUR, until)).fetchall():
            for slot in slots:
                row = self._connection.execute(block, (hour * SLOTS + slot,)).fetchone()
                if row is None:
                    continue
                if by_hour:
                    summaries[slot][start].append(ValueSummary(*row))
                    continue
                for at, summary in unpack(row[0]):
                    summaries[slot][start + at].append(summary)
        for at, slot, summary in self._minutes(slots):
            summaries[slot][at - at % HOUR if by_hour else at].append(summary)
        return {
            path: {
                at: merged(summaries[slot][at])
                for at in sorted(summaries[slot])
                if since <= at <= until
            }
            for slot, path in slots.items()
        }

    def events(self) -> list[StoredEvent]:
        """Return the newest events, in chronological order."""
        newest = "SELECT at_ms, kind, level, text FROM event ORDER BY id DESC LIMIT ?"
        return [StoredEvent(*row) for row in self._connection.execute(newest, (EVENTS_MAX,))][::-1]

    def stops(self, before_ms: int, count: int) -> list[StoredStop]:
        """Return the newest stops before a time that fill a response, in chronological order."""
        if not self._query_int("SELECT count(*) FROM sqlite_master WHERE name = 'stop'"):
            return []  # the file of an earlier release, on a read-only disk
        newest = (
            "SELECT at_ms, content FROM stop WHERE at_ms < ? ORDER BY at_ms DESC, id DESC LIMIT ?"
        )
        stops, size = [], 0
        with closing(self._connection.execute(newest, (before_ms, count))) as rows:
            while size < STOPS_BYTES_MAX and (row := rows.fetchone()):
                stops.append(StoredStop(*row))
                size += len(stops[-1].content)
        return stops[::-1]

    def _minutes(
        self, slots: Container[int] | None = None
    ) -> Iterator[tuple[int, int, ValueSummary]]:
        """Yield (minute, slot, summary) for the minute rows of the latest hour."""
        for at, content in self._connection.execute("SELECT at, content FROM minute ORDER BY id"):
            for slot, summary in unpack(content, slots):
                yield at, slot, summary

    def _query_int(self, query: str) -> int:
        return int(self._connection.execute(query).fetchone()[0])


def _read_only_option(path: Path) -> str:
    """Return SQLite's URI option for a read-only disk. With an empty WAL, SQLite needs no auxiliary files."""
    try:
        has_changes = path.with_name(f"{path.name}-wal").stat().st_size > 0
    except FileNotFoundError:
        has_changes = False
    return "mode=ro" if has_changes else "immutable=1"
