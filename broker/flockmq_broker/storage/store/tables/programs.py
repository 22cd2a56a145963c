"""Stores the bundles of the programs that link to this device, which have no disk of their own.

The mesh decides when they are deleted (`mesh/delivery/log_writer.py`). The table also keeps only the newest ones, up to
STORED_BYTES_MAX and STORED_BUNDLES_MAX. The store calls this within a transaction.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.mesh.events import ProgramBundle
from flockmq_broker.mesh.limits import CLOCK_MAX, STORED_BUNDLES_MAX, STORED_BYTES_MAX
from flockmq_broker.mesh.wire.bundle import decode_header
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows
from flockmq_broker.storage.store.tables.mesh import typed_rows

if TYPE_CHECKING:
    import sqlite3

    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.wire.skip import Skip

PROGRAMS_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS program_bundle (
    origin TEXT, lane INTEGER, incarnation INTEGER, sequence INTEGER, head BLOB NOT NULL,
    body BLOB NOT NULL, expires INTEGER NOT NULL, UNIQUE (origin, lane, incarnation, sequence));
"""


def load_programs(database: sqlite3.Connection) -> list[ProgramBundle]:
    """Return all bundles, oldest first.

    Raises:
        ValueError: A row is corrupt.
    """
    rows = typed_rows(database, "program_bundle", str, int, int, int, bytes, bytes, int)
    return [ProgramBundle(*row) for row in rows]


def write_programs(database: sqlite3.Connection, changes: MeshChanges) -> None:
    """Add the new bundles, and delete those that are released, replaced by skips, or beyond the limits."""
    if changes.postponed:
        database.execute(
            "UPDATE program_bundle SET expires = min(expires + ?, ?) WHERE expires",
            (changes.postponed, CLOCK_MAX),
        )
    if changes.programs_released:
        database.executemany(
            "DELETE FROM program_bundle WHERE origin = ? AND lane = ? AND (incarnation, sequence) <= (?, ?)",
            [(*stream, *upto) for stream, upto in changes.programs_released.items()],
        )
    insert_rows(
        database,
        "INSERT OR REPLACE INTO program_bundle VALUES (?, ?, ?, ?, ?, ?, ?)",
        changes.programs,
    )
    if changes.skips:
        _delete_skipped(database, changes.skips)
    if changes.programs:
        _drop_oldest(database)


def _delete_skipped(database: sqlite3.Connection, skips: list[Skip]) -> None:
    if database.execute("SELECT 1 FROM program_bundle LIMIT 1").fetchone() is None:
        return
    spans = []
    for skip in skips:
        header = decode_header(skip.head)
        spans.append((*header.stream, *header.position, skip.bundles))
    # One statement, since this thread reacquires the GIL for each.
    database.execute(
        """DELETE FROM program_bundle WHERE rowid IN (
            SELECT stored.rowid FROM json_each(?) CROSS JOIN program_bundle AS stored
            WHERE origin = json_extract(value, '$[0]') AND lane = json_extract(value, '$[1]')
                AND incarnation = json_extract(value, '$[2]') AND sequence <= json_extract(value, '$[3]')
                AND sequence > json_extract(value, '$[3]') - json_extract(value, '$[4]'))""",
        (msgspec.json.encode(spans).decode(),),
    )


def _drop_oldest(database: sqlite3.Connection) -> None:
    count, size_bytes = database.execute(
        "SELECT count(*), total(length(head) + length(body)) FROM program_bundle"
    ).fetchone()
    if count > STORED_BUNDLES_MAX or size_bytes > STORED_BYTES_MAX:
        database.execute(
            """DELETE FROM program_bundle WHERE rowid <= (
                SELECT place FROM (
                    SELECT rowid AS place, count(*) OVER oldest AS bundles,
                        sum(length(head) + length(body)) OVER oldest AS bytes
                    FROM program_bundle WINDOW oldest AS (ORDER BY rowid))
                WHERE bundles >= ? AND bytes >= ? LIMIT 1)""",
            (count - STORED_BUNDLES_MAX, size_bytes - STORED_BYTES_MAX),
        )
