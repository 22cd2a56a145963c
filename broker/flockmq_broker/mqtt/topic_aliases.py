"""Topic aliases of MQTT 5: a number instead of a topic that was sent before on the same connection.

Source: MQTT 5.0 (OASIS), section 3.3.2.3.4.
"""

from typing import Final

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.limits import TOPIC_BYTES_MAX
from flockmq_broker.mqtt.packets import split_publish
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR, TOPIC_ALIAS_INVALID

_ALIAS: Final = bytes((properties.TOPIC_ALIAS,))
_NO_TOPIC: Final = b"\0\0"
_SHORT_BYTES: Final = 5
"""Topic fields up to this length are no longer than an alias, and so get none."""
_TOO_LONG: Final = b"?" * (TOPIC_BYTES_MAX + 1)
"""Stands for any topic over the limit, whose messages are dropped."""


class IncomingAliases:
    """The aliases that a client has set."""

    def __init__(self, aliases_max: int) -> None:
        self._aliases_max = aliases_max
        self._topics: dict[int, bytes] = {}

    def resolve(self, topic: bytes, alias: int) -> bytes:
        """Return the topic of a PUBLISH, and note the alias that it sets.

        Raises:
            MalformedPacket: The alias is unknown or over the limit, or there is neither a topic nor an alias.
        """
        if alias == packets.UNKNOWN_ALIAS:
            self._topics.clear()  # the unread alias may have redefined any of them
            return topic
        if not alias:
            raise MalformedPacket("neither a topic nor a topic alias", PROTOCOL_ERROR)
        if alias > self._aliases_max:
            raise MalformedPacket(f"topic alias {alias} above the maximum", TOPIC_ALIAS_INVALID)
        if topic:
            self._topics[alias] = topic if len(topic) <= TOPIC_BYTES_MAX else _TOO_LONG
            return topic
        if alias not in self._topics:
            raise MalformedPacket(f"unknown topic alias {alias}", TOPIC_ALIAS_INVALID)
        return self._topics[alias]


NO_ALIASES: Final = IncomingAliases(0)
"""For connections on which this device is the client: it allows no aliases, so the broker sends every topic."""


class OutgoingAliases:
    """The aliases that this broker sets. The first topics sent get an alias each, and keep it.

    Args:
        aliases_max: The maximum number of aliases that the client accepts.
        packet_bytes_max: The longest packet that the client accepts.
    """

    def __init__(self, aliases_max: int, packet_bytes_max: int) -> None:
        self._aliases_max = aliases_max
        self._packet_bytes_max = packet_bytes_max
        self._aliases: dict[bytes, int] = {}

    def shorten(self, frame: bytes) -> bytes:
        """Return a PUBLISH with an alias. All frames must pass through here in the order in which they are sent."""
        flags, topic_field, packet_id, content = split_publish(frame)
        if len(topic_field) <= _SHORT_BYTES:
            return frame
        alias = self._aliases.get(topic_field)
        if alias is None and len(self._aliases) >= self._aliases_max:
            return frame
        sent = topic_field if alias is None else _NO_TOPIC
        number = alias or len(self._aliases) + 1
        block, start = properties.take_block(content, 0)
        block = properties.with_length(_ALIAS + number.to_bytes(2, "big") + block)
        shortened = packets.publish_frame(flags, sent, content[start:], packet_id, block)
        if alias is None:  # the packet that sets an alias is longer than before
            if len(shortened) > self._packet_bytes_max:
                return frame
            self._aliases[topic_field] = number
        return shortened
