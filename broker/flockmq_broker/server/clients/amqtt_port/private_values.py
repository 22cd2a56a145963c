"""The retained values that only amqtt's clients get, because their topic or their size keeps them from the fleet.

Those that a client or a plugin has published are stored with the turn's commit, as values of the delivery log. Values
above the fleet's size limit and those on topics with `$` end with the process.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX, MIB
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_broker.storage.delivery_log.entries import LogEntries

logger = get_logger(__name__)

BYTES_MAX: Final = 32 * MIB
"""All values together, about as much as the fleet may retain."""
_OVERHEAD_BYTES: Final = 300
"""Memory of a value besides its topic and payload. An estimate."""


class Value(msgspec.Struct, array_like=True):
    """A retained value. An empty payload deletes its predecessor."""

    payload: bytes
    qos: int
    clock: int
    """The hybrid clock when it was published. A later value of the fleet supersedes it."""
    properties: bytes = b""
    is_for_remote: bool = False
    """Whether only remote clients get it, since one of them has published it below `local/`."""


class PrivateValues:
    """The private values of one port.

    Args:
        entries: The delivery log's entries, with which the values are stored.
        prefix: The prefix of their names there.
        stored: The stored values by topic.
    """

    def __init__(self, entries: LogEntries, prefix: str, stored: Mapping[str, bytes]) -> None:
        self._entries = entries
        self._prefix = prefix
        self._values: dict[str, Value] = {}
        self._stored = set(stored)
        for topic, encoded in stored.items():
            try:
                self._values[topic] = msgspec.msgpack.decode(encoded, type=Value)
            except ValueError:
                logger.error("amqtt's retained value on %r is damaged, and ignored", topic)
        self._size_bytes = sum(_size_bytes(*entry) for entry in self._values.items())

    def __contains__(self, topic: str) -> bool:
        return topic in self._values

    def clock_of(self, topic: str) -> int:
        """Return when a topic's value was published; 0 if there is none."""
        return self._values[topic].clock if topic in self._values else 0

    def put(self, topic: str, value: Value, *, stores: bool) -> bool:
        """Replace a topic's value. Return False if the new one does not fit; the outdated one is deleted anyway."""
        self.discard(topic)
        if not value.payload:
            return True
        if self._size_bytes + _size_bytes(topic, value) > BYTES_MAX:
            return False
        self._values[topic] = value
        self._size_bytes += _size_bytes(topic, value)
        if stores and len(value.payload) <= MESSAGE_BYTES_MAX:
            self._stored.add(topic)
            self._entries.set_value(self._prefix + topic, msgspec.msgpack.encode(value))
        return True

    def discard(self, topic: str) -> None:
        """Delete a topic's value, if there is one."""
        if (old := self._values.pop(topic, None)) is not None:
            self._size_bytes -= _size_bytes(topic, old)
        if topic in self._stored:
            self._stored.remove(topic)
            self._entries.set_value(self._prefix + topic, None)

    def matching(self, topic_filter: str, clock: int) -> Iterator[tuple[str, Value]]:
        """Yield the values that match a filter, as they are at a hybrid clock. Expired ones are deleted."""
        has_wildcard = "+" in topic_filter or "#" in topic_filter
        topics = self._values if has_wildcard else self._values.keys() & {topic_filter}
        for topic in list(filter(topic_matcher(topic_filter), topics)):
            value = self._values[topic]
            age_ms = wall_ms_of(clock) - wall_ms_of(value.clock)
            if 0 < expiry_ms(value.properties) <= age_ms:
                self.discard(topic)
            else:
                properties = reduce_expiry(value.properties, age_ms)
                yield topic, msgspec.structs.replace(value, properties=properties)


def _size_bytes(topic: str, value: Value) -> int:
    return len(topic) + len(value.payload) + len(value.properties) + _OVERHEAD_BYTES
