"""The router's slow path: delivers a message to sessions that need individual encoding.

These are sessions with subscription options or identifiers, bridges, recorders, and clients with a maximum packet
size. Encodings that several sessions share are computed once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt import properties
from flockmq_broker.mqtt.client_packets import (
    IDENTIFIER_SHIFT,
    NO_LOCAL,
    QOS_MASK,
    RETAIN_AS_PUBLISHED,
)
from flockmq_broker.mqtt.packets import FLAG_RETAIN, publish_frame
from flockmq_broker.server.clients.queues.queued_message import (
    EXPIRES_SHIFT,
    HAS_PROPERTIES,
    WAS_RETAINED,
    expires_flags,
)
from flockmq_broker.server.clients.sessions.timestamps import timestamp

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.storage.delivery_log.entry import GlobalId

_IDENTIFIER: Final = bytes((properties.SUBSCRIPTION_ID,))


def with_properties(
    flags: int, payload: bytes, forwarded_properties: bytes, options: tuple[int, ...]
) -> tuple[int, bytes]:
    """Return flags and content of a queued message for an MQTT 5 client.

    Args:
        flags: The PUBLISH flags, with the expiry time if that is known.
        payload: The payload.
        forwarded_properties: The message's MQTT 5 properties.
        options: The options of the matching subscriptions, whose identifiers are added.
    """
    block = forwarded_properties + _identifiers(options)
    if not block:
        return flags, payload
    if flags < 1 << EXPIRES_SHIFT:  # otherwise the expiry time is already set
        flags |= expires_flags(forwarded_properties)
    return flags | HAS_PROPERTIES, properties.with_length(block) + payload


def _identifiers(options: tuple[int, ...]) -> bytes:
    return b"".join(
        _IDENTIFIER + properties.encode_variable(option >> IDENTIFIER_SHIFT)
        for option in options
        if option >> IDENTIFIER_SHIFT
    )


class RoutedMessage:
    """Encodes a message for each of this device's sessions, and delivers it.

    Args:
        topic_field: The encoded topic.
        payload: The payload.
        qos: As published.
        retained: Whether it was published as retained.
        forwarded_properties: Its MQTT 5 properties.
    """

    def __init__(
        self,
        topic_field: bytes,
        payload: bytes,
        qos: int,
        *,
        retained: bool,
        forwarded_properties: bytes,
    ) -> None:
        self._topic_field = topic_field
        self._payload = payload
        self._qos = qos
        self._retained = retained
        self._forwarded_properties = forwarded_properties
        self._expires = expires_flags(forwarded_properties)
        self._contents: dict[bytes, bytes] = {}
        """By the properties that a session adds: properties with their length, and payload."""
        self._frames: dict[tuple[int, bytes | None], bytes] = {}
        """QoS 0 PUBLISH packets by flags and content. The content in the key is None for MQTT 3.1.1."""

    def deliver(
        self,
        session: Session,
        granted: int,
        options: tuple[int, ...],
        *,
        is_own: bool,
        global_id: GlobalId | None = None,
        age_ns: int = 0,
    ) -> None:
        """Deliver the message to a session.

        Args:
            session: The session.
            granted: The highest QoS of its matching subscriptions.
            options: The options of all its matching subscriptions; empty if none has more than a QoS.
            is_own: Whether the session's own client published the message.
            global_id: The message's identity on all devices, if that is known.
            age_ns: How long the message has waited in the delivery log.
        """
        flags, added, expires = 0, b"", self._expires
        if session.is_bridge and not options:
            if is_own:
                return
            flags = FLAG_RETAIN if self._retained else 0
        elif options:
            options = tuple(option for option in options if not (is_own and option & NO_LOCAL))
            if not options:
                return
            granted = max(option & QOS_MASK for option in options)
            if self._retained and any(option & RETAIN_AS_PUBLISHED for option in options):
                flags = FLAG_RETAIN
            added = _identifiers(options)
        if session.has_timestamps:  # a recorder also wants messages that expire on their way
            added, expires = added + timestamp(age_ns), 0
        content = self._content(added) if session.mqtt5 else self._payload
        qos = min(self._qos, granted)
        kind = flags | qos << 1 | (HAS_PROPERTIES if session.mqtt5 else 0)
        if not session.takes(kind, self._topic_field, content):
            return
        if qos:
            kind |= WAS_RETAINED * self._retained
            session.deliver_qos12(kind | expires, self._topic_field, content, global_id)
        else:
            frame = self._frame(flags, content, mqtt5=session.mqtt5)
            session.deliver_qos0(frame, expires)

    def _content(self, added: bytes) -> bytes:
        content = self._contents.get(added)
        if content is None:
            block = properties.with_length(self._forwarded_properties + added)
            content = self._contents[added] = block + self._payload
        return content

    def _frame(self, flags: int, content: bytes, *, mqtt5: bool) -> bytes:
        key = flags, content if mqtt5 else None
        frame = self._frames.get(key)
        if frame is None:
            frame = self._frames[key] = publish_frame(flags, self._topic_field, content)
        return frame
