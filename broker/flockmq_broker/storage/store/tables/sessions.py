"""Stores persistent MQTT sessions in SQLite.

`session_journal.py` describes the changes. The store calls this within a transaction. If that
fails, it is rolled back, and the store still has the changes.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import groupby
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.storage.store.session_journal import StoredMessage, StoredSession, is_will
from flockmq_broker.storage.store.tables.bulk_insert import insert_rows

if TYPE_CHECKING:
    import sqlite3

    from flockmq_broker.storage.store.session_journal import SessionChanges

logger = get_logger(__name__)

_TABLES: Final = (
    "session",
    "session_expiry",
    "session_filter",
    "session_message",
    "session_incoming",
)

_STATEMENTS: Final = {
    "open": "INSERT OR REPLACE INTO session VALUES (?, 0)",
    "replaying": "UPDATE session SET replaying = ?2 WHERE client_id = ?1",
    "expires": "INSERT OR REPLACE INTO session_expiry VALUES (?, ?, ?)",
    "subscribe": "INSERT OR REPLACE INTO session_filter VALUES (?, ?, ?)",
    "unsubscribe": "DELETE FROM session_filter WHERE client_id = ? AND filter = ?",
    "queue": "INSERT OR REPLACE INTO session_message VALUES (?, ?, ?, ?, ?, ?, ?)",
    "sent": "UPDATE session_message SET packet_id = ?3, sent = ?4 WHERE client_id = ?1 AND serial = ?2",
    "received": "UPDATE session_message SET flags = 0, topic = x'', payload = x'' WHERE client_id = ? AND serial = ?",
    "done": "DELETE FROM session_message WHERE client_id = ? AND serial = ?",
    "take": "INSERT OR IGNORE INTO session_incoming VALUES (?, ?)",
    "release": "DELETE FROM session_incoming WHERE client_id = ? AND packet_id = ?",
}
"""The SQL for each kind of change, except `forget`."""


def _is_topic_field(field: object) -> bool:
    """Return whether a field is an encoded topic, or empty, as it is once the client has received the message."""
    if not isinstance(field, bytes):
        return False
    try:
        return not field or string_field(field[2:].decode()) == field
    except UnicodeDecodeError:
        return False


class SessionTable:
    """The tables for persistent sessions and wills."""

    SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS session (client_id TEXT PRIMARY KEY, replaying INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS session_expiry (
    client_id TEXT PRIMARY KEY, expiry_s INTEGER NOT NULL, left_s INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS session_filter (
    client_id TEXT, filter TEXT, qos INTEGER NOT NULL, PRIMARY KEY (client_id, filter)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS session_message (
    client_id TEXT, serial INTEGER, packet_id INTEGER NOT NULL, sent INTEGER NOT NULL, flags INTEGER NOT NULL,
    topic BLOB NOT NULL, payload BLOB NOT NULL, PRIMARY KEY (client_id, serial)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS session_incoming (
    client_id TEXT, packet_id INTEGER, PRIMARY KEY (client_id, packet_id)) WITHOUT ROWID;
"""

    def load(self, database: sqlite3.Connection) -> list[StoredSession]:
        """Load all sessions and wills."""
        filters: dict[str, dict[str, int]] = defaultdict(dict)
        for client_id, topic_filter, qos in database.execute("SELECT * FROM session_filter"):
            filters[client_id][topic_filter] = qos
        messages: dict[str, list[StoredMessage]] = defaultdict(list)
        # Share equal bytes, so that a message queued in many sessions is in memory once, as before the restart.
        shared: dict[bytes, bytes] = {}
        for client_id, serial, packet_id, flags, topic, payload, sent in database.execute(
            "SELECT client_id, serial, packet_id, flags, topic, payload, sent FROM session_message"
            " ORDER BY sent = 0, sent, serial"
        ):
            if topic not in shared and not _is_topic_field(topic):
                logger.warning("a message for %s is damaged, and dropped", client_id)
                continue
            interned = shared.setdefault(topic, topic), shared.setdefault(payload, payload)
            messages[client_id].append(StoredMessage(serial, packet_id, flags, *interned, sent))
        incoming: dict[str, set[int]] = defaultdict(set)
        for client_id, packet_id in database.execute("SELECT * FROM session_incoming"):
            incoming[client_id].add(packet_id)
        sessions = dict(database.execute("SELECT * FROM session").fetchall())
        expiries = {
            client_id: expiry
            for client_id, *expiry in database.execute("SELECT * FROM session_expiry")
        }
        # Wills are stored as messages without a session.
        sessions.update((client_id, 0) for client_id in messages if "\0" in client_id)
        return [
            StoredSession(
                client_id,
                bool(replaying),
                filters[client_id],
                messages[client_id],
                incoming[client_id],
                *expiries.get(client_id, ()),
            )
            for client_id, replaying in sessions.items()
        ]

    @staticmethod
    def forget_outdated(database: sqlite3.Connection) -> None:
        """Delete session expiries and wills, which are stale after release 0.1.0 ran: it never updates them."""
        database.execute("DELETE FROM session_expiry")
        names = database.execute("SELECT DISTINCT client_id FROM session_message").fetchall()
        wills = [(name,) for (name,) in names if is_will(name)]
        database.executemany("DELETE FROM session_message WHERE client_id = ?", wills)

    def write(self, database: sqlite3.Connection, changes: SessionChanges) -> None:
        """Store changes."""
        if changes.whole:
            for table in _TABLES:
                database.execute(f"DELETE FROM {table}")  # noqa: S608 - constant names
        for verb, group in groupby(changes.changes, lambda change: change[0]):
            rows = [values for _, values in group]
            if verb == "forget":
                for table in _TABLES:
                    statement = f"DELETE FROM {table} WHERE client_id = ?"  # noqa: S608 - constant names
                    database.executemany(statement, rows)
            elif verb == "queue":
                insert_rows(database, _STATEMENTS[verb], rows)
            else:
                database.executemany(_STATEMENTS[verb], rows)
