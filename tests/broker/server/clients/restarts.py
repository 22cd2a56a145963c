"""Restarts a broker with what it has stored of its sessions, as after a power failure."""

import sqlite3
from contextlib import asynccontextmanager, closing
from pathlib import Path

from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log.segments import SegmentFiles
from flockmq_broker.storage.delivery_log.store_interface import StoredLog
from flockmq_broker.storage.store.session_changes import PendingSessions
from flockmq_broker.storage.store.tables.delivery_log import LOG_SCHEMA, load_values, write_values
from flockmq_broker.storage.store.tables.sessions import SessionTable
from tests.broker.server.clients.harness import FakeNode

SOON = Limits(will_answer_s=0.05, reconnect_s=0.1, keep_alive_factor=0.1)


def store(node, database=None):
    """Store the changes in a database, as a checkpoint does."""
    if database is None:
        database = sqlite3.connect(":memory:")
        database.executescript(SessionTable.SCHEMA)
    pending = PendingSessions()
    pending.merge(node.broker.take_changes())
    SessionTable().write(database, pending.changes())
    database.execute(LOG_SCHEMA)
    write_values(database, pending.log.values)
    return database


async def restarted(node, *, limits=SOON, database=None, **options):
    """Start the broker again with its stored sessions and the log's values, as after a power failure."""
    with closing(store(node, database)) as stored_in:
        stored = SessionTable().load(stored_in)
        log = StoredLog(SegmentFiles(Path()), load_values(stored_in), [])
    again = FakeNode()
    again.broker = EmbeddedBroker(
        again, again, "self", port=0, limits=limits, sessions=stored, log=log, **options
    )
    await again.broker.start()
    return again


@asynccontextmanager
async def restart(node, **options):
    """Start the broker again, and close it at the end: uvloop does not end while a listener is open."""
    again = await restarted(node, **options)
    try:
        yield again
    finally:
        await again.broker.shutdown()
