"""Reconciles the retained values of the mesh and a foreign broker, at the start of each connection.

First the bridge receives the messages that the broker has queued for this device, in order. Then it queries the
broker's retained values (`query.py`). `inbound/receiver.py` decides which value wins: the mesh's if the broker has not
received it yet, otherwise the broker's. If the broker has no value for an outbound topic, it gets the mesh's. The
exception is a two-way topic when the broker has kept this device's session, and thus its data, since it got the value:
the value must then have been deleted at the broker.

While this device stays active and its session survives, the broker has everything that was sent. Then only inbound
topics are queried, since the broker queues no QoS 0 messages for an absent client, and only a limited number of others.

Only the active gateway reconciles. A broker that cannot be queried is sent all values.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.bridge.retained.properties import are_equal
from flockmq_broker.server.clients.shared_subscriptions.registry import matched_filter

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from flockmq_broker.bridge.client.mqtt_client import Client
    from flockmq_broker.bridge.filters import BridgeFilters
    from flockmq_broker.bridge.inbound.receiver import InwardForwarder
    from flockmq_broker.bridge.outbound.sender import OutwardForwarder
    from flockmq_broker.bridge.retained.query import RetainedQuery

__all__ = ["RetainedSync"]

logger = get_logger(__name__)

QUIET_S: Final = 0.3
"""The broker's queue counts as drained when it has answered a ping and no message has arrived for this time. The value
is an estimate."""
QUEUED_S_MAX: Final = 10.0
"""If messages never pause, the queue counts as drained after this time. The value is an estimate."""
TOPICS_S: Final = 5.0
"""Interval at which individual topics are reconciled. The value is an estimate."""
ALL_S: Final = 30.0
"""Shortest time between queries of all inbound topics, however often the connection breaks. An estimate."""
SLICE: Final = 500
"""Values compared in one turn of the event loop: about a millisecond."""
ATTEMPTS: Final = 3
"""Attempts to query a broker that does not answer."""
DISCONNECTIONS_MAX: Final = 2
"""Disconnections during queries before querying is given up. A stopping broker also disconnects, but not twice."""
RETRY_S: Final = 1.0
"""Time between query attempts. If the broker is stopping, the connection closes meanwhile, which ends reconciliation.
"""


class SyncOwner(Protocol):
    """The part of the node's interface that reconciliation uses."""

    def retained_value(self, topic: str) -> bytes | None:
        """Return the retained payload, empty if it was deleted, or None if there never was one."""

    def retained_properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of a retained value; empty if there are none."""

    def retained_entries(self, topic_filter: str) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of retained values; the payload is empty if a value was deleted."""


class RetainedSync:
    """Reconciles the retained values of the mesh with those of one broker.

    Args:
        filters: Selects the topics that cross the bridge.
        owner: The node.
        inward: Publishes values that only the broker has.
        outward: Sends values that only the mesh has.
        query: Returns the broker's values.
    """

    def __init__(
        self,
        filters: BridgeFilters,
        owner: SyncOwner,
        inward: InwardForwarder,
        outward: OutwardForwarder,
        query: RetainedQuery,
    ) -> None:
        self._filters = filters
        self._owner = owner
        self._inward = inward
        self._outward = outward
        self._query = query
        self._broker_has_all = False
        """Whether the broker has received all values of the mesh, except those that `outward` has yet to send."""
        self.may_query = True
        """Whether the broker allows a second connection."""
        self._is_querying = False
        self._disconnections = 0
        """How often in a row the connection has ended during a query."""
        self._last_query_s = -ALL_S
        """When all inbound topics were last queried."""

    def on_other_active(self) -> None:
        """Compare all values next time: the broker may have missed changes while another device was active."""
        self._broker_has_all = False

    def on_lost(self, client: Client) -> None:
        """Detect whether a query has displaced the bridge's connection. Without MQTT 5, this takes two occurrences."""
        if self._is_querying and client.closed_by_broker | client.is_taken_over:
            self._disconnections += 1
            self.may_query = not client.is_taken_over and self._disconnections < DISCONNECTIONS_MAX
            if not self.may_query:
                logger.warning(
                    "the foreign broker allows one connection for each login, so its retained values cannot be queried"
                )

    async def run(self, client: Client) -> None:
        """Exchange messages over a connection and compare retained values, until cancelled or disconnected."""
        if not client.session_present:
            self._broker_has_all, self._outward.given = False, set()
        with suppress(ConnectionError):  # the bridge is notified by `Handler.lost`
            await self._run(client)

    async def _run(self, client: Client) -> None:
        loop = asyncio.get_running_loop()
        # Ping first: if the broker answers now and disconnects later, a message must be the cause.
        await client.wait_for_replies()
        self._outward.open(client)
        self._outward.remember_acknowledged(enabled=True)
        await self._receive_queued(client)
        self._inward.may_repeat = self._inward.may_resend = False
        if not client.connack.retain_available:
            self._outward.remember_acknowledged(enabled=False)
            return  # the broker has no values to compare
        is_due = True
        while True:
            if is_due and (not self._broker_has_all or loop.time() >= self._last_query_s + ALL_S):
                await self._compare_all(client)
                is_due, self._last_query_s = False, loop.time()
            if self._inward.to_query or self._outward.conflicts:
                await self._compare_topics()
            self._outward.remember_acknowledged(enabled=False)
            self._inward.remember_received(enabled=False)
            await asyncio.sleep(TOPICS_S)

    async def _receive_queued(self, client: Client) -> None:
        """Return when the broker has sent the messages that it had queued."""
        loop = asyncio.get_running_loop()
        until_s, received = loop.time() + QUEUED_S_MAX, -1
        while received != self._inward.received and loop.time() < until_s:
            received = self._inward.received
            await client.wait_for_replies()
            await asyncio.sleep(QUIET_S)

    async def _compare_all(self, client: Client) -> None:
        """Adopt all values that are newer at the broker, and send the broker the values that it may lack."""
        # As a member of a shared subscription, the query would take messages from the others.
        entering = [matched_filter(entry.topic_filter) for entry in self._filters.inward]
        values = await self._adopt_newer(entering)
        if self._broker_has_all:
            return
        sent = self._filters.outward_qos
        entries = [self._owner.retained_entries(f.topic_filter) for f in self._filters.outward]
        topics = [
            topic
            async for topic in _in_slices([topic for each in entries for topic, *_ in each])
            if sent(topic) is not None
            and topic not in values
            and not self._was_deleted_there(topic)
        ]
        answers = await self._run_query(topics) or {}
        async for topic in _in_slices(topics):
            # Skip topics whose newer value is already queued, or was sent meanwhile.
            if not self._outward.has_newer(topic) and self._differs(client, topic, answers):
                self._outward.send_retained(topic)
        self._outward.flush()
        self._broker_has_all, self._outward.given = True, None

    def _was_deleted_there(self, topic: str) -> bool:
        """Return whether a value that the broker lacks was deleted there, and not lost with its data."""
        given = self._outward.given
        return self._filters.is_two_way(topic) and (given is None or topic in given)

    def _differs(self, client: Client, topic: str, answers: dict[str, bytes | None]) -> bool:
        """Return whether the broker's answer to the last query is not the mesh's value."""
        payload = self._owner.retained_value(topic) or b""
        if answers.get(topic, b"") != payload:
            return True
        if not payload or not client.mqtt5:
            return False
        theirs = self._query.properties.get(topic, b"")
        return not are_equal(self._owner.retained_properties(topic), theirs)

    async def _compare_topics(self) -> None:
        """Adopt the broker's values of topics on which it has just sent a message; no value means a deletion."""
        conflicts = list(self._outward.conflicts)
        topics = list(self._inward.to_query | self._outward.conflicts)
        self._inward.to_query.clear()
        self._outward.conflicts.clear()
        answers = await self._run_query(topics)
        if answers is None:  # the query failed, so the mesh's values win
            for topic in conflicts:
                self._outward.send_retained(topic)
            self._outward.flush()
            return
        for topic in topics:
            self._adopt(topic, answers.get(topic, b""))

    async def _adopt_newer(self, filters: Sequence[str]) -> dict[str, bytes | None]:
        """Adopt the broker's values where they are newer, and return the whole query result."""
        values = await self._run_query(filters) or {}
        async for topic in _in_slices(list(values)):
            if not self._outward.queue.is_rejected(topic):
                self._adopt(topic, values[topic])
        return values

    def _adopt(self, topic: str, payload: bytes | None) -> None:
        """Adopt the broker's value if it is newer. If it was deleted or is too long, delete the mesh's value."""
        if payload is None:
            if topic not in self._query.too_long:
                return
            payload = b""
        is_rejected = self._outward.queue.is_rejected(topic)
        if payload or (self._owner.retained_value(topic) and not is_rejected):
            self._inward.on_retained_value(topic, payload, self._query.properties.get(topic, b""))

    async def _run_query(self, filters: Sequence[str]) -> dict[str, bytes | None] | None:
        """Return what the broker retains, or None if it does not answer."""
        if not filters:
            return {}
        if not self.may_query:
            return None
        self._outward.remember_acknowledged(enabled=True)
        self._inward.remember_received(enabled=True)
        for left in reversed(range(ATTEMPTS)):
            self._is_querying = True
            try:
                answers = await self._query.run(filters)
            except OSError as error:
                problem = error_text(error)
            else:
                self._disconnections = 0
                return answers
            finally:
                self._is_querying = False
            if left:
                await asyncio.sleep(RETRY_S)
        logger.info("cannot query the retained values of the foreign broker: %s", problem)
        return None


async def _in_slices(topics: Sequence[str]) -> AsyncIterator[str]:
    """Yield topics, with a turn of the event loop after each SLICE: there may be 20,000."""
    for number, topic in enumerate(topics, start=1):
        yield topic
        if number % SLICE == 0:
            await asyncio.sleep(0)
