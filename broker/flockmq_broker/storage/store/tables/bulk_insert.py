"""Bulk inserts for SQLite: many rows with few statements.

A thread releases the GIL for each statement, and waits for it again while the event loop is busy. Row by row, the queue
of one session made a checkpoint take 0.8 s in a flood, and the next journal took twice the memory (measured).
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Sequence

ROWS_AT_ONCE: Final = 64
"""Rows per statement. With up to 15 columns this stays within the 999 parameters that every SQLite accepts. The number
is fixed because statements are cached."""
BYTES_AT_ONCE: Final = 256 * 1024
"""Maximum blob bytes per statement: SQLite copies the values, and keeps them with the cached statement."""


def insert_rows(
    database: sqlite3.Connection, statement: str, rows: Sequence[Sequence[object]]
) -> None:
    """Insert rows in order. `statement` inserts one row, and must end with `VALUES (?, ...)`."""
    for_many = statement + f",{statement.rpartition('VALUES')[2]}" * (ROWS_AT_ONCE - 1)
    for start in range(0, len(rows), ROWS_AT_ONCE):
        chunk = rows[start : start + ROWS_AT_ONCE]
        values = list(chain.from_iterable(chunk))
        size_bytes = sum(len(value) for value in values if isinstance(value, bytes))
        if len(chunk) == ROWS_AT_ONCE and size_bytes <= BYTES_AT_ONCE:
            database.execute(for_many, values)
        else:
            database.executemany(statement, chunk)
