"""The in-flight window of a bridge: sends QoS 1 messages in order, and keeps them until they are acknowledged.

At most IN_FLIGHT_MAX messages are in flight. The caller adds more only when slots are free; the backlog stays in the
delivery log (`backlog.py`). After a reconnect, the messages in flight are sent again, in order and marked as
duplicates, before any new message. `pace.py` limits the rate.

A message that the broker refuses for the time being is deferred (`deferrals.py`), and so is a message that the broker
has read and does not answer. All later messages on its topic are sent again after it, even those that the broker has
accepted, so that subscribers get the newest message last. A message is therefore done only when it and all earlier
messages on its topic are acknowledged. A deferred message gets a new packet id, since MQTT 5 forbids repeating a packet
on one connection.

An MQTT 5 broker can reject a message in its PUBACK, and states its maximum packet size. Longer packets are not sent. A
broker without QoS 1 gets all messages at QoS 0; the caller must then determine when they have arrived. A message that
expires before it is sent is dropped. An expired retained message is sent as a deletion, since it had replaced the
previous value.

MQTT 3.1.1 brokers cannot refuse a message: they disconnect. To find the message in question, the queue sends one at a
time once the broker has disconnected SUSPECT_HANG_UPS times with the same message in flight. If the broker disconnects
once more, that message counts as refused. It is deferred like any other, and is alone in flight at each retry.

If a retained value is rejected, the broker's previous value is outdated, and is deleted there. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.mqtt.properties import with_length
from flockmq_broker.optional.bridge.outbound.deferrals import Deferrals, Refusal
from flockmq_broker.optional.bridge.outbound.evidence import TOO_LONG_BYTES
from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage
from flockmq_broker.optional.bridge.outbound.pace import NO_LIMITS, Pace
from flockmq_broker.optional.bridge.prefixes import NO_PREFIXES, TopicPrefixes

if TYPE_CHECKING:
    from collections.abc import KeysView, Mapping

    from flockmq_broker.optional.bridge.outbound.deferrals import RefusedTopic
    from flockmq_broker.optional.bridge.outbound.pace import RateLimits

IN_FLIGHT_MAX: Final = 20
"""Maximum unacknowledged messages: by default, Mosquitto accepts no more from a client."""
GROUP_MIN: Final = 5
"""Free slots that justify a write. With fewer, the writes cost more; with more, the broker idles (measured)."""
SUSPECT_HANG_UPS: Final = 2
"""Disconnections with a message in flight before messages are sent one at a time; the first may be a restart."""
REJECTED_TOPICS_MAX: Final = 1_000
"""Maximum remembered topics with a rejected message; beyond that, the oldest is forgotten. The value is an estimate."""
PATIENCE_MS_MIN: Final = 3_000
PATIENCE_MS_MAX: Final = 60_000
"""A message counts as discarded if its PUBACK is missing for this long after the broker has read it. The time starts at
the minimum, and doubles when a PUBACK comes after all. Both are estimates."""


class PublishEncoder(NamedTuple):
    """Encodes messages for one connection.

    Args:
        mqtt5: Whether it uses MQTT 5.
        limits: The broker's answer to CONNECT.
        prefixes: Translates the topics.
    """

    mqtt5: bool = False
    limits: Connack = Connack()
    prefixes: TopicPrefixes = NO_PREFIXES

    def encode(
        self, message: OutgoingMessage, now_ms: int, packet_id: int = 0, *, duplicate: bool = False
    ) -> bytes | None:
        """Return a PUBLISH packet, or None if it exceeds the broker's maximum packet size.

        The packet has QoS 1 if there is a packet id and the broker supports QoS 1.
        """
        if not self.limits.maximum_qos:
            packet_id, duplicate = 0, False
        flags = bool(packet_id) << 1 | duplicate << 3
        flags |= (message.retained or message.is_retained_there) and self.limits.retain_available
        topic_field = packets.string_field(self.prefixes.to_broker(message.topic))
        if not self.mqtt5:
            return packets.publish_frame(flags, topic_field, message.payload, packet_id)
        properties = message.properties
        if message.expires_ms:
            left_ms = max(1, message.expires_ms - now_ms)  # Mosquitto treats 0 s as no expiry
            properties = reduce_expiry(properties, expiry_ms(properties) - left_ms)
        block = with_length(properties) if properties else b"\0"
        packet = packets.publish_frame(flags, topic_field, message.payload, packet_id, block)
        return packet if len(packet) <= self.limits.packet_bytes_max else None


class SendQueue:
    """The QoS 1 messages for one broker. All times are on the monotonic clock."""

    def __init__(self, limits: RateLimits = NO_LIMITS) -> None:
        self.pace = Pace(limits)
        self.acknowledged = 0
        self.rejected = 0
        """Messages that were removed because the broker refuses them permanently."""
        self.expired = 0
        """Messages that were removed because they had expired."""
        self._encoder = PublishEncoder()
        self._waiting: deque[OutgoingMessage] = deque()
        self.waiting_bytes = 0
        """Total payload size of the messages that are not in flight yet."""
        self._in_flight: dict[int, OutgoingMessage] = {}
        """Messages that were sent and not acknowledged, by packet id."""
        self._sent_ids: dict[int, int] = {}
        """When each unanswered packet id was sent on the current connection. Its message may be deferred meanwhile."""
        self._overtakers: set[int] = set()
        """Packet ids in flight that were acknowledged before an earlier message on their topic."""
        self._deferrals = Deferrals()
        self._withdrawn: dict[int, OutgoingMessage] = {}
        """Messages that were deferred with an earlier one while their own answer was outstanding, by packet id."""
        self._patience_ms = PATIENCE_MS_MIN
        self._overdue_id = 0
        """The packet id of the last message that counted as discarded."""
        self._hang_ups: Counter[int] = Counter()
        """How often the broker disconnected with a message in flight, by packet id."""
        self._blamed_id = 0
        """The packet id of the oldest message that was unanswered when the broker last disconnected."""
        self._rejected_topics: dict[str, None] = {}
        """An ordered set of the topics on which the broker has accepted no value since it rejected a message."""
        self._retained: Counter[str] = Counter()
        """Number of retained values that wait or are in flight, by topic."""
        self._last_id = 0

    def __len__(self) -> int:
        return len(self._waiting) + len(self._in_flight) + self._deferrals.count

    @property
    def free_slots(self) -> int:
        """How many messages the caller should add. Deferred messages leave their slots to other topics."""
        queued = len(self._waiting) + len(self._in_flight)
        if self._deferrals.is_full:
            return int(not queued and self._deferrals.may_search)
        return max(0, IN_FLIGHT_MAX - queued)

    @property
    def refused_topics(self) -> Mapping[str, RefusedTopic]:
        """The topics on which the broker has accepted nothing since it refused a message."""
        return self._deferrals.topics

    @property
    def needs_witnesses(self) -> bool:
        """Whether a deferred message cannot be judged until the broker accepts more other messages."""
        return self.has_deferred and self._deferrals.evidence.needs_witnesses

    @property
    def has_deferred(self) -> bool:
        """Whether any message waits because the broker has refused it, or an earlier one, for the time being."""
        return self._deferrals.count > 0

    @property
    def has_unsent(self) -> bool:
        """Whether any message has yet to be sent on this connection."""
        return bool(self._waiting or self.has_deferred or self._to_repeat())

    @property
    def is_nearly_full(self) -> bool:
        """Whether so few slots are free that sending should wait for more PUBACKs."""
        return len(self._sent_ids) > IN_FLIGHT_MAX - GROUP_MIN

    @property
    def sends_singly(self) -> bool:
        """Whether messages are sent one at a time, to identify a message that the broker refuses."""
        return bool(self._hang_ups) and max(self._hang_ups.values()) >= SUSPECT_HANG_UPS

    @property
    def is_probing(self) -> bool:
        """Whether a message on a topic that has made the broker disconnect is in flight, or is the next to be sent."""
        if not self._deferrals.topics:
            return False
        messages = chain(self._in_flight.values(), islice(self._waiting, 1))
        return any(self._deferrals.has_hung_up(message.topic) for message in messages)

    @property
    def retained_topics(self) -> KeysView[str]:
        """Topics with a retained value that the broker has not acknowledged."""
        return self._retained.keys()

    def is_in_flight(self, topic: str) -> bool:
        """Return whether a message on this topic awaits the broker's answer."""
        return any(message.topic == topic for message in self._in_flight.values())

    def count_without_ticket(self) -> int:
        """Return how many queued messages are not from the log."""
        queued = chain(self._waiting, self._in_flight.values(), self._deferrals)
        return sum(message.ticket is None for message in queued)

    def sent_ids(self) -> list[int]:
        """Return the packet ids of the messages that were sent on this connection and not acknowledged."""
        return list(self._sent_ids)

    def is_rejected(self, topic: str) -> bool:
        """Return whether the broker has rejected a message on this topic, and may therefore lack the mesh's value."""
        return topic in self._rejected_topics

    def add(self, message: OutgoingMessage) -> None:
        """Queue a message."""
        if not self._deferrals.hold(message):
            self._waiting.append(message)
        self.waiting_bytes += len(message.payload)
        if message.retained:
            self._retained[message.topic] += 1

    def on_connected(self, encoder: PublishEncoder) -> None:
        """Start a connection: messages in flight are sent again."""
        self._encoder = encoder
        self._sent_ids.clear()
        self._withdrawn.clear()
        self._overtakers.clear()

    def next_packets(
        self, now_ms: int
    ) -> tuple[list[OutgoingMessage], bytes, list[OutgoingMessage]]:
        """Return what to send now.

        Args:
            now_ms: Monotonic time.

        Returns:
            The messages that get a new packet id, the PUBLISH packets of all to send, and messages that were removed
            because they are too long for the broker.
        """
        sent: list[OutgoingMessage] = []
        parts: list[bytes] = []
        too_long: list[OutgoingMessage] = []
        encode, pace, now_s = self._encoder.encode, self.pace, now_ms / 1000
        if self.has_deferred and not self.is_probing:
            self._waiting.extendleft(reversed(self._deferrals.take_due(now_ms)))
        window = min(IN_FLIGHT_MAX, self._encoder.limits.receive_maximum)
        if self.sends_singly or self.is_probing:
            window = 1
        to_repeat = self._to_repeat()
        while (to_repeat or self._waiting) and len(self._sent_ids) < window and pace.is_free(now_s):
            is_repeated = bool(to_repeat)
            packet_id = to_repeat.pop(0) if is_repeated else self._take_waiting(now_ms)
            if not packet_id:
                continue
            message = self._in_flight[packet_id]
            packet = encode(message, now_ms, packet_id, duplicate=is_repeated)
            if packet is None:
                too_long.append(message)
                self.on_rejected(packet_id)
                continue
            self._sent_ids[packet_id] = now_ms
            pace.spend(len(packet), now_s)
            parts.append(packet)
            if not is_repeated:
                sent.append(message)
        return sent, b"".join(parts), too_long

    def _to_repeat(self) -> list[int]:
        """Return the packet ids in flight that were sent only on an earlier connection."""
        if self._in_flight.keys() <= self._sent_ids.keys():
            return []
        return [n for n in self._in_flight if n not in self._sent_ids and n not in self._overtakers]

    def _take_waiting(self, now_ms: int) -> int:
        """Put the next message in flight, and return its packet id; 0 if the message has expired."""
        message = self._waiting.popleft()
        self.waiting_bytes -= len(message.payload)
        if 0 < message.expires_ms <= now_ms:
            self.expired += 1
            _finish(message)
            if not message.retained:
                return 0
            message = OutgoingMessage(message.topic, b"", retained=True)
        packet_id = self._next_id()
        self._in_flight[packet_id] = message
        return packet_id

    def on_acknowledged(self, packet_id: int) -> OutgoingMessage | None:
        """Return the message that a PUBACK acknowledges, or None if that message is not in flight."""
        self._sent_ids.pop(packet_id, None)
        message = self._in_flight.get(packet_id)
        if accepted := message or self._withdrawn.pop(packet_id, None):
            self._deferrals.evidence.on_accepted(accepted)
        if packet_id == self._blamed_id:
            self._blamed_id = 0
            self._deferrals.evidence.on_temporary_refusal()
        if message is None:
            if packet_id == self._overdue_id:
                self._patience_ms = min(2 * self._patience_ms, PATIENCE_MS_MAX)
            return None
        if packet_id == next(iter(self._in_flight)) and not self._overtakers:
            self._accept(packet_id)
        else:
            self._overtakers.add(packet_id)
            self._accept_overtakers()
        return message

    def _accept_overtakers(self) -> None:
        """Finish the acknowledged messages that follow no unacknowledged message on their topic."""
        unacknowledged: set[str] = set()
        for packet_id, message in list(self._in_flight.items()):
            if packet_id in self._overtakers and message.topic not in unacknowledged:
                self._accept(packet_id)
            else:
                unacknowledged.add(message.topic)

    def _accept(self, packet_id: int) -> None:
        message = self._take_in_flight(packet_id)
        self._on_removed(message)
        self.acknowledged += 1
        self._deferrals.on_done(message.topic)
        if self._rejected_topics and message.payload:
            self._rejected_topics.pop(message.topic, None)

    def overdue_ids(self, read_until_ms: int) -> list[int]:
        """Return the packet ids that the broker has discarded, given that it has read all sent before this time."""
        before_ms = read_until_ms - self._patience_ms
        overdue = list(
            takewhile(lambda packet_id: self._sent_ids[packet_id] < before_ms, self._sent_ids)
        )
        if overdue:
            self._overdue_id = overdue[0]
        return overdue

    def on_deferred(
        self, packet_id: int, refusal: Refusal, reason: str, now_ms: int, *, is_blocking: bool
    ) -> list[OutgoingMessage]:
        """Pause the topic of a message that the broker may accept later. Return the messages that are given up.

        `Deferrals.defer` explains the other arguments.
        """
        self._sent_ids.pop(packet_id, None)
        if packet_id not in self._in_flight:
            self._withdrawn.pop(packet_id, None)
            return []  # it was deferred with an earlier message
        topic, earlier = self._in_flight[packet_id].topic, self._sent_before(packet_id)
        if topic not in self._deferrals.topics:
            self.pace.slow_down(now_ms / 1000)
        ids = [
            n
            for n, message in self._in_flight.items()
            if message.topic == topic and n not in earlier
        ]
        self._withdrawn.update((n, self._in_flight[n]) for n in ids if n in self._sent_ids)
        messages = [self._take_in_flight(sent_id) for sent_id in ids]
        self.waiting_bytes += sum(len(message.payload) for message in messages)
        messages += (message for message in self._waiting if message.topic == topic)
        self._waiting = deque(message for message in self._waiting if message.topic != topic)
        given_up = self._deferrals.defer(messages, refusal, reason, now_ms, is_blocking=is_blocking)
        for message in given_up:
            self.waiting_bytes -= len(message.payload)
            self._on_removed(message, is_rejected=True)
            self.note_rejected(message.topic)
        for value in {message.topic: message for message in given_up if message.retained}.values():
            if len(value.payload) >= TOO_LONG_BYTES:  # otherwise a deletion would be refused, too
                self._delete_outdated(value, earlier)
        return given_up

    def on_rejected(self, packet_id: int, *, for_topic: bool = False) -> OutgoingMessage | None:
        """Remove and return a message that the broker can never accept; None for an unknown packet id.

        Args:
            packet_id: The message's packet id.
            for_topic: Whether the topic itself was rejected. The broker then has no value from this bridge to delete.
        """
        earlier = self._sent_before(packet_id)
        message = self._reject(packet_id)
        if message is not None:
            self.note_rejected(message.topic)
            if not for_topic:
                self._delete_outdated(message, earlier)
        return message

    def on_hang_up(self) -> int:
        """Record a disconnection by the broker. Return the packet id of the message that it refuses; 0 if unknown."""
        suspects = [packet_id for packet_id in self._sent_ids if packet_id in self._in_flight]
        is_alone = len(suspects) == 1 and (self.sends_singly or self.is_probing)
        self._hang_ups.update(suspects)
        if not suspects:
            return 0
        self._blamed_id = oldest = suspects[0]
        is_known = self._deferrals.has_hung_up(self._in_flight[oldest].topic)
        return oldest if is_alone and (is_known or self._hang_ups[oldest] > SUSPECT_HANG_UPS) else 0

    def _sent_before(self, packet_id: int) -> set[int]:
        """Return the packet ids in flight that were sent before `packet_id`."""
        return set(takewhile(packet_id.__ne__, self._in_flight))

    def _delete_outdated(self, rejected: OutgoingMessage, earlier: set[int]) -> None:
        """Delete the broker's outdated value after it rejected a retained message, unless a newer value follows.

        `earlier` has the packet ids of the older messages in flight.
        """
        if not rejected.retained or not rejected.payload:
            return
        sent = (message for number, message in self._in_flight.items() if number not in earlier)
        later = chain(sent, self._waiting, self._deferrals)
        if not any(m.retained and m.topic == rejected.topic for m in later):
            self.add(OutgoingMessage(rejected.topic, b"", retained=True))

    def note_rejected(self, topic: str) -> None:
        """Count a rejected message."""
        self.rejected += 1
        store_newest(self._rejected_topics, topic, None, REJECTED_TOPICS_MAX)

    def forget_rejected(self) -> None:
        """Forget on which topics the broker has rejected messages."""
        self._rejected_topics.clear()

    def clear(self) -> None:
        """Drop all messages, and leave their tickets unfinished: another device is active and sends them."""
        self._waiting.clear()
        self._in_flight.clear()
        self._sent_ids.clear()
        self._withdrawn.clear()
        self._overtakers.clear()
        self._deferrals = Deferrals()
        self._hang_ups.clear()
        self._retained.clear()
        self.waiting_bytes = 0

    def _reject(self, packet_id: int) -> OutgoingMessage | None:
        """Give up a message in flight, if there is one with this packet id."""
        self._sent_ids.pop(packet_id, None)
        if packet_id not in self._in_flight:
            self._withdrawn.pop(packet_id, None)
            return None
        message = self._take_in_flight(packet_id)
        self._on_removed(message, is_rejected=True)
        if self._overtakers:
            self._accept_overtakers()
        return message

    def _take_in_flight(self, packet_id: int) -> OutgoingMessage:
        self._overtakers.discard(packet_id)
        if self._hang_ups:
            self._hang_ups.pop(packet_id, None)
            if packet_id == self._blamed_id:
                self._blamed_id = 0
        return self._in_flight.pop(packet_id)

    def _next_id(self) -> int:
        """Return a packet id that is not in flight."""
        self._last_id = self._last_id % 65_535 + 1
        while self._last_id in self._in_flight or self._last_id in self._sent_ids:
            self._last_id = self._last_id % 65_535 + 1
        return self._last_id

    def _on_removed(self, message: OutgoingMessage, *, is_rejected: bool = False) -> None:
        """Finish the ticket of a message that is removed, and update `retained_topics`."""
        _finish(message, is_rejected=is_rejected)
        if message.retained:
            self._retained[message.topic] -= 1
            if not self._retained[message.topic]:
                del self._retained[message.topic]


def _finish(message: OutgoingMessage, *, is_rejected: bool = False) -> None:
    if (ticket := message.ticket) is not None:
        ticket.is_done = ticket.is_sent = True
        ticket.is_rejected = is_rejected
