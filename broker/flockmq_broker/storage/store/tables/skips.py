"""Stores the skips of the mesh's log (`mesh/wire/skip.py`), and tells which stored bundles they have replaced."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.bundle import InvalidBundleError, decode_header
from flockmq_broker.mesh.wire.skip import Skip
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3

    from flockmq_broker.mesh.wire.bundle import Position, Stream

__all__ = ["SKIPS_SCHEMA", "SkippedBundles", "load_skips", "write_skips"]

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


class SkippedBundles:
    """The set of bundles that some skips cover."""

    def __init__(self, skips: list[Skip]) -> None:
        self._by_stream: dict[Stream, list[tuple[Position, int]]] = {}
        """The last position and the length of each skip, in order."""
        for skip in skips:
            header = decode_header(skip.head)
            self._by_stream.setdefault(header.stream, []).append((header.position, skip.bundles))
        for spans in self._by_stream.values():
            spans.sort()

    def covers(self, head: bytes) -> bool:
        """Return whether a skip covers the bundle with this encoded header."""
        try:
            header = decode_header(head)
        except InvalidBundleError:
            return False  # the next boot counts it
        spans = self._by_stream.get(header.stream, [])
        at = bisect_left(spans, (header.position, 0))
        if at == len(spans):
            return False
        (incarnation, last), bundles = spans[at]
        return header.position > (incarnation, last - bundles)
