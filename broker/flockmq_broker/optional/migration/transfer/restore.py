"""Opens a migrated session: restores its filters and in-flight messages, and attaches its backlog in the log."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.optional.migration.wire import RowKind
from flockmq_broker.server.clients.queues.queued_message import HAS_PROPERTIES, PUBLISH_FLAGS
from flockmq_broker.server.clients.routing import persistence
from flockmq_broker.server.clients.sessions.migration_interface import is_transferable
from flockmq_broker.server.clients.sessions.routed_message import with_properties
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.store.session_journal import StoredMessage, StoredSession

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.owned_session import OwnedSession
    from flockmq_broker.optional.migration.transfer.fetch import FetchedSession
    from flockmq_broker.optional.migration.transfer.search import Source
    from flockmq_broker.server.clients.sessions.session import Session


def open_session(host: MigrationHost, name: str, fetched: FetchedSession) -> Session:
    """Create the local session from a fetched one."""
    state, cursor, journal = fetched.state, fetched.cursor, host.router.journal
    messages: dict[int, StoredMessage] = {}
    if state.is_exact:
        for packet_id in state.released:
            messages[packet_id] = StoredMessage(journal.next_serial(), packet_id, 0, b"", b"")
        for entry in fetched.in_flight:
            flags, content = with_properties(
                entry.qos << 1 | entry.retained, entry.payload, entry.properties, ()
            )
            flags &= PUBLISH_FLAGS | HAS_PROPERTIES  # a sent message no longer expires
            field, serial = string_field(entry.topic), journal.next_serial()
            messages[entry.clock] = StoredMessage(serial, entry.clock, flags, field, content)
        cursor.advance(fetched.in_flight)
    incoming = set(state.incoming if state.is_exact else ())
    stored = StoredSession(
        name,
        replaying=False,
        filters=fetched.filters,
        messages=list(messages.values()),
        incoming=incoming,
        expiry_s=state.standing.expiry_s,
    )
    host.log.rename(cursor, CursorKind.CLIENT, name)
    for entry in host.reconciled.entries(state.unsure):
        if is_transferable(entry.topic):
            host.log.append([cursor], entry)
    session = persistence.adopt(host.router, stored)
    if state.standing.left_s is None:  # the old connection is still open
        session.replies.inherit(incoming)
    session.window.last_id = state.standing.packet_id - 1
    return session


def record_losses(
    host: MigrationHost, owned: OwnedSession, fetched: FetchedSession, source: Source
) -> None:
    """Record the messages that a fetched session lacks as losses of its client.

    What a replica may lack is no loss yet, since its owner may return with it.
    """
    name, state, since_ms = owned.session.client_id, fetched.state, fetched.cursor.since_ms
    may_lack = not state.is_whole and any(
        options & QOS_MASK for options in fetched.filters.values()
    )
    if may_lack and source.row.has is RowKind.COPY:
        history = owned.tracker.history
        history.awaited = history.awaited | {source.row.line: source.owner}
        owned.tracker.store()
        may_lack = False
    if state.lost or may_lack:
        from_ms, to_ms = state.lost_ms
        to_ms = to_ms if state.is_whole else 0  # incomplete: later messages may be missing, too
        host.lose(name, state.lost, LossCause.NOT_IN_COPY, from_ms or since_ms, to_ms)
    if fetched.withheld:
        host.lose(name, fetched.withheld, LossCause.STAYED, since_ms)
