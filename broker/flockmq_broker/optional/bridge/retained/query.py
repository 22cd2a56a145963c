"""Queries the retained values of a foreign broker, over a short-lived connection of its own.

The only way to query in MQTT is to subscribe. On the bridge's own connection, the answers could not be distinguished
from live messages, and Mosquitto sends only the first thousand at QoS 1. So the query uses another client id and QoS 0.
The answer to a ping after the SUBSCRIBE shows that all values have arrived.

Some brokers limit the subscriptions of a connection. So once a query with many filters has failed, queries subscribe to
a few filters at a time, and unsubscribe before the next.

Some brokers replace the client id, for example by the user name. The query then takes over the bridge's session, and
the bridge loses its connection. So with MQTT 5 a query does not start a clean session, and if it finds an existing
session, it waits long enough for the bridge to notice before it subscribes.

The broker must answer in order, or at most QUIET_S or QUIET_ROUND_TRIPS late. If a query raises `OSError`, the bridge
continues without its result.
"""

from __future__ import annotations

import asyncio
from itertools import count
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_suback
from flockmq_broker.mqtt.reason_codes import QUOTA_EXCEEDED
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text
from flockmq_broker.mqtt.topic_aliases import NO_ALIASES
from flockmq_broker.optional.bridge.client.subscriptions import PACKET_IDS, in_packets
from flockmq_broker.optional.bridge.prefixes import NO_PREFIXES

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from flockmq_broker.optional.bridge.client.mqtt_client import Client, Handler
    from flockmq_broker.optional.bridge.prefixes import TopicPrefixes

QUIET_S: Final = 0.1
"""The query ends when no value has arrived for this time after the answer to the last ping. An estimate."""
QUIET_ROUND_TRIPS: Final = 3
"""A distant broker gets this many round trips instead, since it may look values up after it has answered the ping."""
ANSWER_S_MAX: Final = 30.0
"""Time for the values of one round of subscriptions: 32 MiB at 10 Mbit/s."""
FILTERS_MAX: Final = 200
"""Topic filters in one round, so that the values fit in Mosquitto's queue of 1,000 messages per client."""
FEW_FILTERS: Final = 40
"""Topic filters in one round if the broker limits subscriptions. AWS IoT Core allows 50 on a connection."""
BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum size of the topics and payloads in one result: as much as the mesh retains."""


class RetainedQuery:
    """Queries the retained values of one broker, one query at a time.

    Args:
        connect: Makes a connection without the bridge bit, so that live messages arrive without RETAIN.
        prefixes: Translates topics. Filters and results are in terms of the mesh.
    """

    def __init__(
        self,
        connect: Callable[[Handler], Awaitable[Client]],
        prefixes: TopicPrefixes = NO_PREFIXES,
    ) -> None:
        self._connect = connect
        self._prefixes = prefixes
        self._packet_ids = count()
        self._limits_subscriptions = False
        """Whether the broker may be limiting the subscriptions of a connection."""
        self.properties: dict[str, bytes] = {}
        """The MQTT 5 properties of the values that `run` returned last, by topic, if they have any."""
        self.too_long: set[str] = set()
        """Topics whose values are too long for the mesh."""
        self._mqtt5 = False
        """Whether the connection uses MQTT 5."""
        self._values: dict[str, bytes | None] = {}
        self._bytes = 0
        self._failure: int | None = None
        """The reason code with which the broker has rejected a subscription."""

    async def run(self, filters: Sequence[str]) -> dict[str, bytes | None]:
        """Return the retained payloads on all topics that match one of the filters.

        A payload is None if it is too large for the mesh, or if the result would exceed BYTES_MAX.

        Raises:
            PermissionError: The broker's access rules forbid a subscription.
            OSError: The broker cannot be reached, is over a quota, or does not answer in time.
        """
        self._values, self._bytes, self._failure = {}, 0, None
        self.properties, self.too_long = {}, set()
        client = await self._connect(self)
        self._mqtt5 = client.mqtt5
        try:
            if client.session_present:
                await asyncio.sleep(QUIET_S)
            await self._read(
                client, [self._prefixes.filter_at_broker(topic_filter) for topic_filter in filters]
            )
        except OSError:
            self._limits_subscriptions |= len(filters) > FEW_FILTERS
            raise
        finally:
            client.disconnect()
        return self._values

    async def _read(self, client: Client, filters: list[str]) -> None:
        """Subscribe to the filters, round by round, and return when their values have arrived."""
        round_trip_s = await _wait_for_replies(client)
        quiet_s = max(QUIET_S, QUIET_ROUND_TRIPS * round_trip_s)
        step = FEW_FILTERS if self._limits_subscriptions else FILTERS_MAX
        for start in range(0, len(filters), step):
            batches = list(
                in_packets(filters[start : start + step], client.connack.packet_bytes_max)
            )
            for batch in batches:
                pairs = [(name, 0) for name in batch]
                client.write(packets.encode_subscribe(self._next_id(), pairs, mqtt5=client.mqtt5))
            await _wait_for_replies(client)
            if self._limits_subscriptions or start + step >= len(filters):
                await self._until_quiet(quiet_s)
            if self._failure == QUOTA_EXCEEDED:
                raise ConnectionError(f"it rejects a subscription: {reason_text(QUOTA_EXCEEDED)}")
            if self._failure is not None:
                raise PermissionError("it rejects a subscription; see its access rules")
            if self._limits_subscriptions:
                for batch in batches:
                    packet_id = self._next_id()
                    client.write(packets.encode_unsubscribe(packet_id, batch, mqtt5=client.mqtt5))
                await _wait_for_replies(client)
        if client.closed.done():  # values may be missing
            raise ConnectionError(client.failure)

    async def _until_quiet(self, quiet_s: float) -> None:
        value_count = -1
        while value_count != len(self._values):
            value_count = len(self._values)
            await asyncio.sleep(quiet_s)

    def _next_id(self) -> int:
        return next(self._packet_ids) % PACKET_IDS + 1

    # Called by the connection (`Handler`).

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a retained value, or the answer to SUBSCRIBE."""
        if kind == packets.SUBACK:
            codes = read_suback(body, mqtt5=self._mqtt5)
            self._failure = next((code for code in codes if code >= FAILURE), self._failure)
        elif kind in {packets.PUBLISH, packets.OVERSIZED} and flags & packets.FLAG_RETAIN:
            properties = b""
            try:
                resolve = NO_ALIASES.resolve if self._mqtt5 and kind == packets.PUBLISH else None
                topic, payload, _, properties = packets.read_publish(flags, body, resolve)
            except packets.OversizedPublishError as error:
                kind, topic, payload = packets.OVERSIZED, error.topic, b""
            topic = self._prefixes.to_mesh(topic)
            if not topic:
                return  # the mesh cannot carry this topic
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


async def _wait_for_replies(client: Client) -> float:
    """Wait until the broker has handled everything that was sent, and return how many seconds that took."""
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    async with time_limit(ANSWER_S_MAX):
        await client.wait_for_replies()
    return loop.time() - started_s
