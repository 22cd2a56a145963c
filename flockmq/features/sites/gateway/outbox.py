"""A conflating priority queue for the messages to one connection or device. This module does no I/O.

While the receiver keeps up, all messages are sent in order. When it falls behind, only the newest message of each topic
is kept, urgent topics are sent first, and expired readings are dropped. So the backlog is bounded by the number of
topics.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flockmq_broker.api.node import MS
from flockmq_broker.api.topics import Priority, delivery_policy

MESSAGE_OVERHEAD_BYTES: Final = 40
"""Headers of MQTT, TLS and TCP for a message, without its topic."""
WAITING_BYTES_MAX: Final = 8 * 1024 * 1024
"""Size limit of the queue, the same as a bridge's. Beyond it, the oldest message of the least urgent topics is dropped.
"""


class SiteMessage(NamedTuple):
    """A message that is exchanged between sites."""

    topic: str
    payload: bytes
    clock: int = 0
    """When a retained value was written, by its site's hybrid clock; 0: not known."""

    @property
    def size_bytes(self) -> int:
        """The message's size on the wire, including protocol overhead."""
        return len(self.topic) + len(self.payload) + MESSAGE_OVERHEAD_BYTES

    @property
    def qos(self) -> int:
        """The QoS with which the message is delivered: 0 for readings, which may be lost, and at most 1."""
        return min(1, delivery_policy(self.topic, self.payload, 1, True).qos)  # noqa: FBT003 - `delivery_policy` takes its arguments by position

    @property
    def is_best_effort(self) -> bool:
        """Whether the message may be lost, because the next one on its topic soon replaces it, as with readings."""
        policy = delivery_policy(self.topic, self.payload, 1, True)  # noqa: FBT003 - `delivery_policy` takes its arguments by position
        return not (policy.qos or policy.retained)


class _Queued(NamedTuple):
    message: SiteMessage
    expires_ns: int
    """Expiry time; 0 if the message never expires."""


class ConflatingOutbox:
    """The queue of messages for one receiver."""

    def __init__(self) -> None:
        self.skipped = 0
        """Number of queued messages that were replaced by newer ones, dropped or expired."""
        self._lanes: dict[Priority, dict[str, list[_Queued]]] = {lane: {} for lane in Priority}
        self._bytes = 0
        self._is_behind = False

    def __bool__(self) -> bool:
        """Return whether any message is queued."""
        return any(self._lanes.values())

    def holds(self, topic: str) -> bool:
        """Return whether a message on this topic is queued."""
        return any(topic in lane for lane in self._lanes.values())

    def put(self, message: SiteMessage, now_ns: int) -> None:
        """Add a message."""
        policy = delivery_policy(message.topic, message.payload, 1, True)  # noqa: FBT003 - `delivery_policy` takes its arguments by position
        lane = self._lanes[policy.priority]
        expires_ns = now_ns + policy.lifetime_ms * MS if policy.lifetime_ms else 0
        waiting = lane.setdefault(message.topic, [])
        if self._is_behind and waiting:
            self._discard(waiting)
        waiting.append(_Queued(message, expires_ns))
        self._bytes += message.size_bytes
        if self._bytes > WAITING_BYTES_MAX:
            self._drop_one()

    def take(self, now_ns: int, bytes_max: float) -> list[SiteMessage]:
        """Dequeue messages, most urgent first, until `bytes_max` is reached. The last topic may exceed it."""
        taken: list[SiteMessage] = []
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

    def _discard(self, waiting: list[_Queued]) -> None:
        self.skipped += len(waiting)
        self._bytes -= sum(queued.message.size_bytes for queued in waiting)
        waiting.clear()

    def _drop_one(self) -> None:
        lane = next(lane for lane in reversed(self._lanes.values()) if lane)
        self._discard(lane.pop(next(iter(lane))))
