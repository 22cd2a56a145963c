"""Stores the graves of retained values (`mesh/retained/graves.py`). Releases up to 0.7.0 ignore this table."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.retained.graves import GRAVE_BYTES, bucket_of, with_grave
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable

    from flockmq_broker.mesh.retained.graves import Grave

__all__ = ["GRAVES_SCHEMA", "load_graves", "write_graves"]

GRAVES_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS graves (number INTEGER PRIMARY KEY, bucket BLOB NOT NULL);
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


def _intact(rows: Iterable[tuple[int, object]]) -> dict[int, bytes]:
    """Leave out damaged buckets. Neighbours send their graves again."""
    return {
        number: bucket
        for number, bucket in rows
        if isinstance(bucket, bytes) and not len(bucket) % GRAVE_BYTES
    }
