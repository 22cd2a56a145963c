"""Confirms the messages of an agent's send queue (`rover_control/send_queue.py`), and applies each of them once.

The messages keep their own topics and QoS 0, so ACLs apply as usual, and no pose waits for the disk. A *batch* message
precedes them, and lists the number, checksum and age of each. A message that is harmless to repeat, such as a fresh
report of an obstacle, need not be listed. The device answers with the last batch that it has applied, and the last one
that it has written. Each includes all that the connection has carried before it.

- The number of a queue's last message is stored in the same commit as its effect, so a kill leaves both or neither.
  Confirmations wait for no sync, since a power cut also ends the agent.
- A message that is refused for good, also by an ACL, counts as applied. The status reports it.
- If the node is too busy for a message, the later ones are dropped too, until the agent resends them in a new *round*.
- A message that was made LATE_MS ago is *late*. Like one that has waited, it changes no later write (`acceptance.py`).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar
from zlib import crc32

import msgspec

from flockmq_agent.contract.limits import AGENTS_MAX
from flockmq_agent.contract.local_topics import CONFIRMED_TOPIC
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.operations.acceptance import SeenWrites
from flockmq_broker.api.errors import Refused, TooLong
from flockmq_broker.api.node import LOGICAL_BITS
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.kinds.agents import Batch

T = TypeVar("T")

LATE_MS: Final = 500
"""A younger message takes effect as if it had just been made. No agent reconnects sooner."""
BLOCKED_MS: Final = 10_000
"""How long unlisted messages are dropped after a drop or a batch. An agent that waits sends a batch every 5 s, so
after this time its client id belongs to another program."""
DRIFT: Final = 1e-4
"""How much an agent's clock may lose against the device's. They differ only if a tunnel connects two machines."""
_STORED: Final = "send queue "
"""The prefix of the names of stored values. The name ends with a queue's id, and the value is its `_Progress`."""


class Lateness(NamedTuple):
    """How old a late message is, and which writes are known to precede it."""

    age_ms: int
    seen: SeenWrites


class _Progress(NamedTuple):
    number: int = 0
    """The number of the last message that was applied."""
    timely_ms: int = 0
    """When the last message that was not late took effect. A later one follows it, even if it was made before then."""


@dataclass(slots=True)
class _Queue:
    progress: _Progress = _Progress()  # noqa: RUF009 - it is immutable
    offset: tuple[float, int] | None = None
    """The least difference between the device's clock at a batch's arrival and the agent's, and when it was updated."""
    dropped: int = 0


@dataclass(slots=True)
class _Round:
    """What one client has sent since it connected, or began to resend."""

    batch: Batch
    expected: deque[tuple[int, int, int]] = field(default_factory=deque)
    """The listed messages that have not arrived: the number and checksum of each, and when it was made."""
    applied: int = 0
    stored: int = 0
    blocked_until_ms: int = 0
    """Set once a message has been dropped."""
    is_answered: bool = False


class Batches:
    """The send queues of one device's agents."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._local_device = context.node, context.local_device
        restored = {}
        for queue_id, value in self._node.operation_values.restored(_STORED).items():
            with suppress(msgspec.DecodeError):
                restored[queue_id] = msgspec.json.decode(value, type=_Progress)
        oldest_first = sorted(restored, key=lambda queue_id: restored[queue_id].timely_ms)
        self._queues = {queue_id: _Queue(restored[queue_id]) for queue_id in oldest_first}
        """By id, the most recently used last. Each start of an agent has a new one."""
        self._rounds: dict[str, _Round] = {}
        """By sender."""
        self._is_answer_due = asyncio.Event()
        self.problem: ProblemFinding | None = None
        """Reports the latest overflow of a queue."""

    def begin(self, sender: str, agent: str, batch: Batch) -> None:
        """Take the message that precedes a batch."""
        now_ms, queue = _monotonic_ms(), self._use(batch.queue)
        offset_ms: float = now_ms - batch.now_ms
        if queue.offset is not None:
            offset_ms = min(offset_ms, queue.offset[0] + (now_ms - queue.offset[1]) * DRIFT)
        queue.offset, sent_ms = (offset_ms, now_ms), batch.now_ms + round(offset_ms)
        if batch.dropped > queue.dropped:
            queue.dropped = batch.dropped
            self.problem = ProblemFinding(
                "operation", f"the agent {agent} has dropped {batch.dropped:,} operations",
                "its queue overflowed before this device had confirmed them",
                "check why the device has stalled, or send fewer operations",
                about=agent, times=self.problem.times + 1 if self.problem else 1,
            )  # fmt: skip
        current = self._rounds.get(sender)
        if not current or (current.batch.queue, current.batch.round) != (batch.queue, batch.round):
            current = _Round(batch)
        store_newest(self._rounds, sender, current, AGENTS_MAX)
        current.batch = batch
        current.expected = deque(
            (number, checksum, sent_ms - age_ms) for number, checksum, age_ms in batch.messages
        )
        if current.blocked_until_ms:
            current.blocked_until_ms = now_ms + BLOCKED_MS
        else:
            current.applied = batch.number - bool(batch.messages)
        if current.blocked_until_ms or current.applied > current.stored:
            self._answer_soon(current)

    def is_listed(self, sender: str, topic: str, payload: bytes) -> bool:
        """Return whether a message is one that its sender's batch lists."""
        return self._position(sender, topic, payload) >= 0

    def is_blocked(self, sender: str) -> bool:
        """Return whether a sender has to resend earlier messages, which a later one must not overtake."""
        current = self._rounds.get(sender)
        return current is not None and _monotonic_ms() < current.blocked_until_ms

    def apply_once(
        self, sender: str, topic: str, payload: bytes, apply: Callable[[Lateness | None], T]
    ) -> T | None:
        """Apply a listed message, unless it is a duplicate, or must be resent. Raises what `apply` raises."""
        current = self._rounds[sender]
        for _ in range(self._position(sender, topic, payload)):
            current.expected.popleft()  # the broker has rejected it
        number, _, made_ms = current.expected.popleft()
        if current.blocked_until_ms:
            return None
        queue, age_ms = self._use(current.batch.queue), _monotonic_ms() - made_ms
        is_new, lateness = number > queue.progress.number, None
        if age_ms >= LATE_MS:
            own = {self._node.device: queue.progress.timely_ms << LOGICAL_BITS}
            lateness = Lateness(age_ms, SeenWrites(own, is_late=True))
        try:
            return apply(lateness) if is_new else None
        except Refused as refusal:
            if not isinstance(refusal, TooLong):
                self.note_drop(sender)
            raise
        finally:
            if is_new and not current.blocked_until_ms:
                timely_ms = (
                    queue.progress.timely_ms if lateness else self._local_device.now_ms() + 1
                )
                queue.progress = _Progress(number, timely_ms)
                value = msgspec.json.encode(queue.progress)
                self._node.operation_values.set(_STORED + current.batch.queue, value)
            if not (current.expected or current.blocked_until_ms):
                current.applied = current.batch.number
                self._answer_soon(current)

    def note_drop(self, sender: str) -> None:
        """Ask a client to resend, since the node was too busy for one of its messages."""
        if (current := self._rounds.get(sender)) and not current.blocked_until_ms:
            current.blocked_until_ms = _monotonic_ms() + BLOCKED_MS
            self._answer_soon(current)

    async def keep_confirming(self) -> None:
        """Answer the batches after the commit of their turn, until cancelled."""
        while await self._is_answer_due.wait():
            self._is_answer_due.clear()
            due = [(each, each.applied) for each in self._rounds.values() if not each.is_answered]
            for current, _ in due:
                current.is_answered = True
            await self._node.delivered()
            for current, applied in due:
                if self._node.effects.are_written:
                    current.stored = applied
                answer = {
                    "queue": current.batch.queue, "round": current.batch.round, "applied": applied,
                    "stored": current.stored, "resend": bool(current.blocked_until_ms),
                }  # fmt: skip
                with suppress(Refused):  # the agent asks again
                    self._node.publish_nowait(CONFIRMED_TOPIC, msgspec.json.encode(answer))

    def _answer_soon(self, current: _Round) -> None:
        current.is_answered = False
        self._is_answer_due.set()

    def _position(self, sender: str, topic: str, payload: bytes) -> int:
        """Return a message's index among the expected ones, or -1."""
        if (current := self._rounds.get(sender)) is None or not current.expected:
            return -1
        checksum = crc32(payload, crc32(topic.encode()))
        return next((at for at, each in enumerate(current.expected) if each[1] == checksum), -1)

    def _use(self, queue_id: str) -> _Queue:
        queue = self._queues[queue_id] = self._queues.pop(queue_id, _Queue())
        if len(self._queues) > AGENTS_MAX and self._node.has_restored:
            oldest = next(iter(self._queues))
            if self._queues.pop(oldest).progress.number:
                self._node.operation_values.set(_STORED + oldest, None)
        return queue


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
