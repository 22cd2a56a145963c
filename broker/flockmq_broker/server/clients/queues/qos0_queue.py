"""The QoS 0 messages of one session that wait while its client's socket is congested."""

from collections import deque
from collections.abc import Iterator

from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.packets import split_publish
from flockmq_broker.server.clients.queues.message_queue import OVERHEAD_BYTES
from flockmq_broker.server.clients.queues.queued_message import has_expired, reduce_frame_expiry
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters


class Qos0Queue:
    """A bounded queue of encoded PUBLISH packets that drops the oldest when it is full."""

    def __init__(self, limits: Limits, counters: Counters) -> None:
        self._limits = limits
        self._counters = counters
        self._messages: deque[tuple[bytes, int]] = deque()  # (packet, expiry flags)
        self.size_bytes = 0
        self.has_dropped = False
        """Whether messages before the oldest one were dropped. The session resets it."""
        self._large_bytes = 0
        """Further room for one message that is larger than the whole queue, as amqtt's clients may send."""

    def __len__(self) -> int:
        return len(self._messages)

    def add(self, frame: bytes, expires: int) -> None:
        """Add a message. `expires` are its flags from `expires_flags`."""
        if not self._messages:
            self._large_bytes = 0
        if len(frame) + OVERHEAD_BYTES > self._limits.qos0_queue_bytes_max > MESSAGE_BYTES_MAX:
            self._large_bytes = max(self._large_bytes, len(frame))
        self._messages.append((frame, expires))
        self.size_bytes += len(frame) + OVERHEAD_BYTES
        while self.size_bytes > self._limits.qos0_queue_bytes_max + self._large_bytes:
            self._pop()
            self._counters.shed += 1
            self.has_dropped = True

    def topics(self) -> Iterator[bytes]:
        """Yield the encoded topic of each message, the oldest first."""
        return (split_publish(frame)[1] for frame, _ in self._messages)

    def take(self, *, mqtt5: bool) -> list[bytes]:
        """Remove the oldest message, and return it unless it has expired."""
        frame, expires = self._pop()
        if not expires:
            return [frame]
        if has_expired(expires):
            return []
        return [reduce_frame_expiry(frame, expires) if mqtt5 else frame]

    def clear(self) -> None:
        """Drop all messages."""
        self._messages.clear()
        self.size_bytes = 0

    def _pop(self) -> tuple[bytes, int]:
        frame, expires = self._messages.popleft()
        self.size_bytes -= len(frame) + OVERHEAD_BYTES
        return frame, expires
