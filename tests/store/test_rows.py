"""Rows that are inserted together are the same as one by one."""

import sqlite3
from contextlib import closing

import pytest

from flockmq.broker.store.rows import BYTES_AT_ONCE, ROWS_AT_ONCE, insert_rows


@pytest.mark.parametrize(
    ("count", "size_bytes", "statements"),
    [
        (0, 10, 0),
        (2 * ROWS_AT_ONCE + 3, 10, 2 + 3),
        (ROWS_AT_ONCE, BYTES_AT_ONCE // 10, ROWS_AT_ONCE),
    ],
)
def test_small_rows_share_statements_and_the_last_of_a_key_counts(count, size_bytes, statements):
    rows = [(number // 2, bytes([number]) * size_bytes) for number in range(count)]
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.execute("CREATE TABLE t (key PRIMARY KEY, value)")
        executed = []
        database.set_trace_callback(executed.append)
        insert_rows(database, "INSERT OR REPLACE INTO t VALUES (?, ?)", rows)
        assert len(executed) == statements
        assert dict(database.execute("SELECT * FROM t")) == dict(rows)
