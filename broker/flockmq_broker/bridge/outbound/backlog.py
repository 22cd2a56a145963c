"""The messages that wait for a foreign broker in the delivery log, and the few of them that are in memory.

Every gateway of a bridge logs them, whether it is active or not. A message is done once the broker has answered, or
another gateway has reported it (`progress.py`). The position in the log moves on past those that are done, so after a
kill only the last few are repeated. A backlog that keeps up gets new messages as they are logged, and reads nothing.
Readings that this gateway has missed come from their sources (`gaps.py`).

A retained value that could not be sent with its message must follow all older messages on its topic. So its topic waits
here until the log is read up to where it ended then.

Assumes: one event loop. On failure: the log names what it has lost. While it takes nothing, as on a full disk, new
messages wait here, so a broker that is connected still gets them.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from itertools import islice, takewhile
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from flockmq_broker.bridge.outbound.send_queue import IN_FLIGHT_MAX, Ticket
from flockmq_broker.mesh.limits import MS
from flockmq_broker.storage.delivery_log.losses import Cause

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.bridge.outbound.gaps import Fetch, Gaps
    from flockmq_broker.bridge.outbound.progress import Progress
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.log import DeliveryLog
    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["Backlog"]

READ_MESSAGES: Final = 500
READ_BYTES: Final = 512 * 1024
"""What is read at once, when less than half as much is left: a millisecond of work, and 25 round trips."""
TAKEN_MAX: Final = 1_000
"""Messages that stay in memory behind one that the broker has not answered; it must answer in order. Two reads.
As many new ones may wait for their turn, so that a burst is not read from the log."""
UNLOGGED_MAX: Final = 10_000
UNLOGGED_BYTES_MAX: Final = 8 * 1024 * 1024
"""What waits in memory while the log takes nothing: the bursts of a few seconds. Guesses."""
_ENTRY: Final = attrgetter("entry")
_POSITION: Final = attrgetter("entry.position")
_IS_RETAINED: Final = attrgetter("retained")


class Backlog:
    """The messages of one reader of the log.

    Args:
        log: Where they are.
        reader: Which they are.
        progress: What the gateways have sent.
        gaps: What is missing among them, if they are those of filters with `keep`; else None.
    """

    def __init__(
        self, log: DeliveryLog, reader: Reader, progress: Progress, gaps: Gaps | None = None
    ) -> None:
        self.reader = reader
        self.is_kept = gaps is not None
        self.follows_kept_to = 0
        """Messages of the backlog with `keep` before this position may be on its topics, so they go first."""
        self.on_new: Callable[[], None] = lambda: None
        """Is called within the turn when it has got new entries, which are not stored yet. Must not raise."""
        self._gaps = gaps
        self.retained: dict[str, int] = {}
        """Topics whose retained values must be sent, and from which position on; in that order."""
        self._log = log
        self._progress = progress
        self._read_to = reader.position
        self.head: deque[Ticket] = deque()
        """Read, and not taken yet."""
        self._head_bytes = 0
        self.taken: deque[Ticket] = deque()
        """Those that the position has not passed."""
        self._has_room = asyncio.Event()
        reader.takes_unlogged = self._take_unlogged

    async def run(self, on_read: Callable[[], None]) -> None:
        """Read ahead until cancelled, and call back after each time."""
        self.reader.takes_logged = self._take_logged
        while True:
            while self._is_full():
                self._has_room.clear()
                await self._has_room.wait()
            if self._gaps and (fetch := self._gaps.next_before(self._read_to)):
                self._add(await self._gaps.read(fetch), fetch)
            elif self._read_to < self.reader.end:
                await self._read_log()
            else:
                await self.reader.wait(self._read_to)
                continue
            on_read()
            await asyncio.sleep(0)

    async def _read_log(self) -> None:
        """Read the next entries, but none behind a gap."""
        entries, end = await self.reader.read(self._read_to, READ_MESSAGES, READ_BYTES)
        if self._gaps and (fetch := self._gaps.next_before(end)):
            end = max(self._read_to, fetch.missed.position)
            entries = [entry for entry in entries if entry.position < end]
        self._read_to = end
        self._add(entries)

    @property
    def waiting(self) -> int:
        """How many messages wait; a gap counts as one."""
        return self.reader.waiting + (len(self._gaps.all) if self._gaps else 0)

    def behind_ms(self) -> int:
        """Return how long its oldest message has waited."""
        now_ms = self._log.entries.clock.now_ms()
        logged_ms = now_ms - self.reader.since_ms if self.reader.waiting else 0
        return max(logged_ms, self._gaps.behind_ms() if self._gaps else 0)

    def has_before(self, position: int) -> bool:
        """Return whether a message that was logged before a position may not be taken yet."""
        taken_to = self._taken_to
        return taken_to < position and taken_to < self.reader.end

    def peek(self) -> list[Ticket]:
        """Return some of the next messages that nobody has sent; none if there is none now."""
        head = self.head
        while head and (room := TAKEN_MAX - len(self.taken)) > 0:
            position = head[0].entry.position
            if 0 < position < self.reader.position:
                count = 1  # it is lost
            elif position >= max(1, self._progress.reported_to):
                # Only up to one without a position, which another gateway may have sent.
                return list(takewhile(_POSITION, islice(head, min(room, IN_FLIGHT_MAX))))
            else:
                entries = map(_ENTRY, islice(head, room))
                count = self._progress.leave_to_another(entries, is_kept=self.is_kept)
            if not count:
                return [head[0]]
            for ticket in islice(head, count):
                ticket.is_done = True
            self.take(count)
        return []

    def take(self, count: int) -> None:
        """Take so many of the messages that `peek` has returned. Their tickets must get done, or be put back."""
        head, taken, size_bytes = self.head, self.taken, 0
        for _ in range(count):
            taken.append(ticket := head.popleft())
            size_bytes += len(ticket.entry.payload)
        self._head_bytes -= size_bytes
        if not self._has_room.is_set() and not self._is_full():
            self._has_room.set()

    def note_if_too_old(self, ticket: Ticket, keep_s: float) -> bool:
        """Return whether a message has waited longer than this, and name its loss then."""
        age_ms = time.monotonic_ns() // MS - ticket.logged_ms
        if not 0 < keep_s * 1000 < age_ms or self._log.entries.clock.is_doubted:
            return False
        at_ms = self._log.entries.clock.now_ms() - age_ms
        self._log.lose(self.reader.kind, self.reader.name, 1, (at_ms, at_ms), Cause.TOO_OLD)
        return True

    def put_back(self) -> None:
        """Let the messages be taken again, from the oldest one that is not done."""
        self.settle()
        while self.taken:
            ticket = self.taken.pop()
            self.head.appendleft(
                Ticket(ticket.entry, ticket.logged_ms, ticket.read_ms, ticket.fetch)
            )
            self._head_bytes += len(ticket.entry.payload)

    def settle(self) -> None:
        """Move the position past the messages that are done."""
        reader, taken = self.reader, self.taken
        done: list[Ticket] = []
        while taken and taken[0].is_done:
            done.append(taken.popleft())
        if done:
            self._move_past(done)
        if reader.waiting and not self.head and not self.taken and self._read_to >= reader.end:
            reader.lose_rest(self._read_to)

    def _move_past(self, done: list[Ticket]) -> None:
        reader, before_bytes = self.reader, self.reader.waiting_bytes
        reader.advance([ticket.entry for ticket in done if ticket.entry.position])
        if self._gaps:
            for ticket in done:
                if ticket.fetch and not ticket.entry.position:
                    self._gaps.on_done(ticket.fetch, ticket.entry)
        if sent := [ticket.entry for ticket in done if ticket.is_sent]:
            self._progress.on_sent(sent, is_kept=self.is_kept)
            # Only then does the reader count as reading: messages are also dropped while the broker is away.
            self._log.pace.on_read(reader, before_bytes - reader.waiting_bytes)

    def hold_retained(self, topic: str) -> None:
        """Let the retained value of a topic follow all messages that wait now."""
        self.retained.pop(topic, None)
        self.retained[topic] = self.reader.end

    def due_retained(self) -> list[str]:
        """Remove and return the topics whose retained values need not wait any longer."""
        taken_to = self._taken_to
        due: list[str] = []
        for topic, position in self.retained.items():
            if position > taken_to:
                break
            due.append(topic)
        for topic in due:
            del self.retained[topic]
        return due

    @property
    def _taken_to(self) -> int:
        """The position before which all messages are taken."""
        return self.head[0].entry.position if self.head else self._read_to

    def _add(self, entries: list[Entry], fetch: Fetch | None = None) -> None:
        now_ms, wall_ms = time.monotonic_ns() // MS, self._log.entries.clock.now_ms()
        for entry in entries:
            # One from before a reboot may seem to be from the future.
            self.head.append(Ticket(entry, now_ms - max(0, wall_ms - entry.at_ms), now_ms, fetch))
            self._head_bytes += len(entry.payload)

    def _take_logged(self, entries: list[Entry]) -> bool:
        """Take new entries, unless others come first. A retained one is read later, when its value is held."""
        is_full = len(self.head) >= TAKEN_MAX or self._head_bytes >= READ_BYTES
        if is_full or self._read_to < self.reader.end or any(map(_IS_RETAINED, entries)):
            return False
        if self._gaps and self._gaps.next_before(entries[-1].position):
            return False
        now_ms = time.monotonic_ns() // MS
        for entry in entries:
            self.head.append(Ticket(entry, now_ms, now_ms))
            self._head_bytes += len(entry.payload)
        self._read_to = entries[-1].position + 1
        self.on_new()
        return True

    def _take_unlogged(self, entry: Entry) -> bool:
        """Let a message wait that has no position, unless it would overtake others, or too many wait."""
        is_full = len(self.head) >= UNLOGGED_MAX or self._head_bytes >= UNLOGGED_BYTES_MAX
        if is_full or self._read_to < self.reader.end:
            return False
        self._add([entry])
        return True

    def _is_full(self) -> bool:
        return len(self.head) * 2 >= READ_MESSAGES or self._head_bytes * 2 >= READ_BYTES
