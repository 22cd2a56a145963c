"""Restarts a broker with what it has stored of its sessions, as after a power failure."""

import sqlite3
from contextlib import asynccontextmanager, closing

from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.session_changes import PendingSessions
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
    return database


async def restarted(node, *, limits=SOON, database=None):
    """Start the broker again with its stored sessions, as after a power failure."""
    with closing(store(node, database)) as stored_in:
        stored = SessionTable().load(stored_in)
    again = FakeNode()
    again.broker = EmbeddedBroker(again, again, "self", port=0, limits=limits, sessions=stored)
    await again.broker.start()
    return again


@asynccontextmanager
async def restart(node):
    """Start the broker again, and close it at the end: uvloop does not end while a listener is open."""
    again = await restarted(node)
    try:
        yield again
    finally:
        await again.broker.shutdown()
