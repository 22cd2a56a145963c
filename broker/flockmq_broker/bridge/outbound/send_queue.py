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

MQTT 3.1.1 brokers cannot reject a message: they disconnect. To find such a poison message, the queue sends one message
at a time once the broker has disconnected SUSPECT_HANG_UPS times with the same message in flight. A message counts as
rejected after REJECTED_HANG_UPS disconnections in all. It is removed, and so are all queued and future messages on its
topic that are at least as large. A restarting broker disconnects only once, so nothing is lost then. If the broker has
accepted a message on that topic before, and this one is short or no larger, the cause is rather a quota, and the
message is deferred.

If a retained value is rejected, the broker's previous value is outdated, and is deleted there. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import chain, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.bridge.outbound.deferrals import Deferrals, Refusal
from flockmq_broker.bridge.outbound.messages import OutgoingMessage
from flockmq_broker.bridge.outbound.pace import NO_LIMITS, Pace
from flockmq_broker.bridge.prefixes import NO_PREFIXES, TopicPrefixes
from flockmq_broker.mesh.wire.expiry import expiry_ms, reduce_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.mqtt.properties import with_length

if TYPE_CHECKING:
    from collections.abc import KeysView

    from flockmq_broker.bridge.outbound.pace import RateLimits

__all__ = [
    "ANY_BYTES",
    "IN_FLIGHT_MAX",
    "REJECTED_HANG_UPS",
    "PublishEncoder",
    "SendQueue",
]

IN_FLIGHT_MAX: Final = 20
"""Maximum unacknowledged messages: by default, Mosquitto accepts no more from a client."""
GROUP_MIN: Final = 5
"""Free slots that justify a write. With fewer, the writes cost more; with more, the broker idles (measured)."""
ANY_BYTES: Final = 1 << 30
"""A size larger than any payload."""
SUSPECT_HANG_UPS: Final = 2
"""Disconnections with a message in flight before messages are sent one at a time; the first may be a restart."""
REJECTED_HANG_UPS: Final = 5
"""Disconnections until a message counts as rejected; during the last three it is alone in flight. An estimate."""
TOO_LONG_BYTES: Final = 1024
"""If a broker disconnects on a payload shorter than this, it rejects the topic itself, and has no value there. A
deletion would only make it disconnect again. The value is an estimate."""
REJECTED_TOPICS_MAX: Final = 1_000
"""Maximum remembered topics with a rejected message; beyond that, the oldest is forgotten. The value is an estimate."""
ACCEPTED_TOPICS_MAX: Final = 10_000
"""Maximum topics whose largest accepted payload is remembered, at 100 bytes each; beyond that, all are forgotten."""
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
        """Messages that were removed because the broker rejects them, or disconnects on them."""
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
        self._patience_ms = PATIENCE_MS_MIN
        self._overdue_id = 0
        """The packet id of the last message that counted as discarded."""
        self._accepted_bytes: dict[str, int] = {}
        """The size of the largest payload that the broker has accepted, by topic."""
        self._hang_ups: Counter[int] = Counter()
        """How often the broker disconnected with a message in flight, by packet id."""
        self._rejected_bytes: dict[str, int] = {}
        """Payload size of the last rejected message, by topic. ANY_BYTES if the broker rejected it without
        disconnecting, so that later ones may be sent."""
        self._retained: Counter[str] = Counter()
        """Number of retained values that wait or are in flight, by topic."""
        self._last_id = 0

    def __len__(self) -> int:
        return len(self._waiting) + len(self._in_flight) + self._deferrals.count

    @property
    def free_slots(self) -> int:
        """How many messages the caller should add. Deferred messages leave their slots to other topics."""
        if self._deferrals.is_full:
            return 0
        return max(0, IN_FLIGHT_MAX - len(self._waiting) - len(self._in_flight))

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
        """Whether messages are sent one at a time, to identify a message that the broker rejects."""
        return bool(self._hang_ups) and max(self._hang_ups.values()) >= SUSPECT_HANG_UPS

    @property
    def retained_topics(self) -> KeysView[str]:
        """Topics with a retained value that the broker has not acknowledged."""
        return self._retained.keys()

    def count_without_ticket(self) -> int:
        """Return how many queued messages are not from the log."""
        queued = chain(self._waiting, self._in_flight.values(), self._deferrals)
        return sum(message.ticket is None for message in queued)

    def sent_ids(self) -> list[int]:
        """Return the packet ids of the messages that were sent on this connection and not acknowledged."""
        return list(self._sent_ids)

    def is_rejected(self, topic: str, size_bytes: int = ANY_BYTES) -> bool:
        """Return whether the broker has rejected a payload of this size, or a smaller one, on this topic."""
        return size_bytes >= self._rejected_bytes.get(topic, ANY_BYTES + 1)

    def add(self, message: OutgoingMessage) -> None:
        """Queue a message."""
        if self._rejected_bytes and self.is_rejected(message.topic, len(message.payload)):
            self.rejected += 1
            _finish(message, is_rejected=True)
            if not message.retained or self._rejected_bytes[message.topic] < TOO_LONG_BYTES:
                return
            message = OutgoingMessage(message.topic, b"", retained=True)
        if not self._deferrals.hold(message):
            self._waiting.append(message)
        self.waiting_bytes += len(message.payload)
        if message.retained:
            self._retained[message.topic] += 1

    def on_connected(self, encoder: PublishEncoder) -> None:
        """Start a connection: messages in flight are sent again."""
        self._encoder = encoder
        self._sent_ids.clear()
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
        window = (
            1 if self.sends_singly else min(IN_FLIGHT_MAX, self._encoder.limits.receive_maximum)
        )
        if self.has_deferred:
            self._waiting.extendleft(reversed(self._deferrals.take_due(now_ms)))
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
        topic, size_bytes = message.topic, len(message.payload)
        self._on_removed(message)
        self.acknowledged += 1
        self._deferrals.on_accepted(topic)
        if self._rejected_bytes.get(topic) == ANY_BYTES and size_bytes:
            del self._rejected_bytes[topic]
        if size_bytes > self._accepted_bytes.get(topic, -1):
            if len(self._accepted_bytes) >= ACCEPTED_TOPICS_MAX:
                self._accepted_bytes.clear()
            self._accepted_bytes[topic] = size_bytes

    def overdue_ids(self, read_until_ms: int) -> list[int]:
        """Return the packet ids that the broker has discarded, given that it has read all sent before this time."""
        before_ms = read_until_ms - self._patience_ms
        overdue = list(takewhile(lambda each: self._sent_ids[each] < before_ms, self._sent_ids))
        if overdue:
            self._overdue_id = overdue[0]
        return overdue

    def on_deferred(self, packet_id: int, refusal: Refusal, now_ms: int) -> list[OutgoingMessage]:
        """Pause the topic of a message that the broker may accept later. Return the messages that are given up."""
        self._sent_ids.pop(packet_id, None)
        if packet_id not in self._in_flight:
            return []  # it was deferred with an earlier message
        topic, earlier = self._in_flight[packet_id].topic, self._sent_before(packet_id)
        if not self._deferrals.is_refused(topic):
            self.pace.slow_down(now_ms / 1000)
        ids = [n for n, each in self._in_flight.items() if each.topic == topic and n not in earlier]
        messages = [self._take_in_flight(each) for each in ids]
        self.waiting_bytes += sum(len(each.payload) for each in messages)
        messages += (each for each in self._waiting if each.topic == topic)
        self._waiting = deque(each for each in self._waiting if each.topic != topic)
        given_up = self._deferrals.defer(messages, refusal, now_ms)
        for message in given_up:
            self.waiting_bytes -= len(message.payload)
            self._on_removed(message, is_rejected=True)
            self.note_rejected(topic, ANY_BYTES)
        for message in [each for each in given_up if each.retained][-1:]:
            self._delete_outdated(message, earlier)
        return given_up

    def on_rejected(self, packet_id: int, *, for_topic: bool = False) -> OutgoingMessage | None:
        """Remove and return a message that the broker rejected without disconnecting; None for an unknown packet id.

        Args:
            packet_id: The message's packet id.
            for_topic: Whether the topic itself was rejected. The broker then has no value from this bridge to delete.
        """
        earlier = self._sent_before(packet_id)
        message = self._reject(packet_id)
        if message is not None:
            self.note_rejected(message.topic, ANY_BYTES)
            if not for_topic:
                self._delete_outdated(message, earlier)
        return message

    def on_hang_up(self, now_ms: int) -> OutgoingMessage | None:
        """Record a disconnection by the broker. Return the message that causes it, once that is certain."""
        suspects = [packet_id for packet_id in self._sent_ids if packet_id in self._in_flight]
        self._hang_ups.update(suspects)
        if len(suspects) != 1 or self._hang_ups[suspects[0]] < REJECTED_HANG_UPS:
            return None
        (packet_id,) = suspects
        message = self._in_flight[packet_id]
        accepted_bytes = self._accepted_bytes.get(message.topic)
        is_short = len(message.payload) < TOO_LONG_BYTES
        if accepted_bytes is not None and (is_short or len(message.payload) <= accepted_bytes):
            if not self.on_deferred(packet_id, Refusal.OVERLOADED, now_ms):
                return None
            del self._accepted_bytes[message.topic]  # the broker's rules have changed
            return message
        earlier = self._sent_before(packet_id)
        self._reject(packet_id)
        self.note_rejected(message.topic, len(message.payload))
        self._remove_similar(message)
        if len(message.payload) >= TOO_LONG_BYTES:
            self._delete_outdated(message, earlier)
        return message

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

    def _remove_similar(self, rejected: OutgoingMessage) -> None:
        """Remove messages that the broker would also reject, each of which would cost as many disconnections again."""
        topic, size_bytes = rejected.topic, len(rejected.payload)
        for packet_id, message in list(self._in_flight.items()):
            is_similar = message.topic == topic and len(message.payload) >= size_bytes
            if is_similar and self._reject(packet_id) is not None:
                self.rejected += 1
        waiting, self._waiting = self._waiting, deque()
        for message in waiting:
            if message.topic == topic and len(message.payload) >= size_bytes:
                self.waiting_bytes -= len(message.payload)
                self._on_removed(message, is_rejected=True)
                self.rejected += 1
            else:
                self._waiting.append(message)

    def note_rejected(self, topic: str, size_bytes: int) -> None:
        """Count a rejected message. Later ones on its topic are dropped if their payload has at least this size."""
        self.rejected += 1
        self._rejected_bytes.pop(topic, None)
        if len(self._rejected_bytes) >= REJECTED_TOPICS_MAX:
            del self._rejected_bytes[next(iter(self._rejected_bytes))]
        self._rejected_bytes[topic] = size_bytes

    def forget_rejected(self) -> None:
        """Forget past rejections, so that similar messages are accepted again."""
        self._rejected_bytes.clear()

    def clear(self) -> None:
        """Drop all messages, and leave their tickets unfinished: another device is active and sends them."""
        self._waiting.clear()
        self._in_flight.clear()
        self._sent_ids.clear()
        self._overtakers.clear()
        self._deferrals = Deferrals()
        self._hang_ups.clear()
        self._retained.clear()
        self.waiting_bytes = 0

    def _reject(self, packet_id: int) -> OutgoingMessage | None:
        """Give up a message in flight, if there is one with this packet id."""
        self._sent_ids.pop(packet_id, None)
        if packet_id not in self._in_flight:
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
