"""Messages that wait for a connection or a device; no I/O.

All are sent in order while the receiver keeps up. If it does not, only the newest message of each topic waits, urgent
topics go first, and readings that are too old are dropped. So the wait is bounded by the number of topics.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import MS
from flockmq_broker.topics.contract import Priority, place

__all__ = ["MESSAGE_OVERHEAD_BYTES", "Message", "Outbox"]

MESSAGE_OVERHEAD_BYTES: Final = 40
"""Headers of MQTT, TLS and TCP for a message, without its topic."""
WAITING_BYTES_MAX: Final = 8 * 1024 * 1024
"""As much as a bridge keeps for its broker. Beyond that, the oldest message of the least urgent topics goes."""


class Message(NamedTuple):
    """A message of a site."""

    topic: str
    payload: bytes
    clock: int = 0
    """When a retained value was written, by its site's hybrid clock; 0: not known."""

    @property
    def size_bytes(self) -> int:
        """What it costs to send."""
        return len(self.topic) + len(self.payload) + MESSAGE_OVERHEAD_BYTES

    @property
    def qos(self) -> int:
        """The QoS at which it crosses: readings may get lost."""
        return min(1, place(self.topic, self.payload, 1, True).qos)  # noqa: FBT003 - as `place` is called everywhere

    @property
    def may_get_lost(self) -> bool:
        """Whether the next message on the topic soon replaces it, as with readings."""
        placed = place(self.topic, self.payload, 1, True)  # noqa: FBT003 - as `place` is called everywhere
        return not (placed.qos or placed.retained)


class _Waiting(NamedTuple):
    message: Message
    expires_ns: int
    """0: it does not."""


class Outbox:
    """What waits for one receiver."""

    def __init__(self) -> None:
        self.skipped = 0
        """Messages that were replaced by newer ones or expired while they waited."""
        self._lanes: dict[Priority, dict[str, list[_Waiting]]] = {lane: {} for lane in Priority}
        self._bytes = 0
        self._is_behind = False

    def __bool__(self) -> bool:
        """Return whether messages wait."""
        return any(self._lanes.values())

    def holds(self, topic: str) -> bool:
        """Return whether a message on this topic waits."""
        return any(topic in lane for lane in self._lanes.values())

    def put(self, message: Message, now_ns: int) -> None:
        """Add a message."""
        placed = place(message.topic, message.payload, 1, True)  # noqa: FBT003 - as `place` is called everywhere
        lane = self._lanes[placed.priority]
        expires_ns = now_ns + placed.lifetime_ms * MS if placed.lifetime_ms else 0
        waiting = lane.setdefault(message.topic, [])
        if self._is_behind and waiting:
            self._forget(waiting)
        waiting.append(_Waiting(message, expires_ns))
        self._bytes += message.size_bytes
        if self._bytes > WAITING_BYTES_MAX:
            self._drop_one()

    def take(self, now_ns: int, bytes_max: float) -> list[Message]:
        """Return what to send now: messages until they have `bytes_max`, the last one may exceed that."""
        taken: list[Message] = []
        for lane in self._lanes.values():
            while lane and bytes_max > 0:
                topic = next(iter(lane))
                for message, expires_ns in lane.pop(topic):
                    self._bytes -= message.size_bytes
                    if expires_ns and expires_ns <= now_ns:
                        self.skipped += 1
                        continue
                    taken.append(message)
                    bytes_max -= message.size_bytes
        self._is_behind = bool(self)
        return taken

    def clear(self) -> None:
        """Drop everything."""
        for lane in self._lanes.values():
            lane.clear()
        self._bytes, self._is_behind = 0, False

    def _forget(self, waiting: list[_Waiting]) -> None:
        self.skipped += len(waiting)
        self._bytes -= sum(each.message.size_bytes for each in waiting)
        waiting.clear()

    def _drop_one(self) -> None:
        lane = next(lane for lane in reversed(self._lanes.values()) if lane)
        self._forget(lane.pop(next(iter(lane))))
