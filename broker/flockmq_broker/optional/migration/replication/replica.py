"""The replica of a neighbour's session: its filters, and the messages that its client may not have yet.

A replica collects messages directly from the mesh, and drops those that the owner reports as acknowledged. While the
client keeps up, the messages stay in memory and cause no disk writes. Otherwise they wait in the delivery log.

On failure: a replica knows when it may be incomplete, for example after its device was killed. It is then fetched
again, or the loss is recorded when the session migrates.

For a shared subscription, the replica joins as an absent member. A replica is exact if it was fetched while the
client was away; it then has the packet ids, too. An owner that was off for longer than the mesh can repair takes the
messages of the gap from its replica.
"""

from __future__ import annotations

import math
import time
from collections import deque
from copy import copy
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from flockmq_broker.mesh.wire.bundle import START
from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.optional.migration.checkpoints import Checkpoint, Checkpoints
from flockmq_broker.optional.migration.limits import (
    PAGE_MESSAGES,
    RECENT_BYTES_MAX,
    RECENT_MESSAGES_MAX,
    RECENT_S,
    RECONCILED_MAX,
    SCANNED_MAX,
)
from flockmq_broker.optional.migration.tap import FilterTap, collected_filters, filters_hash
from flockmq_broker.optional.migration.wire import (
    DirectoryRow,
    Filters,
    Number,
    RowKind,
    SessionState,
)
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.shared_subscriptions.filters import PREFIX
from flockmq_broker.storage.delivery_log.losses import CursorKind

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.merging.history import StreamGap
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import GlobalId, LogEntry


class ReplicaRecord(Struct, array_like=True):
    """The stored metadata of a replica. Its filters and messages are stored separately."""

    name: str
    holder: str
    key: Number
    line: Number
    state: SessionState
    is_logged: bool = True
    """Whether all of the replica's messages are in the delivery log, and none only in memory."""
    ordered_end: Number = 0
    """The log position before which the messages were fetched, and so are in the same order as on the owner."""

    @property
    def title(self) -> str:
        """The name of the replica's log cursor and stored values. Users see it after the word "copy"."""
        return f"of {self.name} at {self.holder}"


class SessionReplica:
    """The replica of one session, which collects that session's messages from the mesh.

    Its initial backlog must be in the log already, for the cursor named `record.title`.
    """

    def __init__(self, host: MigrationHost, record: ReplicaRecord, filters: Filters) -> None:
        self.record, self.state = record, record.state
        self.filters, self.version = filters, filters_hash(filters)
        self.cursor = host.log.open(CursorKind.COPY, record.title)
        self.done: VersionVector = {}
        """The version vector up to which the client has acknowledged everything."""
        self.last_done: GlobalId | None = None
        """A message that the client has acknowledged together with all before it, until it is searched for."""
        self.ends_s: float | None = None
        """Monotonic time at which the session expires; None while its client is connected."""
        self.transfers = 0
        """The number of transfers that are reading this replica. No message is dropped during a transfer."""
        self.is_closed = False
        self._host = host
        self._recent: deque[LogEntry] = deque()
        """Messages that are only in memory. They are newer than the messages in the log."""
        self._recent_bytes = 0
        self._count = self.cursor.waiting
        """The local sequence number of the newest message."""
        self._checkpointed = 0
        self._is_stored = True
        self._checkpoints = Checkpoints()
        self._tap = FilterTap(host.router, filters, self._collect)
        self._member = Session(
            record.name, host.router.limits, host.router.counters, host.router.journal
        )
        """Stands in for the session as an absent member of its shared subscriptions, so that these keep their jobs."""
        self._join_shared_subscriptions(filters)
        if not record.is_logged:  # the device was killed with messages in memory
            self.state.is_whole, record.is_logged = False, True
            for stream, position in host.vector().items():
                self.miss((stream, START, position))

    @property
    def row(self) -> DirectoryRow:
        """The replica's row in the directory."""
        record = self.record
        return DirectoryRow(
            record.key,
            record.line,
            self.state.epoch,
            RowKind.COPY,
            record.holder,
            self.state.is_duplicate,
        )

    @property
    def waiting(self) -> int:
        """The number of messages in the replica."""
        return self.cursor.waiting + len(self._recent)

    @property
    def needs_checkpoint(self) -> bool:
        """Whether messages have arrived since the last checkpoint."""
        return self._count > self._checkpointed

    def snapshot(self) -> SessionState:
        """Return the session's state, with a history that includes the owner's last report."""
        state = replace(self.state, lost=self.state.lost + self.cursor.lost)
        if state.history is not None:
            state.history = replace(state.history)
            state.history.add_acknowledged(state.history.up_to(dict(self.done)))
        return state

    def miss(self, gap: StreamGap) -> None:
        """Record that this device has skipped some messages."""
        self._is_stored = False
        if self.state.history is not None:
            self.state.history.miss(gap)

    def start_expiry(self, *, is_away: bool = False) -> None:
        """Start the session's expiry countdown, or cancel it if the client is connected.

        With `is_away` the owner is unreachable, so its client is treated as disconnected.
        """
        standing = self.state.standing
        if standing.left_s is None and not is_away:
            self.ends_s = None
        elif standing.expiry_s == NEVER_S:
            self.ends_s = math.inf
        else:
            left_s = standing.expiry_s if standing.left_s is None else standing.left_s
            self.ends_s = time.monotonic() + left_s

    def store(self) -> None:
        """Store the replica's record."""
        if self.cursor.lost:
            self._note_loss()
        self._is_stored = True
        self._host.store("copy", self.record.title, self.record)

    def replace_filters(self, filters: Filters) -> None:
        """Replace the filters, and mark the replica as incomplete: it lacks their earlier messages."""
        self._tap.close()
        self._tap = FilterTap(self._host.router, filters, self._collect)
        self.filters, self.version, self.state.is_whole = filters, filters_hash(filters), False
        self._join_shared_subscriptions(filters)
        if self.state.history is not None:
            self.state.history.follow(
                collected_filters(filters), self._host.vector(), extends=False
            )
        self._host.store("filters", self.record.title, filters)
        self.store()

    def checkpoint(self, vector: VersionVector) -> None:
        """Add a checkpoint: the messages collected so far are those up to this version vector."""
        self._checkpointed = self._count
        self._checkpoints.add(Checkpoint(self._count, vector, time.monotonic()))

    async def drop_done(self) -> None:
        """Drop the messages that the client has acknowledged."""
        await self._drop_up_to_last_done()
        is_done = partial(self._host.reaches, self.done)
        checkpoint = None if self.transfers else self._checkpoints.take_covered(is_done)
        while (
            checkpoint is not None
            and (count := checkpoint.number - (self._count - self.waiting)) > 0
        ):
            if not self.cursor.waiting:
                for _ in range(count):
                    self._recent_bytes -= self._recent.popleft().size_bytes
                return
            batch = await self.cursor.read(self.cursor.position, count)
            if self.is_closed or self.transfers:
                return
            self.cursor.advance(batch.entries)
            self._host.router.ingress.request_flush()

    async def _drop_up_to_last_done(self) -> None:
        """Follow the client through the fetched backlog, which has no checkpoints."""
        global_id, self.last_done = self.last_done, None
        position, end = self.cursor.position, self.record.ordered_end
        scanned: list[LogEntry] = []
        while global_id is not None and position < end and len(scanned) < SCANNED_MAX:
            batch = await self.cursor.read(position, PAGE_MESSAGES)
            if self.is_closed or self.transfers or not batch.entries:
                return
            position = batch.position
            for entry in takewhile(lambda entry: entry.position < end, batch.entries):
                scanned.append(entry)
                if entry.global_id == global_id:
                    self.cursor.advance(scanned)
                    self._host.router.ingress.request_flush()
                    return

    def choose_storage(self) -> None:
        """Buffer new messages in memory if they will soon be acknowledged, and otherwise in the log."""
        checkpoints = self._checkpoints.all
        is_behind = bool(checkpoints) and time.monotonic() - checkpoints[0].at_s > RECENT_S
        if is_behind or self.ends_s is not None or self.transfers:
            self.use_log()
        elif self.record.is_logged:
            self.record.is_logged = False
            self.store()
        if self.cursor.lost or not self._is_stored:
            self.store()

    def use_log(self) -> None:
        """Move the buffered messages from memory to the log, and log all further messages."""
        if not self.record.is_logged:
            while self._recent:
                self._host.log.append([self.cursor], copy(self._recent.popleft()))
            self._recent_bytes, self.record.is_logged = 0, True
            self.store()

    def close(self) -> None:
        """Stop collecting, and delete the stored record and filters. The caller closes or reuses the log cursor."""
        self.is_closed = True
        self._tap.close()
        self._join_shared_subscriptions({})
        self._host.store("copy", self.record.title, None)
        self._host.store("filters", self.record.title, None)

    def _join_shared_subscriptions(self, filters: Filters) -> None:
        """Make the stand-in a member of exactly the shared subscriptions among these filters."""
        member, shared_subscriptions = self._member, self._host.router.shared_subscriptions
        shared = {
            topic_filter: options
            for topic_filter, options in filters.items()
            if topic_filter.startswith(PREFIX)
        }
        for name, options in shared.items():
            shared_subscriptions.subscribe(member, name, options)
        for name in sorted(member.subscriptions.keys() - shared.keys()):
            shared_subscriptions.unsubscribe(member, name)
        member.subscriptions = shared

    def _note_loss(self) -> None:
        state, title = self.state, self.record.title
        state.lost, self.cursor.lost = state.lost + self.cursor.lost, 0
        if losses := [loss for loss in self._host.log.losses if loss.name == title]:
            state.lost_ms = state.lost_ms[0] or losses[-1].from_ms, losses[-1].to_ms

    def _collect(self, entry: LogEntry) -> LogCursor | None:
        unsure = self.state.unsure
        if self._host.reconciled.has(entry):  # reports do not cover reconciled values
            if entry.topic in unsure or len(unsure) < RECONCILED_MAX:
                unsure[entry.topic], self._is_stored = (entry.clock, bool(entry.payload)), False
                return None
            self.state.is_whole = self._is_stored = False
        self._count += 1
        if len(self._recent) >= RECENT_MESSAGES_MAX or self._recent_bytes >= RECENT_BYTES_MAX:
            self.use_log()
        if self.record.is_logged:
            return self.cursor
        self._recent.append(entry)
        self._recent_bytes += entry.size_bytes
        return None
