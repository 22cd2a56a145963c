"""Inserts many rows with few statements.

A thread lets go of Python's lock for each statement, and waits for it again while the event loop is busy. Row by row,
the queue of one session made a checkpoint take 0.8 s in a flood, and the next journal took twice the memory (measured).
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Sequence

__all__ = ["insert_rows"]

ROWS_AT_ONCE: Final = 64
"""With up to 15 columns, that is within the 999 values that any SQLite takes. Always as many, since statements are
cached."""
BYTES_AT_ONCE: Final = 256 * 1024
"""SQLite copies the values, and keeps them with the statement."""


def insert_rows(
    database: sqlite3.Connection, statement: str, rows: Sequence[Sequence[object]]
) -> None:
    """Insert rows in order, with a statement for one row that ends with `VALUES (?, ...)`."""
    for_many = statement + f",{statement.rpartition('VALUES')[2]}" * (ROWS_AT_ONCE - 1)
    for start in range(0, len(rows), ROWS_AT_ONCE):
        some = rows[start : start + ROWS_AT_ONCE]
        values = list(chain.from_iterable(some))
        size_bytes = sum(len(each) for each in values if isinstance(each, bytes))
        if len(some) == ROWS_AT_ONCE and size_bytes <= BYTES_AT_ONCE:
            database.execute(for_many, values)
        else:
            database.executemany(statement, some)
