"""The copy of a neighbour's session: its filters, and the messages that its client may not have yet.

The copy collects messages from the mesh itself, and drops those that the holder reports as done. While the client keeps
up they stay in memory, so they cost the disk nothing. Otherwise they wait in the delivery log.

On failure: a copy knows when it may lack messages, as after a kill. It is then fetched again, or names the loss.
"""

from __future__ import annotations

import math
import time
from collections import deque
from typing import TYPE_CHECKING

from msgspec import Struct

from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.server.migration.checkpoints import Mark, Marks
from flockmq_broker.server.migration.limits import (
    COMPARED_MAX,
    RECENT_BYTES_MAX,
    RECENT_MESSAGES_MAX,
    RECENT_S,
)
from flockmq_broker.server.migration.tap import Listening, version_of
from flockmq_broker.server.migration.wire import Filters, Has, Number, Row, State
from flockmq_broker.storage.delivery_log.losses import Kind

if TYPE_CHECKING:
    from flockmq_broker.server.migration.checkpoints import Vector
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["Copy", "Record"]


class Record(Struct, array_like=True):
    """What is stored of a copy beside its filters and messages."""

    name: str
    holder: str
    key: Number
    line: Number
    state: State
    is_logged: bool = True
    """Whether none of its messages is only in memory."""

    @property
    def title(self) -> str:
        """The name of its reader and of its stored values. People see it after the word "copy"."""
        return f"of {self.name} at {self.holder}"


class Copy:
    """One copy. Its messages so far wait for the reader with its title."""

    def __init__(self, host: Host, record: Record, filters: Filters) -> None:
        self.record, self.state = record, record.state
        self.filters, self.version = filters, version_of(filters)
        self.reader = host.log.open(Kind.COPY, record.title)
        self.done: Vector = {}
        """Up to where its client has acknowledged everything."""
        self.ends_s: float | None = None
        """Monotonic time at which it expires; None while its client is connected."""
        self.loans = 0
        """How many devices read it now. It drops no message meanwhile."""
        self.is_closed = False
        self._host = host
        self._recent: deque[Entry] = deque()
        """Behind those in the log."""
        self._recent_bytes = 0
        self._count = self.reader.waiting
        """The number of its last message."""
        self._marked = 0
        self._is_stored = True
        self._marks = Marks()
        self._listening = Listening(host.router, filters, self._take)
        self.state.is_whole &= record.is_logged
        record.is_logged = True

    @property
    def row(self) -> Row:
        """Its row in the directory."""
        record = self.record
        return Row(record.key, record.line, self.state.epoch, Has.COPY, record.holder)

    @property
    def waiting(self) -> int:
        """How many messages it has."""
        return self.reader.waiting + len(self._recent)

    @property
    def needs_mark(self) -> bool:
        """Whether messages have come since the last mark."""
        return self._count > self._marked

    def count_down(self, *, is_away: bool = False) -> None:
        """Begin to count the time until it expires, unless its client is connected to a holder that is not away."""
        standing = self.state.standing
        if standing.left_s is None and not is_away:
            self.ends_s = None
        elif standing.expiry_s == NEVER_S:
            self.ends_s = math.inf
        else:
            left_s = standing.expiry_s if standing.left_s is None else standing.left_s
            self.ends_s = time.monotonic() + left_s

    def store(self) -> None:
        """Store its record."""
        if self.reader.lost:
            self._note_loss()
        self._is_stored = True
        self._host.store("copy", self.record.title, self.record)

    def follow(self, filters: Filters) -> None:
        """Take other filters. It lacks the messages that they have brought so far."""
        self._listening.close()
        self._listening = Listening(self._host.router, filters, self._take)
        self.filters, self.version, self.state.is_whole = filters, version_of(filters), False
        self._host.store("filters", self.record.title, filters)
        self.store()

    def mark(self, vector: Vector) -> None:
        """Note that its messages so far are those up to a vector."""
        self._marked = self._count
        self._marks.add(Mark(self._count, vector, time.monotonic()))

    async def drop_done(self) -> None:
        """Drop the messages that its client has acknowledged."""
        mark = None if self.loans else self._marks.take_covered(self.done)
        while mark is not None and (count := mark.number - (self._count - self.waiting)) > 0:
            if not self.reader.waiting:
                for _ in range(count):
                    self._recent_bytes -= self._recent.popleft().size_bytes
                return
            found = await self.reader.read(self.reader.position, count)
            if self.is_closed or self.loans:
                return
            self.reader.advance(found.entries)
            self._host.router.ingress.request_flush()

    def choose_place(self) -> None:
        """Let new messages wait in memory if they will soon be done, and otherwise in the log."""
        marks = self._marks.all
        is_behind = bool(marks) and time.monotonic() - marks[0].at_s > RECENT_S
        if is_behind or self.ends_s is not None or self.loans:
            self.use_log()
        elif self.record.is_logged:
            self.record.is_logged = False
            self.store()
        if self.reader.lost or not self._is_stored:
            self.store()

    def use_log(self) -> None:
        """Move its messages from memory to the log, and log those that follow."""
        if not self.record.is_logged:
            while self._recent:
                self._host.log.append([self.reader], self._recent.popleft())
            self._recent_bytes, self.record.is_logged = 0, True
            self.store()

    def close(self) -> None:
        """Collect nothing more, and delete what is stored. The caller closes the reader, or passes it on."""
        self.is_closed = True
        self._listening.close()
        self._host.store("copy", self.record.title, None)
        self._host.store("filters", self.record.title, None)

    def _note_loss(self) -> None:
        state, title = self.state, self.record.title
        state.lost, self.reader.lost = state.lost + self.reader.lost, 0
        if named := [each for each in self._host.log.losses if each.name == title]:
            state.lost_ms = state.lost_ms[0] or named[-1].from_ms, named[-1].to_ms

    def _take(self, entry: Entry) -> Reader | None:
        unsure = self.state.unsure
        if self._host.compared.has(entry):  # no report says whether the client has it
            if entry.topic in unsure or len(unsure) < COMPARED_MAX:
                unsure[entry.topic], self._is_stored = (entry.clock, bool(entry.payload)), False
                return None
            self.state.is_whole = self._is_stored = False
        self._count += 1
        if len(self._recent) >= RECENT_MESSAGES_MAX or self._recent_bytes >= RECENT_BYTES_MAX:
            self.use_log()
        if self.record.is_logged:
            return self.reader
        self._recent.append(entry)
        self._recent_bytes += entry.size_bytes
        return None
