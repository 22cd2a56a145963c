"""Stores the skips of the mesh's log (`mesh/wire/skip.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.skip import Skip
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3


SKIPS_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS skips (head BLOB NOT NULL, bundles INTEGER NOT NULL, messages INTEGER NOT NULL);
"""


def load_skips(database: sqlite3.Connection) -> list[Skip]:
    """Return all skips. A damaged row is left out, which only leaves a gap in the log."""
    rows = database.execute("SELECT head, bundles, messages FROM skips")
    return [Skip(*row) for row in rows if tuple(map(type, row)) == (bytes, int, int)]


def write_skips(database: sqlite3.Connection, skips: list[Skip]) -> None:
    """Replace all skips."""
    database.execute("DELETE FROM skips")
    insert_rows(database, "INSERT INTO skips VALUES (?, ?, ?)", skips)
