"""The inward half of a bridge: publishes messages of a foreign broker in the mesh.

Messages enter in order, and each is acknowledged once it is stored. While the mesh is full, they wait unacknowledged;
if many wait, the connection is not read. The following are counted and dropped:

- messages that the mesh cannot carry, or on topics that are internal to devices or brokers;
- messages that a program on this device could not publish, since other devices would reject them;
- the bridge's own echoes, and duplicates from overlapping filters (`duplicates.py`);
- messages that match no filter: the broker's session still has subscriptions from earlier configurations.

Conflicts between retained values on two-way topics: if the mesh has a change that the broker has not received yet, the
mesh's value is newer, and is on its way. Otherwise the broker's value is newer. Live messages report changes. Since the
broker may have dropped some, `on_retained_value` also accepts query results (`retained/query.py`). On inbound-only
topics, a value that was received before is not a change: the mesh may have replaced it since, without the broker being
informed.

While another gateway is active, only the QoS 1 messages that it has missed enter (`handover.py`, `matching.py`).

MQTT 5 properties enter with their message; the time that a message waits here counts towards its expiry.

Known limit: a broker with neither MQTT 5 nor the bridge bit does not mark live messages as retained. On a topic that
has a retained value they are treated as retained. Other topics are queried, so their first value enters twice.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, Protocol

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.errors import (
    MalformedPacket,
    PublishForbidden,
    Refused,
    StoreFailed,
    TooLong,
)
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import reduce_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.topic_aliases import NO_ALIASES
from flockmq_broker.mqtt.topic_filters import overlap
from flockmq_broker.optional.bridge.client.subscriptions import Subscriptions
from flockmq_broker.optional.bridge.echo import EchoFilter, standby_mark
from flockmq_broker.optional.bridge.filters import without_covered
from flockmq_broker.optional.bridge.inbound.duplicates import (
    OverlapDeduplicator,
    identifier_of,
    without_identifiers,
)
from flockmq_broker.optional.bridge.inbound.matching import CopyMatcher
from flockmq_broker.optional.bridge.inbound.messages import IncomingMessage
from flockmq_broker.optional.bridge.retained.properties import are_equal, without_times
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.optional.bridge.client.mqtt_client import Client
    from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
    from flockmq_broker.optional.bridge.node_interface import Retained
    from flockmq_broker.optional.bridge.outbound.sender import OutwardForwarder
    from flockmq_broker.topics.delivered import Delivered

RETRY_S: Final = 0.05
"""Time until a message that the mesh has refused is published again."""
STORE_RETRY_S: Final = 1.0
"""Time between checks whether messages are stored, after the store has failed. The value is an estimate."""
INCOMING_MAX: Final = 2_000
INCOMING_BYTES_MAX: Final = 8 * 1024 * 1024
"""If more than this waits for the mesh, the connection is not read until half is left. By default, Mosquitto sends 20
messages before it needs a PUBACK, and nats-server 1,024; both can be set to send all they have. Up to 256 KB that were
already read come on top. Both limits are estimates."""
QUERIES_MAX: Final = 500
"""Maximum number of topics that wait for a query. The value is an estimate."""
RUN_MAX: Final = 500
"""After a drained message has waited in vain for its copy, this many more may enter without waiting, as long as the
stream has not reached the first message of the active gateway. Otherwise only one in-flight window would enter for each
announcement. If the broker has dropped that gateway's messages from the queue, this many may be repeated."""
HASHES_MAX: Final = 20_000
"""Maximum topics whose last retained value is remembered, at 100 bytes each: as many as the mesh retains. Beyond that,
the least recently changed topic is evicted."""


class InwardOwner(Protocol):
    """The part of the node's interface that the inward half uses."""

    def publish_nowait(
        self,
        topic: str,
        payload: bytes,
        *,
        qos: int = 0,
        retained: bool = False,
        via: int = 0,
        properties: bytes = b"",
        since_ns: int = 0,
    ) -> int:
        """Publish a message. Raises Refused if the mesh is full."""

    async def committed(self) -> None:
        """Return when everything published so far is stored. Raises StoreFailed."""

    def retained_value(self, topic: str) -> bytes | None:
        """Return the retained payload, empty if it was deleted, or None if there never was one."""

    @property
    def retained(self) -> Retained:
        """The retained values of the mesh."""


class InwardRole(Enum):
    """What a gateway does with the messages of its connection."""

    UNDECIDED = auto()
    """Messages wait, because it is not known yet which gateway is active."""
    ACTIVE = auto()
    """Messages enter the mesh."""
    STANDBY = auto()
    """Messages are acknowledged, and held until they are seen in the mesh."""
    DRAINING = auto()
    """Messages wait unacknowledged, and enter the mesh if the active gateway turns out not to have them."""


class InwardForwarder:
    """Publishes the messages that arrive on one connection.

    Args:
        filters: What to subscribe to, and which topics are two-way.
        owner: The node.
        outward: The outward half.
        via: The bridge's mark in messages of the mesh.
        may_publish: Returns whether a program on this device may publish on a topic.
        note_old: Called with the clock of each retained value that the broker already had, and that may be old.
        timeout_s: How long the broker may take to answer, and so to return an echo.
    """

    def __init__(
        self,
        filters: BridgeFilters,
        owner: InwardOwner,
        outward: OutwardForwarder,
        via: int,
        may_publish: Callable[[str], bool],
        note_old: Callable[[int], None] = lambda _: None,
        timeout_s: float = 0.0,
    ) -> None:
        self.counters: Counter[str] = Counter()
        self.is_subscribed = False
        """Whether the broker has answered the subscriptions, or there are none."""
        self.received = 0
        """Number of messages so far."""
        self.to_query: dict[str, None] = {}
        """Topics whose retained value must be queried."""
        self.may_repeat = False
        """Whether the broker may be sending old retained values, as it does after SUBSCRIBE."""
        self.may_resend = True
        """Whether redelivered (DUP) messages still count as current, because retained values are not reconciled yet."""
        self.role = InwardRole.UNDECIDED
        self.copies = CopyMatcher()
        self.omits_own = True
        """Whether the broker suppresses echoes and preserves RETAIN, through MQTT 5 or the bridge bit."""
        self.admitted_ns = 0
        """When draining began, or last found a message that the mesh lacks."""
        self._admits_before_ns = 0
        """While draining, an unpaired message enters the mesh if it arrived before this time."""
        self._run_left = 0
        """How many more drained messages may enter without waiting; see RUN_MAX."""
        self._filters = filters
        self._owner = owner
        self._outward = outward
        self._via = via
        self._may_publish = may_publish
        self._note_old = note_old
        self._echoes = EchoFilter(timeout_s)
        self._standby_mark = standby_mark(via)
        self._overlaps = OverlapDeduplicator()
        self.subscriptions = Subscriptions()
        self._last_hashes: dict[str, int] = {}
        """Hash of the last retained value from the broker, by inbound-only topic."""
        self._client: Client | None = None
        """None while the role is undecided."""
        self._received_topics: set[str] | None = None
        """Topics of messages since `remember_received`; None: disabled."""
        self._incoming: deque[IncomingMessage] = deque()
        self._incoming_bytes = 0
        self._unacknowledged: list[tuple[int, int]] = []
        """Packet id, or 0, and time of arrival of the QoS 1 messages that were published and may not be stored yet."""
        self._acknowledging: asyncio.Task[None] | None = None
        self._retry: asyncio.TimerHandle | None = None

    def open(self, client: Client, *, omits_own: bool, is_subscribed: bool) -> None:
        """Start publishing inbound messages, because this device is active.

        Args:
            client: The connection.
            omits_own: Whether the broker suppresses echoes and preserves RETAIN, through MQTT 5 or the bridge bit.
            is_subscribed: Whether the broker's session still has the subscriptions.
        """
        self._client, self.role, self.omits_own = client, InwardRole.ACTIVE, omits_own
        self.may_resend = True
        self.is_subscribed = is_subscribed or not self._filters.inward
        self.may_repeat = not self.is_subscribed
        if not self.is_subscribed:
            self._subscribe(client)
        released = self.copies.release()
        self._incoming.extendleft(message._replace(packet_id=0) for message in reversed(released))
        self._incoming_bytes += sum(message.size_bytes for message in released)
        self._publish_waiting()

    def stand_by(self, client: Client, *, omits_own: bool, drains: bool) -> None:
        """Start to compare inbound messages with those in the mesh, because another device is active.

        Args:
            client: The connection.
            omits_own: See `open`.
            drains: Whether the session is from a time when this device was active. Otherwise it is new.
        """
        self._client, self.omits_own = client, omits_own
        self.may_resend = True
        if drains:
            self.role = InwardRole.DRAINING
            self.admitted_ns, self._admits_before_ns, self._run_left = time.monotonic_ns(), 0, 0
            # As a member of a shared subscription, this device would go on taking messages from the active one.
            self._unsubscribe(client, [f for f in self._filters.inward if _is_shared(f)])
        else:
            self.role = InwardRole.STANDBY
            self._subscribe(client)
            self._note_if_subscribed()
        self._publish_waiting()

    def _subscribe(self, client: Client) -> None:
        """Subscribe to the filters. Each filter that needs an identifier has a packet of its own.

        A standby omits shared subscriptions, and filters at QoS 0, whose messages a takeover may lose.
        """
        widest, connack = without_covered(self._filters.inward), client.connack
        at_broker = self._filters.prefixes.filter_at_broker
        by_identifier: dict[int, dict[str, int]] = {}
        for entry in widest:
            name, qos, identifier = entry.topic_filter, entry.qos, 0
            if client.mqtt5 and connack.has_identifiers and not name.startswith("$"):
                overlapping_qos = [rule.qos for rule in widest if overlap(name, rule.topic_filter)]
                if len(overlapping_qos) > 1:  # any copy may come first, so all need the highest QoS
                    qos, identifier = max(overlapping_qos), identifier_of(name)
            qos = min(qos, connack.maximum_qos)
            if self.role is InwardRole.ACTIVE or (qos and not _is_shared(entry)):
                by_identifier.setdefault(identifier, {})[at_broker(name)] = qos
        for identifier, filters in by_identifier.items():
            self.subscriptions.subscribe(client, filters, identifier)
        if connack.session_present:  # earlier releases subscribed to covered filters too
            names = {entry.topic_filter for entry in widest}
            covered = [rule for rule in self._filters.inward if rule.topic_filter not in names]
            self._unsubscribe(client, covered)

    def _unsubscribe(self, client: Client, filters: list[Filter]) -> None:
        names = (self._filters.prefixes.filter_at_broker(rule.topic_filter) for rule in filters)
        self.subscriptions.unsubscribe(client, names)

    def on_suback(self, body: bytes, *, mqtt5: bool) -> None:
        """Note the broker's answer to a SUBSCRIBE."""
        was_refused = bool(self.subscriptions.refused)
        self.subscriptions.on_suback(body, time.monotonic_ns(), mqtt5=mqtt5)
        if not was_refused or self.subscriptions.is_answered:
            self._note_if_subscribed()

    def granted_filters(self) -> list[Filter]:
        """Return the filters of `in` that the broker has not refused."""
        at_broker, refused = self._filters.prefixes.filter_at_broker, self.subscriptions.refused
        return [
            rule for rule in self._filters.inward if at_broker(rule.topic_filter) not in refused
        ]

    def _note_if_subscribed(self) -> None:
        self.is_subscribed = self.subscriptions.is_answered
        gets_all = not self.subscriptions.refused and not any(
            rule.qos and _is_shared(rule) for rule in self._filters.inward
        )
        if self.is_subscribed and self.role is InwardRole.STANDBY and gets_all:
            self.copies.on_subscribed(time.monotonic_ns())

    def close(self) -> None:
        """Drop all waiting messages, because the connection has closed or another device is active.

        The broker redelivers what was not acknowledged.
        """
        if self.role is InwardRole.STANDBY:
            self.copies.release()
        self._client, self.role = None, InwardRole.UNDECIDED
        self.subscriptions = Subscriptions()
        for message in self._incoming:
            if message.retained:
                self._last_hashes.pop(message.topic, None)  # the mesh does not have this value
        self._overlaps = OverlapDeduplicator()
        self._incoming.clear()
        self._incoming_bytes = 0
        self._unacknowledged.clear()
        self.to_query.clear()
        self._received_topics = None
        if self._retry is not None:
            self._retry.cancel()
        if self._acknowledging is not None:
            self._acknowledging.cancel()
            self._acknowledging = None

    @property
    def is_live(self) -> bool:
        """Whether this device is active and subscribed, and has received what the broker had queued for it."""
        return self.role is InwardRole.ACTIVE and self.is_subscribed and not self.may_resend

    @property
    def has_queued_filters(self) -> bool:
        """Whether any inbound filter has QoS 1, so that the broker queues its messages for an absent gateway."""
        return any(rule.qos for rule in self._filters.inward)

    def has_stored(self, before_ns: int) -> bool:
        """Return whether all messages that arrived before a time are stored in the mesh, or dropped."""
        if self._unacknowledged and self._unacknowledged[0][1] <= before_ns:
            return False
        return not self._incoming or self._incoming[0].received_ns > before_ns

    def on_delivered(self, batch: list[Delivered], *, device: str) -> None:
        """Note the messages of the mesh of which the broker also sends a copy. `device` is this device's id."""
        if self.role is InwardRole.ACTIVE or not self._filters.inward:
            return
        now_ns, filters = time.monotonic_ns(), self._filters
        for message in batch:
            if message.rebuild or not filters.enters(message.topic):
                continue
            if message.via == self._via:
                if message.qos and message.origin != device:
                    self.copies.on_mesh_copy(message, now_ns, is_echo=False)
            elif filters.is_logged(message.topic, message.qos):
                self.copies.on_mesh_copy(message, now_ns, is_echo=True)
        if self.role is InwardRole.DRAINING and self._incoming:
            asyncio.get_running_loop().call_soon(self._publish_waiting)

    def expire_copies(self, now_ns: int) -> None:
        """Stop expecting copies that will not come. Those that may wait in the broker's queue stay expected."""
        if self.role is InwardRole.STANDBY:
            self.copies.expire(now_ns)
        elif self.is_live:
            self.copies.forget_expected()

    def admit_before(self, before_ns: int) -> None:
        """Let the drained messages enter that arrived before a time, since the active gateway does not have them."""
        self._admits_before_ns = before_ns
        self._publish_waiting()

    def has_ambiguous(self, now_ns: int) -> bool:
        """Return whether a drained message waits although its copy may have been paired with an equal message."""
        was_paired = self.copies.has_paired_equal
        return any(was_paired(message.topic, message.payload, now_ns) for message in self._incoming)

    def on_sent(self, topic: str, payload: bytes) -> None:
        """Expect an echo of an outbound message, if the broker sends echoes.

        If the previous gateway has not sent the message, what was taken for its echo came from a client, and enters.
        """
        if self.role is InwardRole.ACTIVE:
            message = self.copies.take_presumed_echo(topic, payload)
            if message is not None and not self._may_be_retained(message):
                self._incoming.append(message._replace(packet_id=0))
                self._incoming_bytes += message.size_bytes
                # The caller is sending, and may be in the middle of the node's turn.
                asyncio.get_running_loop().call_soon(self._publish_waiting)
        if not self.omits_own and self._filters.is_two_way(topic):
            self._echoes.note(topic, payload, time.monotonic_ns())

    @property
    def is_full(self) -> bool:
        """Whether so many messages wait that the connection must not be read."""
        return self._exceeds(1)

    def on_publish(
        self, flags: int, body: bytes, *, mqtt5: bool = False, oversized: bool = False
    ) -> None:
        """Handle a PUBLISH. The message is buffered until `open` or `stand_by` is called.

        Args:
            flags: The flags of the fixed header.
            body: The rest of the packet; only topic and packet id if the packet is `oversized`.
            mqtt5: Whether this is an MQTT 5 packet.
            oversized: Whether the packet is too long for the mesh.

        Raises:
            MalformedPacket: The packet is invalid, or its QoS is above the subscription's.
        """
        is_too_long = oversized
        body, identifiers = (
            without_identifiers(flags, body) if mqtt5 and not oversized else (body, [])
        )
        try:
            # The topic of an oversized packet is found in the same way in both versions.
            topic, payload, packet_id, properties = _parse(
                flags, body, mqtt5=mqtt5 and not oversized
            )
        except packets.OversizedPublishError as error:
            topic, packet_id, is_too_long = error.topic, error.packet_id, True
        if is_too_long:
            payload = properties = b""
        topic = self._filters.prefixes.to_mesh(topic)
        self.received += 1
        if self._received_topics is not None:
            self._received_topics.add(topic)
        retained = bool(flags & packets.FLAG_RETAIN)
        received_ns, qos = time.monotonic_ns(), int(packet_id > 0)
        message = IncomingMessage(
            topic, payload, qos, retained, packet_id, properties, received_ns, is_too_long
        )
        is_late = flags & packets.FLAG_DUP > 0 and not self.may_resend
        if identifiers and self._overlaps.is_copy(topic, payload, identifiers):
            message = message._replace(topic="", payload=b"", retained=False)
        since_ns = 0 if self._client is None else self._client.delay.since_ns
        self._enqueue(message._replace(is_late=is_late, unread_since_ns=since_ns))

    def remember_received(self, *, enabled: bool) -> None:
        """Remember topics during a query: messages that arrive meanwhile are newer than its result."""
        self._received_topics = set() if enabled else None

    def on_retained_value(self, topic: str, payload: bytes, properties: bytes = b"") -> None:
        """Publish a query result if it is a change. An empty payload means that the broker has no value."""
        if self._client is None:
            return
        if self._received_topics is not None and topic in self._received_topics:
            return
        is_known = self._remember_value(topic, payload, properties)
        if is_known or self._is_present(topic, payload, properties):
            return
        if self._outward.check_expired(topic, payload):
            return
        result = IncomingMessage(topic, payload, 1, True, 0, properties, time.monotonic_ns())  # noqa: FBT003 - a record
        self._enqueue(result._replace(is_query_result=True))

    def _enqueue(self, message: IncomingMessage) -> None:
        self._incoming.append(message)
        self._incoming_bytes += message.size_bytes
        self._publish_waiting()

    def _exceeds(self, divisor: int) -> bool:
        """Return whether the waiting messages exceed the limits divided by `divisor`."""
        return (
            len(self._incoming) * divisor > INCOMING_MAX
            or self._incoming_bytes * divisor > INCOMING_BYTES_MAX
        )

    def _publish_waiting(self) -> None:
        """Publish waiting messages until one must wait longer. A QoS 1 message that the mesh refuses is retried."""
        loop = asyncio.get_running_loop()
        while self._incoming and self._client is not None:
            message = self._incoming[0]
            try:
                if not self._dispatch(message):
                    break
            except TooLong:
                self.counters["in_ignored"] += 1
            except Refused:
                self.counters["in_refused"] += 1
                if message.qos:
                    if self._retry is not None:
                        self._retry.cancel()
                    self._retry = loop.call_later(RETRY_S, self._publish_waiting)
                    break
            self._incoming.popleft()
            self._incoming_bytes -= message.size_bytes
            if message.qos:
                self._unacknowledged.append((message.packet_id, message.received_ns))
        if self._client is not None and not self._exceeds(2):
            self._client.pause(paused=False)
        if self._unacknowledged and (self._acknowledging is None or self._acknowledging.done()):
            self._acknowledging = start_task(self._acknowledge(), "a bridge's acknowledgements")

    def _dispatch(self, message: IncomingMessage) -> bool:
        """Publish, hold or drop a message, as the role demands. Return False if it must wait. Raises Refused."""
        if self.role is InwardRole.ACTIVE:
            # A retained value enters in any case, since an older one may have entered just before it.
            if message.retained or not message.qos or not self.copies.take_expected(message):
                self._publish(message)
        elif message.qos and self.copies.take_expected(message):
            self._run_left = 0
        elif message.qos and self._may_be_late(message):
            if self.role is InwardRole.DRAINING:
                return self._admit(message)
            self.copies.hold(message)
        return True

    def _admit(self, message: IncomingMessage) -> bool:
        """Publish a drained message if its copy would be in the mesh by now. Return whether it was. Raises Refused."""
        if message.received_ns < self._admits_before_ns:
            self._run_left = RUN_MAX
        elif self._run_left and self.copies.expects_any:
            self._run_left -= 1
        else:
            return False
        self.admitted_ns = time.monotonic_ns()
        self._publish(message)
        return True

    def _may_be_late(self, message: IncomingMessage) -> bool:
        """Return whether a message may enter in place of the active gateway's copy.

        A retained value must not if the mesh may have a newer one by then. The active gateway queries it instead.
        """
        topic = message.topic
        if not (topic and self._filters.enters(topic) and self._may_publish(topic)):
            return False
        if message.is_too_long or classify(topic).qos == 0:
            return False  # the mesh has no copy at QoS 1
        is_in_order = self.role is InwardRole.STANDBY and not self._filters.is_two_way(topic)
        return is_in_order or not self._may_be_retained(message)

    def _may_be_retained(self, message: IncomingMessage) -> bool:
        """Return whether a message is a retained value, or may be one that the broker has not marked."""
        if message.retained or self.omits_own:
            return message.retained
        return self._owner.retained_value(message.topic) is not None

    def _publish(self, message: IncomingMessage) -> None:
        """Publish a message in the mesh, or count the reason for dropping it. Raises Refused."""
        (
            topic,
            payload,
            qos,
            retained,
            _,
            properties,
            received_ns,
            is_too_long,
            is_query_result,
            is_late,
            unread_since_ns,
        ) = message
        may_be_old = retained and (is_query_result or self.may_repeat)
        if not topic or not self._filters.enters(topic):
            self.counters["in_ignored"] += 1
            return
        is_unmarked = not self.omits_own and not retained
        if self._standby_mark in properties or (
            is_unmarked and self._echoes.is_echo(topic, payload, time.monotonic_ns())
        ):
            self.counters["echoes"] += 1
            return
        if not self._may_publish(topic):
            self.counters["in_forbidden"] += 1
            return
        if is_unmarked:
            retained = bool(self._owner.retained_value(topic))
            if not retained and payload and len(self.to_query) < QUERIES_MAX:
                self.to_query[topic] = None
        if is_late and retained:
            # nats-server redelivers after 30 s. By then the broker or the mesh may have a newer value.
            self.counters["in_outdated"] += 1
            if len(self.to_query) < QUERIES_MAX:
                self.to_query[topic] = None
            return
        if is_too_long:
            self.counters["in_ignored"] += 1
            if not retained or not self._owner.retained_value(topic):
                return
        if retained:
            self._remember_value(topic, payload, properties)
            if self._is_outdated(topic, payload, properties):
                return
        if properties:
            properties = reduce_expiry(properties, (time.monotonic_ns() - received_ns) // MS)
        try:
            clock = self._owner.publish_nowait(
                topic,
                payload,
                qos=qos,
                retained=retained,
                via=self._via,
                properties=properties,
                since_ns=unread_since_ns or received_ns,
            )
        except PublishForbidden:  # a command owns the topic, and the node reports that
            self.counters["in_ignored"] += 1
            return
        if may_be_old:
            self._note_old(clock)
        self.counters["in"] += 1

    def _is_present(self, topic: str, payload: bytes, properties: bytes) -> bool:
        """Return whether the mesh has the same retained value."""
        if self._owner.retained_value(topic) != payload:
            return False
        if self._client is None or not self._client.mqtt5:
            return True  # the broker has no properties
        return are_equal(self._owner.retained.properties(topic), properties)

    def _is_outdated(self, topic: str, payload: bytes, properties: bytes) -> bool:
        """Return whether the mesh has the same retained value already, or a newer one."""
        if self.may_repeat and (
            self._is_present(topic, payload, properties)
            or self._outward.check_expired(topic, payload)
        ):
            return True
        if self._filters.is_two_way(topic) and self._outward.check_conflict(topic):
            self.counters["in_outdated"] += 1
            return True
        return False

    def _remember_value(self, topic: str, payload: bytes, properties: bytes) -> bool:
        """Remember the broker's value of an inbound-only topic, and return whether it is unchanged."""
        if self._filters.is_two_way(topic):
            return False
        before, now = self._last_hashes.get(topic), hash((payload, without_times(properties)))
        store_newest(self._last_hashes, topic, now, HASHES_MAX)
        return before == now

    async def _until_committed(self) -> None:
        while True:
            try:
                await self._owner.committed()
            except StoreFailed:
                await asyncio.sleep(STORE_RETRY_S)
            else:
                return

    async def _acknowledge(self) -> None:
        """Send PUBACKs once the messages are stored.

        On a full disk the PUBACKs are delayed, not dropped, since the broker would otherwise repeat the messages.
        """
        while self._unacknowledged:
            published = len(self._unacknowledged)
            await self._until_committed()
            packet_ids = [
                packet_id for packet_id, _ in self._unacknowledged[:published] if packet_id
            ]
            del self._unacknowledged[:published]
            if packet_ids and self._client is not None:
                acks = (packets.encode_ack(packets.PUBACK, packet_id) for packet_id in packet_ids)
                self._client.write(b"".join(acks))


def _is_shared(entry: Filter) -> bool:
    """Return whether a filter is a shared subscription, whose messages the broker gives to only one member."""
    return matched_filter(entry.topic_filter) != entry.topic_filter


def _parse(flags: int, body: bytes, *, mqtt5: bool) -> tuple[str, bytes, int, bytes]:
    """Return topic, payload, packet id and properties of a PUBLISH. The topic is empty if the mesh cannot carry it.

    Raises:
        OversizedPublishError: The topic or the message is too long.
        MalformedPacket: The packet is invalid, or its QoS is above the subscription's.
    """
    if flags >> 1 & 3 > 1:
        raise MalformedPacket("a message with a higher QoS than subscribed")
    try:
        return packets.read_publish(flags, body, NO_ALIASES.resolve if mqtt5 else None)
    except packets.OversizedPublishError:
        raise
    except MalformedPacket:
        # If the bridge disconnected because of a topic or length, the broker would send the message again for ever. So
        # it is acknowledged and dropped.
        if not flags & 0x06:
            return "", b"", 0, b""
        end = 2 + int.from_bytes(body[:2], "big")
        packet_id = int.from_bytes(body[end : end + 2], "big")
        if not packet_id:
            raise
        return "", b"", packet_id, b""
