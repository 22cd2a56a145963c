"""A bridge's outbound backlog: the messages in the delivery log, with a small read-ahead buffer in memory.

Every gateway of a bridge logs these messages, whether active or on standby. A message is done once the foreign broker
has answered it, or another gateway has reported it as sent (`progress.py`). The log position advances past done
messages, so only the last few are repeated after a kill. A backlog that keeps up receives new messages as they are
logged, without reading the log. Readings that this gateway has missed are fetched from their sources (`gaps.py`).

A retained value that could not be sent with its message must follow all older messages on its topic. Its topic is
therefore held until the backlog reaches the position at which the log ended at that time.

All calls must come from one event loop. The log reports its own losses. While the log accepts nothing, as on a full
disk, new messages are buffered here, so a connected broker still gets them.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from itertools import islice, takewhile
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.optional.bridge.outbound.evidence import WITNESSES_MAX
from flockmq_broker.optional.bridge.outbound.messages import SendTicket
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.optional.bridge.outbound.gaps import GapFetch, GapFiller
    from flockmq_broker.optional.bridge.outbound.progress import GatewayProgress
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.log import DeliveryLog

READ_MESSAGES: Final = 500
READ_BYTES: Final = 512 * 1024
"""Size of one read: a millisecond of work, and 25 round trips to the broker. The next read starts when less than half
of it is left."""
HEAD_MAX: Final = 1_000
"""New messages that may be buffered, so that a burst need not be read back from the log: two reads."""
TAKEN_MAX: Final = 10_000
TAKEN_BYTES_MAX: Final = 32 * 1024 * 1024
"""What may stay in memory behind a refused message. At 16 messages a second, that lasts for the ten minutes in which
the refusal may turn out to be temporary (`evidence.py`). A restart or a takeover repeats these messages."""
SEARCH_TAKEN_MAX: Final = TAKEN_MAX + 3 * WITNESSES_MAX
"""The limit that replaces TAKEN_MAX while a refused message needs witnesses (`evidence.py`): room for those that rule
out a byte quota, for the deferred messages, and for the witnesses of the rounds."""
UNLOGGED_MAX: Final = 10_000
UNLOGGED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Limits of the buffer while the log accepts nothing: the bursts of a few seconds. Both are estimates."""
_ENTRY: Final = attrgetter("entry")
_POSITION: Final = attrgetter("entry.position")
_IS_REJECTED: Final = attrgetter("is_rejected")
_IS_RETAINED: Final = attrgetter("retained")


class Backlog:
    """The pending messages of one cursor of the delivery log.

    Args:
        log: The delivery log.
        cursor: Selects the messages, and holds the position.
        progress: Tracks what each gateway has sent.
        gaps: Fetches missed readings for the backlog of filters with `keep`; None for the other backlog.
    """

    def __init__(
        self,
        log: DeliveryLog,
        cursor: LogCursor,
        progress: GatewayProgress,
        gaps: GapFiller | None = None,
    ) -> None:
        self.cursor = cursor
        self.has_keep = gaps is not None
        self.follows_keep_to = 0
        """Messages before this position in the `keep` backlog may share topics with this backlog, so they go first."""
        self.on_new: Callable[[], None] = lambda: None
        """Called during the turn when new entries have arrived, before they are stored. Must not raise."""
        self._gaps = gaps
        self._rejected = 0
        """How many of the cursor's losses are messages that the broker has rejected."""
        self.retained: dict[str, int] = {}
        """Topics whose retained values must be resent, each with the position to wait for, in position order."""
        self._log = log
        self._progress = progress
        self._read_to = cursor.position
        self.head: deque[SendTicket] = deque()
        """The read-ahead buffer: messages that were read but not taken yet."""
        self._head_bytes = 0
        self.taken: deque[SendTicket] = deque()
        """Messages that were taken, but that the log position has not passed yet."""
        self._taken_bytes = 0
        self._can_read = asyncio.Event()
        cursor.offer_unlogged = self._take_unlogged

    async def run(self, on_read: Callable[[], None]) -> None:
        """Read ahead until cancelled, calling `on_read` after each read."""
        self.cursor.offer_logged = self._take_logged
        while True:
            while self._is_full():
                self._can_read.clear()
                await self._can_read.wait()
            if self._gaps and (fetch := self._gaps.next_before(self._read_to)):
                self._add(await self._gaps.read(fetch), fetch)
            elif self._read_to < self.cursor.end:
                await self._read_log()
            else:
                await self.cursor.wait(self._read_to)
                continue
            on_read()
            await asyncio.sleep(0)

    async def _read_log(self) -> None:
        """Read the next entries, stopping at the first gap."""
        entries, end = await self.cursor.read(self._read_to, READ_MESSAGES, READ_BYTES)
        if self._gaps and (fetch := self._gaps.next_before(end)):
            end = max(self._read_to, fetch.missed.position)
            entries = [entry for entry in entries if entry.position < end]
        self._read_to = end
        self._add(entries)

    @property
    def waiting(self) -> int:
        """The number of pending messages; a gap counts as one."""
        return self.cursor.waiting + (len(self._gaps.all) if self._gaps else 0)

    @property
    def dropped(self) -> int:
        """The number of lost messages, except those that the broker has rejected."""
        return self.cursor.lost - self._rejected

    @property
    def is_blocked(self) -> bool:
        """Whether so many messages have passed an unanswered one that only witnesses may follow."""
        return len(self.taken) >= TAKEN_MAX or self._taken_bytes >= TAKEN_BYTES_MAX

    def behind_ms(self) -> int:
        """Return how long the oldest pending message has waited."""
        now_ms = self._log.entries.clock.now_ms()
        logged_ms = now_ms - self.cursor.since_ms if self.cursor.waiting else 0
        return max(logged_ms, self._gaps.behind_ms() if self._gaps else 0)

    @property
    def stalled_turn(self) -> int:
        """See `DeliveryLog.stalled_turn`."""
        return self._log.stalled_turn

    def has_before(self, position: int) -> bool:
        """Return whether a message logged before `position` may still be waiting to be taken."""
        taken_to = self._taken_to
        return taken_to < position and taken_to < self.cursor.end

    def peek(self, *, needs_witnesses: bool) -> list[SendTicket]:
        """Return some of the next messages that no gateway has sent; empty if none is available now."""
        if self.is_blocked and not needs_witnesses:
            return []
        head, taken_max = self.head, SEARCH_TAKEN_MAX if needs_witnesses else TAKEN_MAX
        while head and (free_slots := taken_max - len(self.taken)) > 0:
            position = head[0].entry.position
            if 0 < position < self.cursor.position:
                count = 1  # the log has already counted it as lost
            elif position >= max(1, self._progress.reported_to):
                # Stop at the first entry without a position, since another gateway may have sent that entry.
                return list(takewhile(_POSITION, islice(head, min(free_slots, IN_FLIGHT_MAX))))
            else:
                entries = map(_ENTRY, islice(head, free_slots))
                count = self._progress.skip_reported(entries, has_keep=self.has_keep)
            if not count:
                return [head[0]]
            for ticket in islice(head, count):
                ticket.is_done = True
            self.take(count)
        return []

    def take(self, count: int) -> None:
        """Take the first `count` messages that `peek` returned. Each ticket must later be finished or put back."""
        head, taken, size_bytes = self.head, self.taken, 0
        for _ in range(count):
            taken.append(ticket := head.popleft())
            size_bytes += len(ticket.entry.payload)
        self._head_bytes -= size_bytes
        self._taken_bytes += size_bytes
        if not self._can_read.is_set() and not self._is_full():
            self._can_read.set()

    def note_if_too_old(self, ticket: SendTicket, keep_s: float) -> bool:
        """Return whether a message has waited longer than `keep_s`. If so, record it as lost."""
        age_ms = time.monotonic_ns() // MS - ticket.logged_ms
        if not 0 < keep_s * 1000 < age_ms or self._log.entries.clock.may_be_wrong:
            return False
        self.note_lost(ticket, LossCause.TOO_OLD)
        return True

    def note_lost(self, ticket: SendTicket, cause: LossCause) -> None:
        """Record the loss of a message, so that `flockmq status` names it."""
        age_ms = time.monotonic_ns() // MS - ticket.logged_ms
        at_ms = self._log.entries.clock.now_ms() - age_ms
        self._log.lose(self.cursor.kind, self.cursor.name, 1, (at_ms, at_ms), cause)

    def note_expired(self, entry: LogEntry) -> None:
        """Count an expired message, which is lost if the clock turns out to be ahead."""
        self._log.early_expiry.on_entry_dropped(self.cursor.kind, self.cursor.name, entry)

    def put_back(self) -> None:
        """Return all taken messages to the buffer, starting with the oldest that is not done."""
        self.settle()
        while self.taken:
            ticket = self.taken.pop()
            self.head.appendleft(
                SendTicket(ticket.entry, ticket.logged_ms, ticket.read_ms, ticket.fetch)
            )
        self._head_bytes += self._taken_bytes
        self._taken_bytes = 0

    def settle(self) -> None:
        """Advance the log position past the messages that are done."""
        cursor, taken = self.cursor, self.taken
        done: list[SendTicket] = []
        while taken and taken[0].is_done:
            done.append(ticket := taken.popleft())
            self._taken_bytes -= len(ticket.entry.payload)
        if done:
            self._move_past(done)
        if cursor.waiting and not self.head and not self.taken and self._read_to >= cursor.end:
            cursor.lose_rest(self._read_to)

    def _move_past(self, done: list[SendTicket]) -> None:
        cursor, before_bytes = self.cursor, self.cursor.waiting_bytes
        cursor.advance([ticket.entry for ticket in done if ticket.entry.position])
        if self._gaps:
            for ticket in done:
                if ticket.fetch and not ticket.entry.position:
                    self._gaps.on_done(ticket.fetch, ticket.entry)
        for ticket in filter(_IS_REJECTED, done):
            self._rejected += 1
            self.note_lost(ticket, LossCause.REFUSED)
        if sent := [ticket.entry for ticket in done if ticket.is_sent]:
            self._progress.on_sent(sent, has_keep=self.has_keep)
            # Only sent messages count as progress, since messages are also dropped while the broker is down.
            self._log.throttle.on_read(cursor, before_bytes - cursor.waiting_bytes)

    def hold_retained(self, topic: str) -> None:
        """Hold a topic's retained value back until all currently pending messages are taken."""
        self.retained.pop(topic, None)
        self.retained[topic] = self.cursor.end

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

    def _add(self, entries: list[LogEntry], fetch: GapFetch | None = None) -> None:
        now_ms, wall_ms = time.monotonic_ns() // MS, self._log.entries.clock.now_ms()
        for entry in entries:
            # An entry from before a reboot may seem to be from the future.
            self.head.append(
                SendTicket(entry, now_ms - max(0, wall_ms - entry.at_ms), now_ms, fetch)
            )
            self._head_bytes += len(entry.payload)

    def _take_logged(self, entries: list[LogEntry]) -> bool:
        """Buffer newly logged entries directly, unless older entries must come first.

        Retained entries are read from the log later instead, once their value is on hold.
        """
        is_full = len(self.head) >= HEAD_MAX or self._head_bytes >= READ_BYTES
        if is_full or self._read_to < self.cursor.end or any(map(_IS_RETAINED, entries)):
            return False
        if self._gaps and self._gaps.next_before(entries[-1].position):
            return False
        now_ms = time.monotonic_ns() // MS
        for entry in entries:
            self.head.append(SendTicket(entry, now_ms, now_ms))
            self._head_bytes += len(entry.payload)
        self._read_to = entries[-1].position + 1
        self.on_new()
        return True

    def _take_unlogged(self, entry: LogEntry) -> bool:
        """Buffer a message that the log could not store, unless it would overtake others or the buffer is full."""
        is_full = len(self.head) >= UNLOGGED_MAX or self._head_bytes >= UNLOGGED_BYTES_MAX
        if is_full or self._read_to < self.cursor.end:
            return False
        self._add([entry])
        return True

    def _is_full(self) -> bool:
        return len(self.head) * 2 >= READ_MESSAGES or self._head_bytes * 2 >= READ_BYTES
