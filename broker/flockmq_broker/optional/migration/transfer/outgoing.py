"""Source side of one session transfer: sends a session or its replica to another device.

The source keeps the session. From its start, a transfer records which messages the session receives, so that the
destination can remove these from the messages that it stages itself. At the cut, the transfer takes a snapshot of the
backlog, which the destination then reads page by page.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.optional.migration.backlog_head import HeadMessage, backlog_head
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.limits import CATCH_UP_S, PAGE_BYTES, PAGE_MESSAGES, SEEN_MAX
from flockmq_broker.optional.migration.merging.history import is_in_gaps
from flockmq_broker.optional.migration.owned_session import OwnedSession, new_random_id
from flockmq_broker.optional.migration.replication.replica import SessionReplica
from flockmq_broker.optional.migration.tap import FilterTap, message_hash
from flockmq_broker.optional.migration.wire import (
    BacklogPage,
    CutResponse,
    OpenResponse,
    SessionState,
)
from flockmq_broker.server.clients.queues.queued_message import has_expired
from flockmq_broker.server.clients.sessions.migration_interface import is_transferable

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.wire import CutRequest, OpenRequest
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry


class SessionTransfer:
    """Source side of one session transfer. Create it only while the device is settled (no pending deliveries).

    Args:
        host: The device's services.
        source: The session or its replica.
        destination: The device that fetches it.
        request: What it fetches. The transfer for a migrating client fails if the client reconnects here.
    """

    def __init__(
        self,
        host: MigrationHost,
        source: OwnedSession | SessionReplica,
        destination: str,
        request: OpenRequest,
    ) -> None:
        filters = (
            source.filters if isinstance(source, SessionReplica) else source.session.subscriptions
        )
        self.opened = OpenResponse(new_random_id(), dict(filters), host.vector())
        self.used_s = time.monotonic()
        self.is_closed = False
        self._host, self._source = host, source
        self._destination, self._request = destination, request
        is_migration = request.address is not None
        self._version, self._merges = source.version, _merges(source)
        self._revision = 0
        self._visit = (
            None if isinstance(source, SessionReplica) or not is_migration else source.connection_id
        )
        self._gaps = host.gaps()
        self._seen = bytearray()
        self._values: dict[str, tuple[int, str]] = {}
        self._tap = FilterTap(host.router, filters, self._record_seen)
        self._is_cut = False
        self._head: deque[HeadMessage] = deque()
        self._cursor: LogCursor | None = None
        self._position = self._end = self._unread = 0

    async def cut(self, request: CutRequest) -> CutResponse:
        """Take a snapshot of the backlog, once the session has all messages up to the destination's vector."""
        has_all = await self._host.catch_up_to(request.vector, CATCH_UP_S)
        self._check(is_cut=False)
        if isinstance(self._source, OwnedSession):
            self._check_replica_is_spare(self._source, has_all=has_all)
        self._tap.close()
        self._is_cut, source = True, self._source
        if isinstance(source, SessionReplica):
            source.transfers += 1
            source.use_log()
            source.store()
            state, self._cursor = source.snapshot(), source.cursor
        else:
            state, self._cursor = self._cut_session(source), source.session.cursor
        if self._cursor is not None:
            self._position, self._unread = self._cursor.position, self._cursor.waiting
            self._end = self._cursor.end
        state.is_whole &= has_all and self._host.gaps() == self._gaps
        if (history := state.history) is not None:
            state.holes = [hole for hole in self._host.holes() if history.lacks(hole)]
        state.unsure = state.unsure | self._host.reconciled.lacking(request.compared)
        response = CutResponse(state, self._host.vector(), bytes(self._seen), self._values)
        if state.incoming and isinstance(source, OwnedSession):
            await self._store_incoming(state)
        return response

    async def _store_incoming(self, state: SessionState) -> None:
        """Store the QoS 2 messages that the client has not released, or else leave their packet ids out of the state.

        The destination acknowledges a resent message with such an id, and does not publish it again.
        """
        try:
            await self._host.saved()
        except StoreFailed:
            state.incoming = []
        self._check(is_cut=True)

    async def read(self) -> BacklogPage:
        """Return the next page of the backlog."""
        self._check(is_cut=True)
        if self._head:
            entries = self._read_head()
        elif self._cursor is not None and self._position < self._end:
            batch = await self._cursor.read(self._position, PAGE_MESSAGES, PAGE_BYTES)
            self._check(is_cut=True)
            self._position = batch.position
            entries = [entry for entry in batch.entries if entry.position < self._end]
            self._unread -= len(entries)
            for entry in () if isinstance(self._source, SessionReplica) else entries:
                entry.clock *= bool(entry.origin)  # clear the packet id of an earlier migration
                if entry.has_expired and self._visit is not None:  # the destination drops it
                    cursor = self._cursor
                    self._host.log.early_expiry.on_entry_dropped(cursor.kind, cursor.name, entry)
        else:
            entries = []
        is_last = not self._head and (self._position >= self._end or self._unread <= 0)
        if is_last and self._visit is not None and isinstance(self._source, OwnedSession):
            self._source.migrated_as = self._destination, self._revision, time.monotonic()
        if (terms := self._request.merge) is not None and terms.gaps:
            entries = [
                entry
                for entry in entries
                if entry.global_id and is_in_gaps(entry.global_id, terms.gaps)
            ]
        transferable = [  # messages between amqtt's clients may be too large for the mesh
            entry
            for entry in entries
            if is_transferable(entry.topic) and len(entry.payload) <= MESSAGE_BYTES_MAX
        ]
        return BacklogPage(
            transferable, is_last, max(0, self._unread) * is_last, len(entries) - len(transferable)
        )

    def close(self) -> None:
        """End the transfer, and let the session resume delivery. Idempotent."""
        self._tap.close()
        if self._is_cut and not self.is_closed:
            if isinstance(self._source, SessionReplica):
                self._source.transfers -= 1
            else:
                self._host.router.resume(self._source.session)
        self.is_closed = True

    def _check(self, *, is_cut: bool) -> None:
        source, self.used_s = self._source, time.monotonic()
        if isinstance(source, SessionReplica):
            is_stale = source.is_closed
        else:
            is_stale = source.session.is_removed or self._visit not in {None, source.connection_id}
        is_changed = (source.version, _merges(source)) != (self._version, self._merges)
        if is_stale or is_changed or self.is_closed or self._is_cut != is_cut:
            raise MigrationError("the session changed during the transfer")

    def _check_replica_is_spare(self, owned: OwnedSession, *, has_all: bool) -> None:
        """Refuse a transfer that would replace a replica which may have messages that the session lacks."""
        is_for_replica = self._request.address is None and self._request.merge is None
        if (is_for_replica and not has_all) or (
            owned.tracker.history.unrepaired and (is_for_replica or self._host.linked)
        ):
            raise MigrationError("the session is being repaired from its replica")

    def _record_seen(self, entry: LogEntry) -> None:
        if len(self._seen) < 8 * SEEN_MAX:
            self._seen += message_hash(entry)
            if entry.retained:
                self._values[entry.topic] = entry.clock, entry.origin

    def _cut_session(self, owned: OwnedSession) -> SessionState:
        session, tracker, name = owned.session, owned.tracker, owned.name
        self._host.router.pause(session)
        self._revision = owned.revision
        if self._visit is not None:
            session.queue.drop_expired()  # here they are counted, in case the clock is ahead
        tracker.note_filled()
        self._head.extend(backlog_head(owned))
        released = [packet_id for packet_id, frame in session.window.unfinished() if frame is None]
        is_exact = (session.output is None or self._visit is not None) and not owned.doubtful_ids
        standing = owned.standing
        if owned.doubtful_ids:  # the client has not connected here yet
            standing.packet_id = owned.doubtful_ids[0]
        return SessionState(
            name.epoch,
            standing,
            is_exact,
            released,
            list(session.replies.incoming),
            ahead_ms=0 if self._visit is None else name.ahead_ms,
            history=msgspec.structs.replace(tracker.history),
            is_duplicate=name.is_duplicate,
            revision=self._revision,
        )

    def _read_head(self) -> list[LogEntry]:
        entries: list[LogEntry] = []
        size_bytes = 0
        while self._head and len(entries) < PAGE_MESSAGES and size_bytes < PAGE_BYTES:
            first = self._head.popleft()
            if not has_expired(first.message[0]):
                entries.append(first.as_entry())
                size_bytes += entries[-1].size_bytes
        return entries


def _merges(source: OwnedSession | SessionReplica) -> int:
    return source.tracker.history.merges if isinstance(source, OwnedSession) else 0
