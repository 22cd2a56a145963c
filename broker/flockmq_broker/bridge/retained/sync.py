"""Makes the mesh and a foreign broker agree on their retained values, at the start of each connection.

First the messages arrive that the broker has queued for this device, in order. Then the bridge queries what the broker
retains (`query.py`). `inbound/receiver.py` decides which value wins: the mesh's if the broker has not received it yet,
else the broker's. If the broker has no value at all and the topic is sent out, it gets the mesh's. This does not apply
to topics that cross in both directions if the broker has kept this device's session, and so its data, since it got the
value: that was then deleted there.

While this device stays active and its session is kept, the broker has everything that was sent. Then only values that
enter are queried, since the broker queues no QoS 0 messages for an absent client, and only a limited number of others.

Only the active device does this. A broker that cannot be queried gets all values.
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
    from flockmq_broker.bridge.inbound.receiver import Inward
    from flockmq_broker.bridge.outbound.sender import Outward
    from flockmq_broker.bridge.retained.query import RetainedQuery

__all__ = ["RetainedSync"]

logger = get_logger(__name__)

QUIET_S: Final = 0.3
"""The broker has sent all queued messages when none has arrived for this time and it has answered a ping. Guess."""
QUEUED_S_MAX: Final = 10.0
"""If messages never pause, those after this time count as new. Guess."""
TOPICS_S: Final = 5.0
"""Interval at which single topics are compared. Guess."""
ALL_S: Final = 30.0
"""Shortest time between queries for all values that enter, however often the connection breaks. Guess."""
SLICE: Final = 500
"""Values compared in one turn of the event loop: about a millisecond."""
ATTEMPTS: Final = 3
"""Queries to a broker that does not answer."""
THROWN_OUT_MAX: Final = 2
"""A broker that stops also closes the connection during a query, but not twice."""
RETRY_S: Final = 1.0
"""Time between them. If the broker is stopping, the connection closes meanwhile, which ends the comparison."""


class SyncOwner(Protocol):
    """What the comparison needs of the node."""

    def retained_value(self, topic: str) -> bytes | None:
        """Return the retained payload, empty if it was deleted, or None if there never was one."""

    def retained_properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of a retained value; empty if there are none."""

    def retained_entries(self, topic_filter: str) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of retained values; the payload is empty if a value was deleted."""


class RetainedSync:
    """Compares the retained values of the mesh with those of one broker.

    Args:
        filters: What crosses the bridge.
        owner: The node.
        inward: Takes values that the broker has and the mesh has not.
        outward: Sends values that the mesh has and the broker has not.
        query: Returns the broker's values.
    """

    def __init__(
        self,
        filters: BridgeFilters,
        owner: SyncOwner,
        inward: Inward,
        outward: Outward,
        query: RetainedQuery,
    ) -> None:
        self._filters = filters
        self._owner = owner
        self._inward = inward
        self._outward = outward
        self._query = query
        self._broker_has_all = False
        """Whether the broker has received all values of the mesh, except those that `Outward` has still to send."""
        self.may_query = True
        """Whether the broker allows a second connection."""
        self._is_asking = False
        self._thrown_out = 0
        """How often in a row the connection has ended during a query."""
        self._last_query_s = -ALL_S
        """When all values that enter were last queried."""

    def on_other_active(self) -> None:
        """Compare all values next time: the broker may have missed changes while another device was active."""
        self._broker_has_all = False

    def on_lost(self, client: Client) -> None:
        """Notice if a query has ended the bridge's connection. Without MQTT 5, that is certain the second time."""
        if self._is_asking and client.closed_by_broker | client.is_taken_over:
            self._thrown_out += 1
            self.may_query = not client.is_taken_over and self._thrown_out < THROWN_OUT_MAX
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
        # If the broker answers now and disconnects later, it does so because of what it is sent.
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
        """Take all values from the broker that are newer there, and send it those that it may lack."""
        # As a member of a shared subscription, the query would take messages from the others.
        entering = [matched_filter(entry.topic_filter) for entry in self._filters.inward]
        values = await self._take_newer(entering)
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
            # Newer values wait already, or were sent meanwhile.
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
        """Take the broker's values of topics on which it has just sent a message; no value means a deletion."""
        conflicts = list(self._outward.conflicts)
        topics = list(self._inward.to_query | self._outward.conflicts)
        self._inward.to_query.clear()
        self._outward.conflicts.clear()
        answers = await self._run_query(topics)
        if answers is None:  # so the broker gets the mesh's values
            for topic in conflicts:
                self._outward.send_retained(topic)
            self._outward.flush()
            return
        for topic in topics:
            self._take(topic, answers.get(topic, b""))

    async def _take_newer(self, filters: Sequence[str]) -> dict[str, bytes | None]:
        """Take the broker's values where they are newer, and return all of them."""
        values = await self._run_query(filters) or {}
        async for topic in _in_slices(list(values)):
            if not self._outward.queue.is_rejected(topic):
                self._take(topic, values[topic])
        return values

    def _take(self, topic: str, payload: bytes | None) -> None:
        """Take the broker's value if it is newer. If it was deleted or is too long, the mesh's value is outdated."""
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
            self._is_asking = True
            try:
                answers = await self._query.run(filters)
            except OSError as error:
                problem = error_text(error)
            else:
                self._thrown_out = 0
                return answers
            finally:
                self._is_asking = False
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
