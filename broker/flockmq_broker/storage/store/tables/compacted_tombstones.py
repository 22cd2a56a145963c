"""Stores compacted tombstones (`mesh/retained/compacted_tombstones.py`), and the values that may have lost theirs.

The table `graves` keeps its released name. It has one row for each bucket of compacted tombstones. Releases up to 0.7.0
ignore it.

The table `returned` has the old values whose deletion may have been forgotten (`mesh/retained/returned_values.py`).
Releases up to 0.8.0 ignore it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.retained.compacted_tombstones import (
    TOMBSTONE_BYTES,
    bucket_of,
    with_tombstone,
)
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

    from flockmq_broker.mesh.retained.compacted_tombstones import CompactedTombstone

COMPACTED_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS graves (number INTEGER PRIMARY KEY, bucket BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS returned (
    topic TEXT PRIMARY KEY, clock INTEGER NOT NULL, arrived INTEGER NOT NULL) WITHOUT ROWID;
"""


def load_compacted(database: sqlite3.Connection) -> dict[int, bytes]:
    """Return all buckets by number."""
    return _intact(database.execute("SELECT number, bucket FROM graves"))


def write_compacted(database: sqlite3.Connection, tombstones: list[CompactedTombstone]) -> None:
    """Merge compacted tombstones into their buckets."""
    numbers = str(sorted({bucket_of(key) for _, key, _ in tombstones}))
    query = "SELECT number, bucket FROM graves WHERE number IN (SELECT value FROM json_each(?))"
    buckets = _intact(database.execute(query, (numbers,)))
    for tombstone in tombstones:
        number = bucket_of(tombstone[1])
        buckets[number] = with_tombstone(buckets.get(number, b""), tombstone)
    insert_rows(database, "INSERT OR REPLACE INTO graves VALUES (?, ?)", list(buckets.items()))


def load_returned(database: sqlite3.Connection) -> dict[str, tuple[int, int]]:
    """Return the stamp and the time of arrival of each intact returned value, the earliest first."""
    rows = database.execute("SELECT topic, clock, arrived FROM returned ORDER BY arrived")
    return {row[0]: row[1:] for row in rows if tuple(map(type, row)) == (str, int, int)}


def write_returned(database: sqlite3.Connection, returned: dict[str, tuple[int, int]]) -> None:
    """Replace all returned values."""
    database.execute("DELETE FROM returned")
    rows = [(topic, *stamps) for topic, stamps in returned.items()]
    insert_rows(database, "INSERT INTO returned VALUES (?, ?, ?)", rows)


def _intact(rows: Iterable[tuple[int, object]]) -> dict[int, bytes]:
    """Leave out damaged buckets. Neighbours send those tombstones again."""
    return {
        number: bucket
        for number, bucket in rows
        if isinstance(bucket, bytes) and not len(bucket) % TOMBSTONE_BYTES
    }
