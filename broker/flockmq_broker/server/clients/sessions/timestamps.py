"""Lets a recorder put messages back in their order and time, however long they have waited for a slow link.

Each live message of such a session ends with a timestamp. Messages at QoS 0 wait in one queue, and the others in
another, so a tick goes through each. A client that has both ticks of one time has all earlier messages, or a notice of
their loss. The timestamps are monotonic, so neither side's wall clock matters.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt.packets import publish_frame, string_field
from flockmq_broker.mqtt.properties import USER_PROPERTY, with_length
from flockmq_broker.server.clients.queues.queued_message import HAS_PROPERTIES
from flockmq_broker.topics.timestamps import CLOCK_TOPIC, LOSS_PAYLOAD, TIMESTAMP_PROPERTY

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.sessions.session import Session

TICK_S: Final = 0.25
"""The interval of ticks. A recorder waits for the next one before it writes a message, or exits."""
_TOPIC_FIELD: Final = string_field(CLOCK_TOPIC)
_PROPERTY_START: Final = bytes((USER_PROPERTY,)) + string_field(TIMESTAMP_PROPERTY)


def timestamp(age_ns: int = 0) -> bytes:
    """Return the encoded user property for a moment this long ago."""
    return _PROPERTY_START + string_field(str((time.monotonic_ns() - age_ns) // 1000))


def start_timestamps(session: Session, flush: Callable[[Session], None]) -> None:
    """Give a session timestamps and ticks until its connection ends. It must be a clean one of MQTT 5."""
    if session.mqtt5 and session.clean and not session.has_timestamps:
        session.use_timestamps(publish_frame(0, _TOPIC_FIELD, LOSS_PAYLOAD, block=b"\0"))
        _tick(session, flush)


def send_log_loss(session: Session, age_ns: int) -> None:
    """Tell a recorder that its messages from the delivery log are incomplete up to a moment this long ago."""
    session.has_log_loss = False
    content = with_length(timestamp(age_ns)) + LOSS_PAYLOAD
    session.deliver_qos12(1 << 1 | HAS_PROPERTIES, _TOPIC_FIELD, content)


def _tick(session: Session, flush: Callable[[Session], None]) -> None:
    if session.output is None:
        return
    block = with_length(timestamp())
    session.deliver_qos0(publish_frame(0, _TOPIC_FIELD, b"", block=block))
    if not session.uses_log:  # it would overtake the messages that wait there
        # Clients pass QoS 2 on only after its handshake, so a tick at QoS 1 would overtake those messages.
        session.deliver_qos12(2 << 1 | HAS_PROPERTIES, _TOPIC_FIELD, block)
    flush(session)
    asyncio.get_running_loop().call_later(TICK_S, _tick, session, flush)
