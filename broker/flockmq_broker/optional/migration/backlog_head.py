"""The head of a session's backlog: the messages in its window and queue, which come before those in the log."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry, with_expiry
from flockmq_broker.mqtt.packets import FLAG_RETAIN
from flockmq_broker.mqtt.properties import take_block
from flockmq_broker.server.clients.queues.queued_message import HAS_PROPERTIES, left_ms
from flockmq_broker.storage.delivery_log.entry import LogEntry

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.owned_session import OwnedSession
    from flockmq_broker.server.clients.queues.message_queue import SessionMessage
    from flockmq_broker.storage.delivery_log.entry import GlobalId


class HeadMessage(NamedTuple):
    """A message that is in flight or queued."""

    packet_id: int
    """0 if the message has not been sent."""
    message: SessionMessage
    global_id: GlobalId | None

    def as_entry(self) -> LogEntry:
        """Return the message as a log entry without an origin, whose clock is the packet id."""
        flags, topic_field, content = self.message
        properties, start = take_block(content, 0) if flags & HAS_PROPERTIES else (b"", 0)
        if remaining_ms := left_ms(flags):
            properties = properties or with_expiry(remaining_ms / 1000)
            properties = reduce_expiry(properties, expiry_ms(properties) - remaining_ms)
        topic, qos, retained = topic_field[2:].decode(), flags >> 1 & 3, bool(flags & FLAG_RETAIN)
        entry = LogEntry(
            0, 0, b"", topic, content[start:], qos, "", self.packet_id, retained, 0, properties
        )
        entry.global_id = self.global_id
        return entry


def backlog_head(owned: OwnedSession) -> list[HeadMessage]:
    """Return a session's messages in flight, and then its queued ones."""
    session, global_ids = owned.session, owned.tracker.global_ids.by_serial
    in_flight = [
        HeadMessage(packet_id, message, global_ids.get(session.window.serials[packet_id]))
        for packet_id, message in session.window.unfinished()
        if message is not None
    ]
    queued = [
        HeadMessage(0, message, global_ids.get(serial)) for serial, message in session.unsent()
    ]
    return in_flight + queued
