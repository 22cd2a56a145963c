"""The outward half of a bridge: sends messages of the mesh to a foreign broker.

Messages that match the configured filters are sent, unless they entered through a bridge of the same name, are on
device-internal topics, or are replayed by the mesh after a restart. QoS 1 messages, and all messages of filters with
`keep`, wait in the delivery log of every gateway (`backlog.py`) until their PUBACK (`send_queue.py`). The active
gateway sends them. A standby gateway sends only messages that the active gateway has skipped because it never received
them; these are late, so the broker must not retain them. Other QoS 0 messages are sent by the active gateway at once,
or dropped and counted while the broker does not read or the rate is exceeded.

Retained values are sent at QoS 1 and never given up: if a value cannot be queued now, the topic's then current value is
sent later. A logged message whose value was replaced meanwhile is not retained at the broker. `has_newer` returns
whether the mesh has a value that the broker has not received; the broker's value is then out of date.

At a broker without QoS 1, the answer to a ping replaces PUBACKs. MQTT 5 brokers get the messages' properties. Other
brokers cannot expire a retained value, so the bridge deletes it there when it expires. If the device was disconnected
or off at that time, it first checks whether the broker has a newer value.

A message is removed, counted and logged if the broker's reason code concerns the message itself, or if `evidence.py`
shows that the refusal is permanent. Any other refusal only delays its topic, and slows the bridge down. The caller
reconnects, and decides which device is active.
"""

from __future__ import annotations

import time
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.mesh.wire.expiry import expiry_ms, read_lease
from flockmq_broker.mqtt.packet_connection import UNSENT_HIGH_BYTES
from flockmq_broker.mqtt.reason_codes import (
    MESSAGE_RATE_TOO_HIGH,
    PACKET_IDENTIFIER_IN_USE,
    PACKET_TOO_LARGE,
    QUOTA_EXCEEDED,
    RECEIVE_MAXIMUM_EXCEEDED,
    SERVER_BUSY,
    SERVER_UNAVAILABLE,
    SUCCESS,
    TOPIC_NAME_INVALID,
)
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text
from flockmq_broker.mqtt.user_properties.timestamp import with_time
from flockmq_broker.optional.bridge.echo import standby_mark
from flockmq_broker.optional.bridge.outbound.deferrals import SHORT_PAUSE_MS_MAX, Refusal
from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage
from flockmq_broker.optional.bridge.outbound.pace import NO_LIMITS
from flockmq_broker.optional.bridge.outbound.send_queue import (
    IN_FLIGHT_MAX,
    PublishEncoder,
    SendQueue,
)
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    import asyncio
    from collections import Counter
    from collections.abc import Callable, Iterable, Sequence

    from flockmq_broker.optional.bridge.client.mqtt_client import Client
    from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
    from flockmq_broker.optional.bridge.filters import BridgeFilters
    from flockmq_broker.optional.bridge.node_interface import Retained
    from flockmq_broker.optional.bridge.outbound.backlog import Backlog
    from flockmq_broker.optional.bridge.outbound.messages import SendTicket
    from flockmq_broker.optional.bridge.outbound.pace import RateLimits
    from flockmq_broker.topics.delivered import Delivered

logger = get_logger(__name__)

RECENT_S: Final = 5.0
"""After this time a standby gateway assumes that the active gateway has sent a changed retained value. An estimate."""
UPGRADE_S: Final = 60.0
"""If the broker disconnects twice within this time, it may be rejecting a QoS 0 message, for which there is no PUBACK.
QoS 0 messages are then upgraded to QoS 1 for this long, so that the queue can identify the culprit. An estimate."""
UPGRADED_MESSAGES_MAX: Final = 1_000
UPGRADED_BYTES_MAX: Final = 8 * 1024 * 1024
"""While messages are upgraded, a QoS 0 message is dropped if this much is queued in memory. Both are estimates."""
SKIPPED_MS: Final = 10_000
"""An unreported message has not reached the active gateway if it is older by this much than all messages that are
pending there. This is three announcement lifetimes, so that a standby gateway has had time to ask. The value is an
estimate.
"""
EXPIRED_MS: Final = 2_000
"""How long after its expiry a retained value is deleted at the broker. The mesh deletes it within a second."""
EXPIRING_MAX: Final = 20_000
"""Retained values whose expiry is remembered: as many as the mesh retains. Beyond that, the oldest is forgotten."""
PENDING_MAX: Final = RETAINED_ENTRIES_MAX
"""Maximum topics whose values wait to be sent: as many as the mesh has entries. Beyond that, topics that the mesh has
forgotten are removed."""
REJECTED_LOG_S: Final = 10.0
"""Shortest time between log lines about rejections, since a broker may reject every message. An estimate."""
OVERLOADED: Final = frozenset(
    {
        MESSAGE_RATE_TOO_HIGH,
        PACKET_IDENTIFIER_IN_USE,
        QUOTA_EXCEEDED,
        RECEIVE_MAXIMUM_EXCEEDED,
        SERVER_BUSY,
        SERVER_UNAVAILABLE,
    }
)
"""Reason codes in PUBACK or DISCONNECT that mean "try again later"."""
PAYLOAD_FORMAT_INVALID: Final = 0x99
"""A reason code that only third-party brokers send, since devices do not validate payloads."""
INVALID: Final = frozenset({PACKET_TOO_LARGE, PAYLOAD_FORMAT_INVALID, TOPIC_NAME_INVALID})
"""Reason codes in PUBACK or DISCONNECT that concern the message itself, so that no retry can succeed. Other codes, even
"not authorized", may also answer all messages for a while."""


class OutwardOwner(Protocol):
    """The part of the node's interface that the outward half uses."""

    @property
    def retained(self) -> Retained:
        """The retained values of the mesh."""


class _Expiring(NamedTuple):
    """A retained value that the broker does not delete when it expires."""

    clock: int
    expires_ms: int
    """On the monotonic clock."""
    value: int
    """The hash of the value's payload."""


class OutwardForwarder:
    """Sends messages to one foreign broker.

    Args:
        filters: Selects the messages to send.
        owner: The node.
        via: The bridge's mark in messages of the mesh.
        on_sent: Called with topic and payload of each message that is sent, since the broker may echo it.
        counters: Counts dropped messages.
        pending: Topics whose retained values the broker had not received when the device stopped.
        backlogs: The messages in the delivery log: first the backlog without `keep`, then the backlog with it.
        limits: The configured rate.
    """

    def __init__(
        self,
        filters: BridgeFilters,
        owner: OutwardOwner,
        via: int,
        on_sent: Callable[[str, bytes], None],
        counters: Counter[str],
        pending: Iterable[str] = (),
        backlogs: Sequence[Backlog] = (),
        limits: RateLimits = NO_LIMITS,
    ) -> None:
        self._filters = filters
        self._owner = owner
        self._via = via
        self._on_sent = on_sent
        self._counters = counters
        self._client: Client | None = None
        """None unless this device is connected, and some gateway is active."""
        self._backlogs = backlogs
        self._stalled_turn = 0
        self._pinging: asyncio.Task[None] | None = None
        """The task that acknowledges messages by pings, if the broker does not support QoS 1."""
        self._other_active: GatewayAnnouncement | None = None
        """The announcement of the other gateway that is active; None if there is none."""
        self._pending: dict[str, int] = {}
        """An ordered set of topics whose current retained values are sent next. The dict's values are unused."""
        self._encoder = PublishEncoder()
        self._expiring: dict[str, _Expiring] = {}
        """Retained values to delete at the broker when they expire, by topic; empty if the broker supports MQTT 5."""
        self._rejected_log_s = -REJECTED_LOG_S
        """When a rejected message was last logged."""
        self._recent_s: dict[str, float] = {}
        """By topic: the time of each recent retained change that the active gateway is expected to send."""
        self._acknowledged: set[str] | None = None
        """Topics whose retained values were acknowledged since `remember_acknowledged`; None: disabled."""
        self._hang_up_s = -UPGRADE_S
        """When the broker last disconnected."""
        self._upgrade_until_s = 0.0
        self._upgrades = False
        """Whether QoS 0 messages are sent at QoS 1, to find the message on which the broker disconnects."""
        self._upgrades_witnesses = False
        """Whether QoS 0 messages are sent at QoS 1 because their PUBACKs are needed to judge a refused message."""
        self.conflicts: dict[str, None] = {}
        """Topics on which an inbound and an outbound value crossed, so that each side may now have the other's."""
        self.queue = SendQueue(limits)
        self._last_deferral = ""
        """Why the broker last refused a message for the time being."""
        self.last_rejected = ""
        """Describes the last message that the broker rejected."""
        for backlog in backlogs:
            backlog.on_new = self._send_early
        for topic in pending:
            self.send_retained(topic)

    @property
    def is_open(self) -> bool:
        """Whether sending is allowed."""
        return self._client is not None

    @property
    def waiting(self) -> int:
        """How many messages the broker has not acknowledged."""
        logged = sum(backlog.waiting for backlog in self._backlogs)
        return logged + self.queue.count_without_ticket()

    @property
    def slowed_by(self) -> str:
        """Describes the broker's refusal for as long as it slows the bridge down; otherwise empty."""
        is_slowed = self.queue.pace.is_slowed(time.monotonic()) or self.queue.has_deferred
        return f"slowed down by the broker: {self._last_deferral}" if is_slowed else ""

    @property
    def blocked_by(self) -> str:
        """Describes a refusal that has outlasted several retries, and its remedy; empty if there is none."""
        for topic, refused in self.queue.refused_topics.items():
            is_lasting = refused.pause_ms > SHORT_PAUSE_MS_MAX
            if is_lasting and (refused.messages or self.queue.is_in_flight(topic)):
                return (
                    f"the broker keeps refusing {refused.size_bytes} bytes on {topic!r}: {refused.reason}; messages "
                    "wait and are tried again, so check its quota, access rules and size limit"
                )
        return ""

    def behind_ms(self) -> int:
        """Return how long the oldest message of the log has waited."""
        return max((backlog.behind_ms() for backlog in self._backlogs), default=0)

    def open(self, client: Client) -> None:
        """Start sending: the broker has answered."""
        self._client = client
        self._pinging = None
        self._encoder = PublishEncoder(client.mqtt5, client.connack, self._filters.prefixes)
        if client.mqtt5:
            self._expiring.clear()
        self.queue.on_connected(self._encoder)
        self.flush()

    def close(self, *, by_broker: bool = False, code: int | None = None) -> None:
        """Stop sending: the connection has closed, or another device is active.

        Args:
            by_broker: Whether the broker closed the connection, perhaps because it rejects a message.
            code: The reason code of the broker's DISCONNECT, if it sent one.
        """
        if self._client is not None and code is not None and code in OVERLOADED:
            self._last_deferral = reason_text(code)
            self.queue.pace.slow_down(time.monotonic())
            for packet_id in self.queue.sent_ids()[:1]:  # the broker has answered all before it
                self._defer(packet_id, Refusal.OVERLOADED, reason_text(code))
        elif self._client is not None and by_broker:
            self._on_hang_up(code)
        self._client = None
        self._acknowledged = None

    def _on_hang_up(self, code: int | None) -> None:
        """Handle a disconnection whose cause may be a message, or the rate."""
        now_s = time.monotonic()
        if not self.queue.is_probing:  # otherwise the cause is known
            if now_s - self._hang_up_s < UPGRADE_S:
                self._upgrade_until_s = now_s + UPGRADE_S
                if self.queue.sent_ids():
                    self._last_deferral = "it disconnects repeatedly"
                    self.queue.pace.slow_down(now_s)
            self._hang_up_s = now_s
        if not (packet_id := self.queue.on_hang_up()):
            return
        if code is None:
            self._defer(packet_id, Refusal.HANG_UP, "it disconnects without a reason")
        elif code in INVALID:
            self._reject(packet_id, code)
        else:
            self._defer(packet_id, Refusal.HANG_UP, reason_text(code))

    def update_role(self, active: GatewayAnnouncement | None) -> None:
        """Send messages, or leave them to the gateway with the announcement `active`. Called ten times a second."""
        other_active = active is not None
        if other_active and not self._other_active:
            self.queue.clear()
            self._pending.clear()
            for backlog in self._backlogs:
                backlog.put_back()
        self._other_active = active
        now_s = time.monotonic()
        self._upgrades = now_s < self._upgrade_until_s or self.queue.sends_singly
        self._upgrades_witnesses = self.queue.needs_witnesses and any(
            refused.refusal is Refusal.HANG_UP for refused in self.queue.refused_topics.values()
        )
        if self._recent_s:
            recent_s = {
                topic: changed_s
                for topic, changed_s in self._recent_s.items()
                if now_s - changed_s < RECENT_S
            }
            if not other_active:
                for topic in recent_s:  # the other device may have stopped before it sent them
                    self.send_retained(topic)
                recent_s = {}
            self._recent_s = recent_s
        if self._expiring:
            self._delete_expired()
        if self._client is not None:
            for packet_id in self.queue.overdue_ids(int(self._client.read_until_s * 1000)):
                self._defer(packet_id, Refusal.SILENCE, "it does not acknowledge some messages")

    def on_delivered(self, batch: list[Delivered]) -> None:
        """Send or queue the messages that match the filters, except those that come through the delivery log."""
        stands_by, is_logged = self._other_active is not None, self._filters.is_logged
        for message in batch:
            if message.retained or not (stands_by or is_logged(message.topic, message.qos)):
                self._on_message(message)
        if not stands_by:
            self.send()

    def _send_early(self) -> None:
        """Send newly logged messages before their turn is stored. After a kill they repeat, like those in flight."""
        try:
            if self._other_active is None:
                self.send()
        except Exception:  # a defect here must not stop the turn before its commit
            logger.exception("a bridge failed")

    def _on_message(self, message: Delivered) -> None:
        if self._filters.outward_qos(message.topic) is None:
            return
        if message.retained and not self._encoder.mqtt5:
            self._note_expiry(message)
        if message.rebuild:
            if message.is_new_value and message.via != self._via and not self._other_active:
                self.send_retained(message.topic)
            return
        if message.via == self._via:
            if message.retained and message.topic in self.queue.retained_topics:
                self.conflicts[message.topic] = None
            return
        client = self._client
        if self._other_active:
            self._recent_s[message.topic] = time.monotonic()
            return
        if message.retained and self._filters.is_logged(message.topic, message.qos):
            self.send_retained(message.topic)  # cancelled if the log delivers this value
            return
        outgoing = self._outgoing(
            message.topic,
            message.payload,
            message.properties,
            message.published_ns // MS,
            retained=message.retained,
        )
        if not message.retained:
            self._send_best_effort(outgoing)
        elif client is not None and self.queue.free_slots and not self._is_held_back(message.topic):
            # At QoS 0 it could be lost with the connection, and the broker would keep the old value.
            self.queue.add(outgoing)
        else:
            self.send_retained(message.topic)

    def _send_best_effort(self, message: OutgoingMessage) -> None:
        """Send a message that does not wait in the log: at QoS 0, or at QoS 1 if the broker's answer is needed."""
        client, queue = self._client, self.queue
        has_room = len(queue) < UPGRADED_MESSAGES_MAX and queue.waiting_bytes < UPGRADED_BYTES_MAX
        refused = queue.refused_topics.get(message.topic)
        if refused is not None and refused.refusal is Refusal.HANG_UP:
            # A message that would end the connection again is queued only as the topic's next retry.
            may_send = not self._upgrades and len(message.payload) < refused.size_bytes
            is_upgraded = not (may_send or refused.messages or queue.is_probing)
        else:
            may_send = not self._upgrades
            is_upgraded = self._upgrades or (self._upgrades_witnesses and client is not None)
        if is_upgraded and has_room:
            queue.add(message)
        elif client is not None and may_send and client.unsent_bytes <= UNSENT_HIGH_BYTES:
            self._send_now(client, message)
        elif client is not None:
            self._counters["out_fresh_dropped"] += 1

    def send_retained(self, topic: str) -> None:
        """Schedule a topic's retained value to be sent, after all older messages on that topic."""
        has_keep = self._filters.keep_s(topic) > 0
        backlog = next((own for own in self._backlogs if own.has_keep is has_keep), None)
        if backlog is None:
            self._pending[topic] = 0
        else:
            backlog.hold_retained(topic)
        topics = self._pending if backlog is None else backlog.retained
        if len(topics) > PENDING_MAX:
            for oldest in list(islice(topics, 2)):
                del topics[oldest]
                if any(self._owner.retained.entries(oldest)):
                    topics[oldest] = topics[topic]

    def on_acknowledged(self, packet_id: int, code: int = SUCCESS) -> None:
        """Handle a PUBACK, with the reason code of MQTT 5. Call `send` after the last one."""
        if code < FAILURE:
            self.queue.pace.on_accepted(time.monotonic())
            message = self.queue.on_acknowledged(packet_id)
            if message is not None and message.retained and self._acknowledged is not None:
                self._acknowledged.add(message.topic)
        elif code in OVERLOADED:
            self._defer(packet_id, Refusal.OVERLOADED, reason_text(code))
        elif code in INVALID:
            self._reject(packet_id, code)
        else:
            self._defer(packet_id, Refusal.AMBIGUOUS, reason_text(code))

    def _reject(self, packet_id: int, code: int) -> None:
        rejected = self.queue.on_rejected(packet_id, for_topic=code == TOPIC_NAME_INVALID)
        if rejected is not None:
            self._log_rejected(rejected, reason_text(code))

    def _defer(self, packet_id: int, refusal: Refusal, reason: str) -> None:
        self._counters["out_deferred"] += 1
        self._last_deferral = reason
        is_blocking = any(backlog.is_blocked for backlog in self._backlogs)
        now_ms = _now_ms()
        for lost in self.queue.on_deferred(
            packet_id, refusal, reason, now_ms, is_blocking=is_blocking
        ):
            self._log_rejected(lost, reason)

    def flush(self) -> None:
        """Send waiting messages, and advance the log positions past all done messages."""
        self.send()
        self.settle()

    def settle(self) -> None:
        """Advance the log positions past all done messages."""
        for backlog in self._backlogs:
            backlog.settle()

    def send(self) -> None:
        """Send waiting messages, as long as the broker reads.

        Log positions advance here only if a kill would otherwise repeat more than IN_FLIGHT_MAX messages, so most
        journal records need not store a position.
        """
        client = self._client
        if client is not None and client.unsent_bytes > UNSENT_HIGH_BYTES:
            client = None
        if client is not None and self._pending:
            self._add_pending()
        self._add_logged(may_send=client is not None and not self._waits_for_disk())
        if client is not None and self._pending:
            self._add_pending()
        if client is not None and self.queue.has_unsent:
            self._write(client)
        for backlog in self._backlogs:  # last, so that the broker works meanwhile
            if len(backlog.taken) > IN_FLIGHT_MAX:
                backlog.settle()

    def _waits_for_disk(self) -> bool:
        """Return whether the window was filled during this stalled write. A kill would repeat all that follows."""
        before = self._stalled_turn
        self._stalled_turn = self._backlogs[0].stalled_turn if self._backlogs else 0
        return 0 < before == self._stalled_turn

    def _write(self, client: Client) -> None:
        """Send as many queued messages as the in-flight window allows."""
        sent, data, too_long = self.queue.next_packets(_now_ms())
        for message in too_long:
            self._log_rejected(message, reason_text(PACKET_TOO_LARGE))
        for message in sent:
            self._on_sent(message.topic, message.payload)
        if data:
            client.write(data)
            if not client.connack.maximum_qos and (self._pinging is None or self._pinging.done()):
                self._pinging = start_task(self._acknowledge_by_pings(client), "a bridge's pings")

    def _add_pending(self) -> None:
        """Queue retained values, as many as can be sent now."""
        while self._pending and self.queue.free_slots:
            topic = next(iter(self._pending))
            del self._pending[topic]
            for _, payload, _ in self._owner.retained.entries(topic):
                properties = self._owner.retained.properties(topic)
                self.queue.add(self._outgoing(topic, payload, properties, retained=True))

    def _add_logged(self, *, may_send: bool) -> None:
        """Queue as many logged messages as can be sent now, alternating between backlogs and skipping obsolete ones."""
        has_advanced = True
        while has_advanced:
            has_advanced = False
            ready = [backlog for backlog in self._backlogs if backlog.head]
            for backlog in ready:
                window = self.queue.free_slots if may_send else 0
                if self._add_from(backlog, min(window, 1) if len(ready) > 1 else window):
                    has_advanced = True
        for backlog in self._backlogs:
            if backlog.retained and self._other_active:
                backlog.due_retained()  # discard: the active gateway has sent them
            elif backlog.retained and may_send:
                self._pending.update(dict.fromkeys(backlog.due_retained(), 0))

    def _add_from(self, backlog: Backlog, window: int) -> bool:
        """Queue up to `window` messages of a backlog, skipping obsolete ones. Return whether any was taken."""
        active, count = self._other_active, 0
        may_follow = backlog.has_keep or backlog.follows_keep_to
        for ticket in backlog.peek(
            needs_witnesses=backlog.is_blocked and self.queue.needs_witnesses
        ):
            if active and not _was_missed_by(ticket, active):
                break
            if self._is_skipped(ticket, backlog):
                ticket.is_done = True
            elif window > 0 and not (may_follow and self._follows_other(backlog, ticket)):
                window -= 1
                self._add_ticket(ticket, backlog)
            else:
                break
            count += 1
        if count:
            backlog.take(count)
        return count > 0

    def _follows_other(self, backlog: Backlog, ticket: SendTicket) -> bool:
        """Return whether the other backlog may have an older message, from before a filter gained or lost `keep`."""
        main_backlog, backlog_with_keep = self._backlogs
        if backlog.has_keep:
            return main_backlog.has_before(ticket.entry.position)
        return backlog_with_keep.has_before(
            min(ticket.entry.position, main_backlog.follows_keep_to)
        )

    def _add_ticket(self, ticket: SendTicket, backlog: Backlog) -> None:
        entry = ticket.entry
        topic, properties, is_current = entry.topic, entry.properties, False
        if entry.retained and not self._other_active:
            is_current = self._owner.retained.clock(topic) == entry.clock
            if is_current:
                backlog.retained.pop(topic, None)
            elif topic not in backlog.retained:
                backlog.hold_retained(topic)  # so that subscribers end up with the current value
        if backlog.has_keep:
            properties = with_time(properties, wall_ms_of(entry.clock))
        if self._other_active and self._filters.is_two_way(topic):
            properties += standby_mark(self._via)
        self.queue.add(
            self._outgoing(
                topic, entry.payload, properties, ticket.read_ms, retained=is_current, ticket=ticket
            )
        )

    def _is_skipped(self, ticket: SendTicket, backlog: Backlog) -> bool:
        """Return whether a logged message should no longer be sent. If that is a loss, count it."""
        entry, filters, active = ticket.entry, self._filters, self._other_active
        topic = entry.topic
        if filters.outward_qos(topic) is None:  # the filters have changed
            return True
        if active and self._is_left_to_active(ticket, backlog):
            return True
        if not (backlog.has_keep and backlog.note_if_too_old(ticket, filters.keep_s(topic))):
            if not entry.has_expired:
                return False
            self.queue.expired += 1
            backlog.note_expired(entry)
        if entry.retained and not active:
            self.send_retained(topic)  # the broker's value is outdated
        return True

    def _is_left_to_active(self, ticket: SendTicket, backlog: Backlog) -> bool:
        """Return whether this standby must not send a message, although the active gateway has not reported it."""
        entry = ticket.entry
        if self._filters.is_two_way(entry.topic):
            if entry.retained:
                return True  # the active gateway gets retained values anyway
            if self._client is not None and not self._client.mqtt5:  # so it cannot be marked
                backlog.note_lost(ticket, LossCause.WOULD_RETURN)
                return True
        # A superseded value must not arrive last. Values from anti-entropy reach the active gateway in the same way.
        is_compared = not entry.incarnation
        return entry.retained and (
            is_compared or self._owner.retained.clock(entry.topic) != entry.clock
        )

    async def _acknowledge_by_pings(self, client: Client) -> None:
        """Ping the broker, and treat each answer as an acknowledgement of all messages sent before the ping."""
        with suppress(ConnectionError):
            while sent := self.queue.sent_ids():
                await client.wait_for_replies()
                if client is not self._client:
                    return
                for packet_id in sent:
                    self.on_acknowledged(packet_id)
                self.flush()

    def forget_rejected(self) -> None:
        """Forget past rejections, so that rejected values are sent again: the broker's settings may have changed."""
        self.queue.forget_rejected()
        self.last_rejected = ""

    # Which retained values the broker has.

    def check_conflict(self, topic: str) -> bool:
        """Return whether the mesh has a newer value than the value that has just arrived from the broker.

        If so, the topic is added to `conflicts`, unless the mesh's value is large and still incomplete. Such a value is
        sent once it has arrived.
        """
        if self._owner.retained.is_awaited(topic):
            return True
        if not self.has_newer(topic):
            return False
        self.conflicts[topic] = None
        return True

    def check_expired(self, topic: str, payload: bytes) -> bool:
        """Return whether a value that only the broker has is an expired value of the mesh.

        If so, delete it at the broker.
        """
        expiring = self._expiring.get(topic)
        if expiring is None or expiring.value != hash(payload):
            return False
        del self._expiring[topic]
        self.send_retained(topic)
        self.flush()
        return True

    def has_newer(self, topic: str) -> bool:
        """Return whether the mesh's value is unacknowledged, or was acknowledged since `remember_acknowledged`."""
        return (
            topic in self.queue.retained_topics
            or topic in self._pending
            or self._is_held_back(topic)
            or (self._acknowledged is not None and topic in self._acknowledged)
        )

    def remember_acknowledged(self, *, enabled: bool) -> None:
        """Start or stop letting `has_newer` include values that are acknowledged from now on.

        This is needed while values that arrive from the broker may be older than its acknowledgements.
        """
        if not enabled:
            self._acknowledged = None
        elif self._acknowledged is None:
            self._acknowledged = set()

    def unsent_topics(self) -> list[str]:
        """Return the two-way topics whose values the broker has not acknowledged."""
        if not self._filters.inward:
            return []
        topics = {*self._pending, *self.queue.retained_topics, *self.conflicts}
        topics.update(*(backlog.retained for backlog in self._backlogs))
        if not self._other_active:
            topics.update(self._expired_topics(_now_ms()))
        return sorted(topic for topic in topics if self._filters.is_two_way(topic))

    # Internals.

    def _is_held_back(self, topic: str) -> bool:
        """Return whether a topic's retained value is held back behind logged messages."""
        return any(topic in backlog.retained for backlog in self._backlogs)

    def _outgoing(
        self,
        topic: str,
        payload: bytes,
        properties: bytes,
        from_ms: int = 0,
        *,
        retained: bool,
        ticket: SendTicket | None = None,
    ) -> OutgoingMessage:
        """Build a message for the broker. Its expiry counts from `from_ms` on the monotonic clock; 0 for now."""
        expires_ms = 0
        if properties and (lifetime_ms := expiry_ms(properties)):
            expires_ms = (from_ms or _now_ms()) + lifetime_ms
        # A leased message is never retained there, since nothing would replace it if the bridge were lost.
        may_retain = not retained and self._other_active is None and read_lease(properties) is None
        is_retained_there = may_retain and self._filters.is_retained_there(topic)
        return OutgoingMessage(
            topic, payload, retained, properties, expires_ms, is_retained_there, ticket
        )

    def _note_expiry(self, message: Delivered) -> None:
        """Remember when a retained value expires, even if another device sends it or it was sent before a restart."""
        present = self._expiring.get(message.topic)
        if present is not None:
            if present.clock > message.clock:
                return  # an older value from replayed history
            del self._expiring[message.topic]
        lifetime_ms = expiry_ms(message.properties)
        if not lifetime_ms or not message.payload:
            return
        expires_ms = (message.published_ns // MS or _now_ms()) + lifetime_ms
        expiring = _Expiring(message.clock, expires_ms, hash(message.payload))
        store_newest(self._expiring, message.topic, expiring, EXPIRING_MAX)

    def _expired_topics(self, now_ms: int) -> list[str]:
        """Return the topics whose values had expired at this time and may still be at the broker."""
        return [topic for topic, value in self._expiring.items() if value.expires_ms <= now_ms]

    def _delete_expired(self) -> None:
        """Delete expired retained values at the broker, except while newer values may still arrive from it."""
        before_ms = _now_ms() - EXPIRED_MS
        if self._other_active:
            for topic in self._expired_topics(before_ms - int(RECENT_S * 1000)):
                del self._expiring[topic]
        elif self._client is not None and self._acknowledged is None:
            topics = self._expired_topics(before_ms)
            for topic in topics:
                del self._expiring[topic]
                self.send_retained(topic)  # the mesh has deleted it
            if topics:
                self.flush()

    def _send_now(self, client: Client, message: OutgoingMessage) -> None:
        """Send a message at QoS 0."""
        packet = self._encoder.encode(message, _now_ms())
        others_wait = len(self.queue) > 0
        if packet is None:
            self.queue.note_rejected(message.topic)
            self._log_rejected(message, reason_text(PACKET_TOO_LARGE))
        elif self.queue.pace.admit_best_effort(
            len(packet), time.monotonic(), others_wait=others_wait
        ):
            self._on_sent(message.topic, message.payload)
            client.write(packet)
        else:
            self._counters["out_fresh_dropped"] += 1

    def _log_rejected(self, message: OutgoingMessage, reason: str) -> None:
        """Log a message that is dropped because the broker refuses it permanently."""
        size_bytes = len(message.payload)
        self.last_rejected = f"rejects {size_bytes} bytes on {message.topic!r}: {reason}"
        now_s = time.monotonic()
        if now_s - self._rejected_log_s >= REJECTED_LOG_S:
            self._rejected_log_s = now_s
            text = "the broker rejects a message of %d bytes on %r, so the message is dropped: %s"
            logger.warning(text, size_bytes, message.topic, reason)


def _was_missed_by(ticket: SendTicket, active: GatewayAnnouncement) -> bool:
    """Return whether the active gateway has missed a message, and so will never report it."""
    since_ms = ticket.fetch.since_ms if ticket.fetch else ticket.logged_ms
    return active.has_all and _now_ms() - since_ms >= (active.behind_ms or 0) + SKIPPED_MS


def _now_ms() -> int:
    return time.monotonic_ns() // MS
