"""The table with the delivery log's metadata (`delivery_log/store_interface.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import sqlite3

LOG_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS delivery_log (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
"""


def load_values(database: sqlite3.Connection) -> dict[str, bytes]:
    """Load all values."""
    rows = database.execute("SELECT * FROM delivery_log")
    return {name: value for name, value in rows if (type(name), type(value)) == (str, bytes)}


def write_values(database: sqlite3.Connection, values: dict[str, bytes | None]) -> None:
    """Store values, within a transaction; None deletes one."""
    for name, value in values.items():
        if value is None:
            database.execute("DELETE FROM delivery_log WHERE name = ?", (name,))
        else:
            database.execute("INSERT OR REPLACE INTO delivery_log VALUES (?, ?)", (name, value))
