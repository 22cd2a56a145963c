"""Reconciles the retained values of the mesh and a foreign broker.

The invariant: whenever the broker's values may have changed unseen, the active gateway compares all values again. That
is so after each connection, since a broker may lose data or drop queued messages, and after another gateway has
changed its role or restarted, since it may have been active in another part of a split mesh. Such a gateway may also
never return, so a bridge with several gateways compares every AUDIT_S as well.

First the bridge receives the messages that the broker has queued for this device, in order. Then it queries the
broker's retained values (`query.py`). `inbound/receiver.py` decides which value wins: the mesh's if the broker has not
received it yet, otherwise the broker's. If the broker has no value for an outbound topic, it gets the mesh's. On a
two-way topic this waits for LATE_S if the broker has kept the session, since a deletion may still be on its way.

The broker lacks a value only if a query for the exact topic finds none, because AWS IoT Core and RabbitMQ return no
retained values for wildcards. A broker that cannot be queried is sent all values, unless it has kept this device's
session and no other gateway has been active.
"""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Final, Protocol

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.optional.bridge.client.mqtt_client import LOGIN_REFUSED, BrokerRefusedError
from flockmq_broker.optional.bridge.retained.properties import are_equal
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

    from flockmq_broker.optional.bridge.client.mqtt_client import Client
    from flockmq_broker.optional.bridge.filters import BridgeFilters
    from flockmq_broker.optional.bridge.inbound.receiver import InwardForwarder
    from flockmq_broker.optional.bridge.node_interface import Retained
    from flockmq_broker.optional.bridge.outbound.sender import OutwardForwarder
    from flockmq_broker.optional.bridge.retained.query import RetainedQuery

logger = get_logger(__name__)

QUIET_S: Final = 0.3
"""The broker's queue counts as drained when it has answered a ping and no message has arrived for this time. The value
is an estimate."""
QUEUED_S_MAX: Final = 10.0
"""If messages never pause, the queue counts as drained after this time. The value is an estimate."""
TOPICS_S: Final = 5.0
"""Interval at which individual topics are reconciled. The value is an estimate."""
ALL_S: Final = 30.0
"""Shortest time between comparisons of all values, however often the connection breaks. An estimate."""
AUDIT_S: Final = 600.0
"""Interval between comparisons if the bridge has other gateways. Each reads all values that cross. An estimate."""
LATE_S: Final = 40.0
"""How late a queued message may come: nats-server repeats after 30 s what it has sent into a lost connection."""
SLICE: Final = 500
"""Values compared in one turn of the event loop: about a millisecond."""
ATTEMPTS: Final = 7
"""Attempts to query a broker that is busy or does not answer: about a minute. Giving up may overwrite newer values."""
FORBIDDEN_ATTEMPTS: Final = 3
"""Attempts if the broker forbids the query. With MQTT 3.1.1, too many subscriptions look the same."""
DISCONNECTIONS_MAX: Final = 2
"""Disconnections during queries before querying is given up. A stopping broker also disconnects, but not twice."""
RETRY_S: Final = 1.0
"""Pause after the first failed query; it doubles each time. If the broker is stopping, the connection closes meanwhile,
which ends reconciliation."""


class SyncOwner(Protocol):
    """The part of the node's interface that reconciliation uses."""

    def retained_value(self, topic: str) -> bytes | None:
        """Return the retained payload, empty if it was deleted, or None if there never was one."""

    @property
    def retained(self) -> Retained:
        """The retained values of the mesh."""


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
        self._invalidations = 1
        """How often the broker has lost this device's session, or another gateway may have written to it."""
        self._compared_invalidations = 0
        """`_invalidations` at the start of the last complete comparison."""
        self._has_other_gateways = False
        self._was_answered = True
        """Whether the broker has answered the last query."""
        self.may_query = True
        """Whether the broker allows a second connection."""
        self._is_querying = False
        self._disconnections = 0
        """How often in a row the connection has ended during a query."""
        self._compared_s = -ALL_S
        """When all values were last compared."""

    def on_other_gateway(self) -> None:
        """Compare all values soon, because another gateway may have written to the broker."""
        self._has_other_gateways = True
        self._invalidations += 1

    def on_lost(self, client: Client) -> None:
        """Detect whether a query has displaced the bridge's connection. Without MQTT 5, this takes two occurrences."""
        if self._is_querying and client.closed_by_broker | client.is_taken_over:
            self._disconnections += 1
            self.may_query = not client.is_taken_over and self._disconnections < DISCONNECTIONS_MAX
            if not self.may_query:
                logger.warning(
                    "the bridged broker allows one connection for each login, so its retained values cannot be queried"
                )

    async def run(self, client: Client) -> None:
        """Exchange messages over a connection and compare retained values, until cancelled or disconnected."""
        if not client.session_present:
            self._invalidations += 1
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
        due_s = self._compared_s + ALL_S
        late_until_s = loop.time() + LATE_S if client.session_present else 0.0
        while True:
            if self._invalidations != self._compared_invalidations or loop.time() >= due_s:
                is_complete = await self._compare_all(
                    client, may_restore=loop.time() >= late_until_s
                )
                self._compared_s = loop.time()
                due_s = math.inf if is_complete else late_until_s
            if self._has_other_gateways and self._was_answered:
                due_s = min(due_s, self._compared_s + AUDIT_S)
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

    async def _compare_all(self, client: Client, *, may_restore: bool) -> bool:
        """Adopt all values that are newer at the broker, and send the broker the values that it may lack.

        Two-way values that the broker lacks are sent only if `may_restore`. Return whether none was left out.
        """
        invalidations, filters = self._invalidations, self._filters
        # As a member of a shared subscription, the query would take messages from the others.
        entering = [matched_filter(entry.topic_filter) for entry in self._inward.granted_filters()]
        broker_values = await self._adopt_newer(entering) or {}
        unseen = [
            t async for t in self._topics(entering) if t not in broker_values and filters.enters(t)
        ]
        found_exactly = await self._adopt_newer(unseen)
        leaving = [
            topic
            async for topic in self._topics([entry.topic_filter for entry in filters.outward])
            if filters.outward_qos(topic) is not None
        ]
        may_differ = invalidations != self._compared_invalidations
        missing: list[str] = []
        if found_exactly is not None or may_differ:
            lacking = set(unseen).difference(found_exactly or ())
            missing = [t for t in leaving if t in lacking and self._owner.retained_value(t)]
        if may_restore:
            await self._send_differing(client, missing, {})
        # These topics have a query of their own, since access rules often forbid reading them.
        is_read = [topic_matcher(topic_filter) for topic_filter in entering]
        outward_only = [
            t
            async for t in _in_slices(leaving)
            if not (filters.enters(t) and any(matches(t) for matches in is_read))
        ]
        answers = await self._run_query(outward_only)
        if answers is not None or may_differ:
            await self._send_differing(client, outward_only, answers or {})
        self._compared_invalidations = invalidations
        return may_restore or not missing

    def _topics(self, filters: Sequence[str]) -> AsyncIterator[str]:
        """Yield the topics of the mesh's values and deletions that match one of the filters, each once."""
        entries = (
            entry
            for topic_filter in filters
            for entry in self._owner.retained.entries(topic_filter)
        )
        return _in_slices(list(dict.fromkeys(topic for topic, _, _ in entries)))

    async def _send_differing(
        self, client: Client, topics: Sequence[str], answers: dict[str, bytes | None]
    ) -> None:
        """Send the mesh's values of these topics where the broker's answers differ."""
        async for topic in _in_slices(topics):
            # Skip topics whose newer value is already queued, was sent meanwhile, or was rejected.
            is_skipped = self._outward.has_newer(topic) or self._outward.queue.is_rejected(topic)
            if not is_skipped and self._differs(client, topic, answers):
                self._outward.send_retained(topic)
        self._outward.flush()

    def _differs(self, client: Client, topic: str, answers: dict[str, bytes | None]) -> bool:
        """Return whether the broker's answer to the last query is not the mesh's value."""
        payload = self._owner.retained_value(topic) or b""
        if answers.get(topic, b"") != payload:
            return True
        if not payload or not client.mqtt5:
            return False
        theirs = self._query.properties.get(topic, b"")
        return not are_equal(self._owner.retained.properties(topic), theirs)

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

    async def _adopt_newer(self, filters: Sequence[str]) -> dict[str, bytes | None] | None:
        """Adopt the broker's values where they are newer. Return the whole query result; None if the query failed."""
        values = await self._run_query(filters)
        if values is None:
            return None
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
        for attempt in count(1):
            self._is_querying = True
            try:
                answers = await self._query.run(filters)
            except OSError as error:
                if attempt >= (FORBIDDEN_ATTEMPTS if _is_forbidden(error) else ATTEMPTS):
                    text = "cannot query the retained values of the bridged broker: %s"
                    logger.info(text, error_text(error))
                    break
            else:
                self._disconnections, self._was_answered = 0, True
                return answers
            finally:
                self._is_querying = False
            await asyncio.sleep(RETRY_S * 2 ** (attempt - 1))
        self._was_answered = False
        return None


def _is_forbidden(error: OSError) -> bool:
    """Return whether a query has failed because of the broker's access rules."""
    if isinstance(error, BrokerRefusedError):
        return error.code in LOGIN_REFUSED
    return isinstance(error, PermissionError)


async def _in_slices(topics: Sequence[str]) -> AsyncIterator[str]:
    """Yield topics, with a turn of the event loop after each SLICE: there may be 20,000."""
    for number, topic in enumerate(topics, start=1):
        yield topic
        if number % SLICE == 0:
            await asyncio.sleep(0)
