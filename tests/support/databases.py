"""SQLite in memory, for harnesses that are dropped without being closed."""

import sqlite3


class _ClosedWhenDropped(sqlite3.Connection):
    def __del__(self):
        self.close()  # Python 3.13 warns otherwise, which fails whichever test runs then


def memory_database(**options):
    """Return an empty database that needs no closing."""
    return sqlite3.connect(
        ":memory:", factory=_ClosedWhenDropped, check_same_thread=False, **options
    )
