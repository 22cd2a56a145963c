"""Queries the retained values of a foreign broker, over a short-lived connection of its own.

The only way to query in MQTT is to subscribe. On the bridge's own connection, the answers could not be distinguished
from live messages, and Mosquitto sends only the first thousand at QoS 1. So the query uses another client id and QoS 0.
The answer to a ping after the SUBSCRIBE shows that all values have arrived.

Some brokers replace the client id, for example by the user name. The query then takes over the bridge's session, and
the bridge loses its connection. So with MQTT 5 a query does not start a clean session, and if it finds an existing
session, it waits long enough for the bridge to notice before it subscribes.

The broker must answer in order, or at most QUIET_S late. If a query raises `OSError`, the bridge continues without its
result.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_broker.bridge.client.mqtt_client import connect
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_suback
from flockmq_broker.mqtt.reason_texts import FAILURE
from flockmq_broker.mqtt.topic_aliases import NO_ALIASES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from ssl import SSLContext

    from flockmq_broker.base.runtime.host_lookup import HostLookup

__all__ = ["RetainedQuery"]

QUIET_S: Final = 0.1
"""The query ends when no value has arrived for this time after the answer to the last ping. An estimate."""
ANSWER_S_MAX: Final = 30.0
"""Time for the values of one SUBSCRIBE: 32 MiB at 10 Mbit/s."""
FILTERS_MAX: Final = 200
"""Topic filters in one SUBSCRIBE, so that the values fit in Mosquitto's queue of 1,000 messages per client."""
HEAD_BYTES: Final = 8
"""The maximum length of a SUBSCRIBE without its filters."""
BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum size of the topics and payloads in one result: as much as the mesh retains."""


class RetainedQuery:
    """Queries the retained values of one broker, one query at a time.

    Args:
        lookup: Where the broker listens.
        tls: What its certificate must satisfy; None for plain MQTT.
        connect_packet: Returns the CONNECT packet of MQTT 3.1.1 or 5. It must not set the bridge bit, so that live
            messages arrive without RETAIN.
    """

    def __init__(
        self, lookup: HostLookup, tls: SSLContext | None, connect_packet: Callable[[], bytes]
    ) -> None:
        self._lookup = lookup
        self._tls = tls
        self._connect_packet = connect_packet
        self.properties: dict[str, bytes] = {}
        """The MQTT 5 properties of the values that `run` returned last, by topic, if they have any."""
        self.too_long: set[str] = set()
        """Topics whose values are too long for the mesh."""
        self._mqtt5 = False
        """Whether the connection uses MQTT 5."""
        self._values: dict[str, bytes | None] = {}
        self._bytes = 0
        self._rejected = False
        """Whether the broker has rejected a subscription."""

    async def run(self, filters: Sequence[str]) -> dict[str, bytes | None]:
        """Return the retained payloads on all topics that match one of the filters.

        A payload is None if it is too large for the mesh, or if the result would exceed BYTES_MAX.

        Raises:
            OSError: The broker cannot be reached, rejects a subscription, or does not answer in time.
        """
        self._values, self._bytes, self._rejected = {}, 0, False
        self.properties, self.too_long = {}, set()
        client = await connect(self._lookup, self._tls, self._connect_packet(), self)
        self._mqtt5 = client.mqtt5
        try:
            if client.session_present:
                await asyncio.sleep(QUIET_S)
            for batch in _divide(filters, client.connack.packet_bytes_max):
                client.write(
                    packets.encode_subscribe(1, [(name, 0) for name in batch], mqtt5=client.mqtt5)
                )
                async with asyncio.timeout(ANSWER_S_MAX):
                    await client.wait_for_replies()
            count = -1
            while count != len(self._values):
                count = len(self._values)
                await asyncio.sleep(QUIET_S)
        finally:
            client.disconnect()
        if self._rejected:
            raise PermissionError("it rejects a subscription; see its access rules")
        return self._values

    # Called by the connection (`Handler`).

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a retained value, or the answer to SUBSCRIBE."""
        if kind == packets.SUBACK:
            codes = read_suback(body, mqtt5=self._mqtt5)
            self._rejected = self._rejected or any(code >= FAILURE for code in codes)
        elif kind in {packets.PUBLISH, packets.OVERSIZED} and flags & packets.FLAG_RETAIN:
            properties = b""
            try:
                resolve = NO_ALIASES.resolve if self._mqtt5 and kind == packets.PUBLISH else None
                topic, payload, _, properties = packets.read_publish(flags, body, resolve)
            except packets.OversizedPublishError as error:
                if not error.topic:
                    return  # the mesh cannot carry this topic
                kind, topic, payload = packets.OVERSIZED, error.topic, b""
            if kind == packets.OVERSIZED:
                self.too_long.add(topic)
            free_bytes = BYTES_MAX - self._bytes - len(topic)
            if free_bytes >= 0:
                size_bytes = len(payload) + len(properties)
                fits = kind == packets.PUBLISH and size_bytes <= free_bytes
                self._values[topic] = payload if fits else None
                self._bytes += len(topic) + (size_bytes if fits else 0)
                if properties and fits:
                    self.properties[topic] = properties

    def writable(self) -> None:
        """Do nothing: a query is small."""

    def lost(self) -> None:
        """Do nothing: `run` notices that the connection has closed."""


def _divide(filters: Sequence[str], packet_bytes_max: int) -> Iterator[list[str]]:
    """Divide filters among SUBSCRIBE packets that are not too long for the broker."""
    batch: list[str] = []
    size_bytes = HEAD_BYTES
    for name in filters:
        name_bytes = len(name.encode()) + 3  # with its length and its options
        if batch and (len(batch) >= FILTERS_MAX or size_bytes + name_bytes > packet_bytes_max):
            yield batch
            batch, size_bytes = [], HEAD_BYTES
        batch.append(name)
        size_bytes += name_bytes
    if batch:
        yield batch
