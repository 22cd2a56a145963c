"""Stores the graves of retained values (`mesh/retained/graves.py`). Releases up to 0.7.0 ignore this table.

The table `returned` has the values whose graves may be missing (`mesh/retained/returned_values.py`). Releases up to
0.8.0 ignore it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.retained.graves import GRAVE_BYTES, bucket_of, with_grave
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

    from flockmq_broker.mesh.retained.graves import Grave

__all__ = ["GRAVES_SCHEMA", "load_graves", "load_returned", "write_graves", "write_returned"]

GRAVES_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS graves (number INTEGER PRIMARY KEY, bucket BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS returned (
    topic TEXT PRIMARY KEY, clock INTEGER NOT NULL, arrived INTEGER NOT NULL) WITHOUT ROWID;
"""


def load_graves(database: sqlite3.Connection) -> dict[int, bytes]:
    """Return all buckets by number."""
    return _intact(database.execute("SELECT number, bucket FROM graves"))


def write_graves(database: sqlite3.Connection, graves: list[Grave]) -> None:
    """Merge graves into their buckets."""
    numbers = str(sorted({bucket_of(key) for _, key, _ in graves}))
    query = "SELECT number, bucket FROM graves WHERE number IN (SELECT value FROM json_each(?))"
    buckets = _intact(database.execute(query, (numbers,)))
    for grave in graves:
        number = bucket_of(grave[1])
        buckets[number] = with_grave(buckets.get(number, b""), grave)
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
    """Leave out damaged buckets. Neighbours send their graves again."""
    return {
        number: bucket
        for number, bucket in rows
        if isinstance(bucket, bytes) and not len(bucket) % GRAVE_BYTES
    }
