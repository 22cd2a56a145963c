"""`Outbox`: the bounded queue of one of amqtt's sessions, and the sender's side of QoS 1 and 2 (MQTT 3.1.1, 4.3).

A message stays until its client has acknowledged it, however long that takes, and is sent again only on a new
connection. amqtt itself would start a task for each waiting message, and forget it after five seconds.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Final

from amqtt.mqtt.pubrel import PubrelPacket
from amqtt.session import OutgoingApplicationMessage

from flockmq_broker.api.node import BUFFER_BYTES, Message, MessageBuffer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from amqtt.mqtt.packet import MQTTPacket

__all__ = ["Outbox"]

_WINDOW: Final = 100
"""Unacknowledged messages. At a round trip of 10 ms, they allow 10,000 messages a second."""
_WINDOW_BYTES: Final = BUFFER_BYTES // 8
_LAG_BYTES: Final = BUFFER_BYTES
"""A client with more messages at QoS 1 and 2 lags, and others wait for it as long as it makes progress. Below 4 MB a
second, a hung client is known as such before it lags."""
_PROGRESS_BYTES: Final = 128 * 1024
_PROGRESS_S: Final = 2.0
"""Progress is this much in this time: 200 small messages a second. A slower client delays nobody, and is closed."""
_BYTES_MAX: Final = 5 * BUFFER_BYTES // 2
"""The most at QoS 1 and 2. Beyond `_LAG_BYTES`, it has room for all that the node has buffered."""
_PACKET_ID_MAX: Final = 65_535


class Outbox:
    """The messages that wait for one session, while its client is connected or away.

    Args:
        is_exclusive: Returns whether a topic belongs to a command. That may change while a message waits.
    """

    def __init__(self, is_exclusive: Callable[[str], bool]) -> None:
        self.is_connected = False
        self.changed = asyncio.Event()
        """Set when there may be something to send."""
        self.in_flight: OrderedDict[int, OutgoingApplicationMessage] = OrderedDict()
        """The open deliveries by packet id. Plugins see them as the session's `inflight_out`."""
        self._is_exclusive = is_exclusive
        self._buffer = MessageBuffer()
        self._unreceived: dict[int, Message] = {}
        """The messages in flight that lack their PUBACK or PUBREC."""
        self._unreceived_bytes = 0
        self._to_resend: deque[int] = deque()
        self._packet_id = 0
        self._is_held = False
        self._progress_s = 0.0
        self._progress_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The memory of the messages that have yet to be sent, or sent again."""
        again_bytes = 0 if self.is_connected else self._unreceived_bytes
        return self._buffer.reliable_bytes + self._buffer.qos0_bytes + again_bytes

    @property
    def waiting(self) -> int:
        """The number of messages at QoS 1 and 2 that the client has not acknowledged."""
        return self._buffer.reliable_count + len(self._unreceived)

    @property
    def is_lagging(self) -> bool:
        """Whether senders at QoS 1 and 2 should wait for the client."""
        is_behind = self._buffer.reliable_bytes > _LAG_BYTES and self.is_connected
        return is_behind and time.monotonic() < self._progress_s + _PROGRESS_S

    @property
    def is_full(self) -> bool:
        """Whether further messages at QoS 1 and 2 displace older ones."""
        return self._buffer.reliable_bytes > _BYTES_MAX

    def topics(self) -> set[str]:
        """Return the topics of the messages that `waiting` counts."""
        return {each.topic for each in (*self._unreceived.values(), *self._buffer.reliable())}

    def add(self, message: Message) -> None:
        """Append a message."""
        if not (self.in_flight or self._buffer):
            self._progress_s = time.monotonic()
        self._buffer.add(message)
        self.changed.set()

    def drop_older_half(self) -> int:
        """Make room, and return how many messages at QoS 1 and 2 are lost."""
        lost, keep_bytes = 0, self.size_bytes // 2
        while self.size_bytes > keep_bytes and (message := self._buffer.pop()) is not None:
            lost += message.qos > 0
        while self.size_bytes > keep_bytes:
            # At QoS 2, the PUBREL stays due: it frees the packet id at the client.
            packet_id, message = next(iter(self._unreceived.items()))
            self.on_received(packet_id, message.qos)
            lost += 1
        return lost

    def hold(self, *, is_held: bool) -> None:
        """Send no new message for now, or go on."""
        self._is_held = is_held
        self.changed.set()

    def on_connected(self, restored: list[Message]) -> None:
        """Start with the open deliveries, and then with the older messages that a plugin has `restored`."""
        self.is_connected, self._is_held = True, False
        self._to_resend = deque(self.in_flight)
        if restored:
            self._refill([*restored, *self._buffer.reliable()])

    def on_disconnected(self) -> None:
        """Drop the messages at QoS 0."""
        self.is_connected = False
        self._refill(self._buffer.reliable())

    def _refill(self, messages: Iterable[Message]) -> None:
        self._buffer = MessageBuffer()
        for each in messages:
            self._buffer.add(each)

    def next_packet(self) -> MQTTPacket | None:
        """Return the next packet for the client; None if there is none until `changed` is set."""
        while self._to_resend:
            if (packet := self._packet_to_resend(self._to_resend.popleft())) is not None:
                return packet
        is_open = len(self.in_flight) < _WINDOW and self._unreceived_bytes < _WINDOW_BYTES
        while is_open and not self._is_held and (message := self._buffer.pop()) is not None:
            if not self._would_pass_for_command(message):
                return self._first_packet(message)
        return None

    def _would_pass_for_command(self, message: Message) -> bool:
        return not message.is_command and self._is_exclusive(message.topic)

    def _first_packet(self, message: Message) -> MQTTPacket:
        topic, payload, qos, retained, *_ = message
        delivery = OutgoingApplicationMessage(None, topic, qos, payload, retained)
        if qos:
            delivery.packet_id = packet_id = self._free_packet_id()
            self.in_flight[packet_id], self._unreceived[packet_id] = delivery, message
            self._unreceived_bytes += message.size_bytes
        return delivery.build_publish_packet()

    def _free_packet_id(self) -> int:
        while True:
            self._packet_id = self._packet_id % _PACKET_ID_MAX + 1
            if self._packet_id not in self.in_flight:
                return self._packet_id

    def _packet_to_resend(self, packet_id: int) -> MQTTPacket | None:
        message = self._unreceived.get(packet_id)
        if message is None:
            return PubrelPacket.build(packet_id) if packet_id in self.in_flight else None
        if self._would_pass_for_command(message):
            self.on_received(packet_id, message.qos)
            self.on_completed(packet_id)
            return None
        return self.in_flight[packet_id].build_publish_packet(dup=True)

    def on_received(self, packet_id: int, qos: int) -> None:
        """Handle a PUBACK (QoS 1) or a PUBREC (QoS 2). One that fits no message has no effect."""
        message = self._unreceived.get(packet_id)
        if message is None or message.qos != qos:
            return
        del self._unreceived[packet_id]
        if qos == 1:
            del self.in_flight[packet_id]
        else:
            self.in_flight[packet_id].data = b""
        self._unreceived_bytes -= message.size_bytes
        self._progress_bytes += message.size_bytes
        if self._progress_bytes >= _PROGRESS_BYTES:
            self._progress_s, self._progress_bytes = time.monotonic(), 0
        self.changed.set()

    def on_completed(self, packet_id: int) -> None:
        """Handle a PUBCOMP."""
        if packet_id not in self._unreceived:
            self.in_flight.pop(packet_id, None)
            self.changed.set()
