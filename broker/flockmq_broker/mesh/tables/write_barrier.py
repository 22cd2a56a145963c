"""The write barrier: says which output must wait while the commit of a turn is stalled on the disk.

A device that is killed during a stall forgets the turns since it began. So the barrier holds back what must not be
repeated then, or would have been a false promise:

- Subscribers wait for messages at QoS 2, and for later ones on the same topics. The topics of commands are exempt.
- Persistent sessions also wait for what they get at QoS 1, except on the topics of commands and of rules' messages.
- Neighbours wait for this device's bundles with messages at QoS 2, for later ones of their streams, and for digests.
  They get nothing while a new incarnation is not stored.

Everything else passes, such as poses, commands, and a stop at QoS 1, which a kill may repeat. Output waits only for its
own turn, so it also flows on a disk where every write stalls. `node/turn.py` moves the barrier.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Container

    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream

T = TypeVar("T")

HELD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on the messages that pile up behind one stalled write: 40,000 small ones. The delivery log has this much memory
beyond the limit of the journals, so it refuses none of them."""
MESSAGE_BYTES: Final = 300
"""The estimated memory overhead of one held message, in addition to its content."""


class WriteBarrier:
    """Tracks which turns of a device are not on disk yet, and which output must wait for them."""

    def __init__(self) -> None:
        self.turn = 0
        """The turn whose commit will store what happens now; 0 unless a write is stalled."""
        self.written = 0
        """The last turn whose write has ended. It is only updated during a stall, and at its end."""
        self.topics: dict[str, int] = {}
        """By topic: the last unwritten turn with a message at QoS 2."""
        self.rule_topics: dict[str, int] = {}
        """By topic: the last unwritten turn with a rule's message, which may be a stop."""
        self.commands: Container[str] = ()
        """The topics of commands. They never wait for the disk, since that would also delay a later fallback
        command."""
        self.bundles: dict[tuple[int, Stream], Position] = {}
        """By turn and own stream: the first bundle that must be stored before it is sent."""
        self.incarnation_turn = 0
        """The last turn that has raised the incarnation."""
        self._held_bytes = 0

    def move(self, turn: int, written: int) -> bool:
        """Set the stalled turn and the last one on disk. Return whether waiting output may now be released."""
        self.turn = turn
        if written == self.written:
            return False
        self.written, self._held_bytes = written, 0
        self.topics = {topic: at for topic, at in self.topics.items() if at > written}
        self.rule_topics = {topic: at for topic, at in self.rule_topics.items() if at > written}
        self.bundles = {key: first for key, first in self.bundles.items() if key[0] > written}
        return True

    def is_urgent(self, topic: str) -> bool:
        """Return whether persistent sessions get a topic's QoS 1 messages without waiting for a stalled disk write."""
        return topic in self.commands or topic in self.rule_topics

    def count(self, size_bytes: int) -> None:
        """Count a message that takes memory until the stall ends."""
        self._held_bytes += size_bytes + MESSAGE_BYTES

    def is_full(self, session_changes: int, logged_bytes: int) -> bool:
        """Return whether the counted messages, the changes of sessions, or the new log entries exceed the limit."""
        return max(self._held_bytes, session_changes * MESSAGE_BYTES, logged_bytes) > HELD_BYTES_MAX

    @property
    def holds_links(self) -> bool:
        """Whether nothing may be sent to neighbours."""
        return self.turn > 0 and self.incarnation_turn > self.written

    def holds_bundle(self, header: Header) -> bool:
        """Return whether a bundle may not be sent during this stall."""
        return not header.to and any(
            stream == header.stream and first <= header.position
            for (_, stream), first in self.bundles.items()
        )


class HeldMessages(Generic[T]):
    """The messages for one receiver that wait for a stalled disk write. The messages of each topic stay in order."""

    def __init__(self, barrier: WriteBarrier) -> None:
        self.barrier = barrier
        self.messages: list[tuple[int, T]] = []
        """The held messages, each with the number of the turn that must be on disk before it is released."""
        self._turns: dict[str, int] = {}
        """By topic: the turn that its last message waits for."""
        self._written = barrier.written

    def hold(self, topic: str, message: T, turn: int = 0) -> bool:
        """Queue a message if it must wait for the commit of `turn` or of its topic. Return whether it was queued."""
        turn = max(turn, self.barrier.topics.get(topic, 0), self._turns.get(topic, 0))
        if turn:
            self._turns[topic] = turn
            self.messages.append((turn, message))
        return turn > 0

    def release(self) -> list[T]:
        """Remove and return the messages whose turns are written. Call this before `hold`."""
        written = self.barrier.written
        if written == self._written:
            return []
        free = [message for turn, message in self.messages if turn <= written]
        self.messages = [entry for entry in self.messages if entry[0] > written]
        self._turns = {topic: turn for topic, turn in self._turns.items() if turn > written}
        self._written = written
        return free
