"""Rows that are inserted together are the same as one by one."""

import sqlite3
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.storage.store.tables.bulk_insert import BYTES_AT_ONCE, ROWS_AT_ONCE, insert_rows


@pytest.mark.slow_cases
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


def test_rows_for_many_sessions_write_no_more_together(tmp_path, monkeypatch):
    """SQLite notes the pages that a statement with several rows changes, by default in a temporary file."""

    def written_bytes():
        return int(Path("/proc/thread-self/io").read_text().split("wchar:")[1].split()[0])

    def checkpoint_bytes(folder):
        with closing(Store(folder)) as store:
            store.boot()
            for serials in (range(30), [30]):
                rows = product(map(str, range(ROWS_AT_ONCE)), serials)
                queued = [("queue", (*row, 0, 0, 2, b"\0\1t", bytes(100))) for row in rows]
                store.commit(None, SessionChanges(False, True, queued))
                before = written_bytes()
                store.checkpoint()
            return written_bytes() - before

    together = checkpoint_bytes(tmp_path / "together")
    monkeypatch.setattr("flockmq_broker.storage.store.tables.bulk_insert.BYTES_AT_ONCE", 0)
    assert together == checkpoint_bytes(tmp_path / "singly")
