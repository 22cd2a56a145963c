"""Stores other devices' bundles in SQLite, as a bounded queue, if the relay log is configured to be on disk.

The newest bundles are kept, up to STORED_BYTES_MAX and STORED_BUNDLES_MAX. Obsolete ones are deleted before these
limits are reached. The store calls this within a transaction, and calls `on_rollback` if the transaction fails.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.events import RelayedBundle
from flockmq_broker.mesh.limits import CLOCK_MAX, STORED_BUNDLES_MAX, STORED_BYTES_MAX
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3

    from flockmq_broker.mesh.wire.skip import SkippedBundles

_BATCH: Final = 64
"""Rows that are read at a time for eviction; a turn rarely adds more."""


class RelayTable:
    """The table of relayed bundles, and its size."""

    SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS relayed (
    serial INTEGER PRIMARY KEY, head BLOB NOT NULL, body BLOB NOT NULL, expires INTEGER NOT NULL);
"""

    def __init__(self) -> None:
        self._size: tuple[int, int] | None = None
        """Bytes and bundles in the table; None if they have to be counted."""

    def load(self, database: sqlite3.Connection) -> list[RelayedBundle]:
        """Return all bundles, oldest first."""
        rows = database.execute("SELECT head, body, expires FROM relayed ORDER BY serial")
        return [RelayedBundle(*row) for row in rows]

    def clear(self, database: sqlite3.Connection) -> None:
        """Delete all bundles, since the relay log is only in memory now."""
        self._size = None
        database.execute("DELETE FROM relayed")

    def add(self, database: sqlite3.Connection, bundles: list[RelayedBundle]) -> None:
        """Append bundles, and delete the oldest ones beyond the limits."""
        size_bytes, count = self._size or self._measure(database)
        insert_rows(database, "INSERT INTO relayed (head, body, expires) VALUES (?, ?, ?)", bundles)
        size_bytes += sum(len(bundle.head) + len(bundle.body) for bundle in bundles)
        count += len(bundles)
        while size_bytes > STORED_BYTES_MAX or count > STORED_BUNDLES_MAX:
            oldest = database.execute(
                "SELECT serial, length(head) + length(body) FROM relayed ORDER BY serial LIMIT ?",
                (_BATCH,),
            ).fetchall()
            last = 0
            for serial, bundle_bytes in oldest:
                if size_bytes <= STORED_BYTES_MAX and count <= STORED_BUNDLES_MAX:
                    break
                last, size_bytes, count = serial, size_bytes - bundle_bytes, count - 1
            database.execute("DELETE FROM relayed WHERE serial <= ?", (last,))
        self._size = size_bytes, count

    def delete(self, database: sqlite3.Connection, skipped: SkippedBundles) -> None:
        """Delete the bundles that skips have replaced."""
        rows = database.execute("SELECT serial, head FROM relayed").fetchall()
        serials = [serial for serial, head in rows if skipped.covers(head)]
        # One statement, since this thread reacquires the GIL for each.
        database.execute(
            "DELETE FROM relayed WHERE serial IN (SELECT value FROM json_each(?))", (str(serials),)
        )
        self._size = None

    @staticmethod
    def postpone_expiries(database: sqlite3.Connection, step: int) -> None:
        """Move the expiry stamps of all bundles by a step of the clock."""
        database.execute(
            "UPDATE relayed SET expires = min(expires + ?, ?) WHERE expires", (step, CLOCK_MAX)
        )

    def on_rollback(self) -> None:
        """Invalidate the cached size, since a transaction was rolled back."""
        self._size = None

    @staticmethod
    def _measure(database: sqlite3.Connection) -> tuple[int, int]:
        row: tuple[int, int] = database.execute(
            "SELECT coalesce(sum(length(head) + length(body)), 0), count(*) FROM relayed"
        ).fetchone()
        return row
