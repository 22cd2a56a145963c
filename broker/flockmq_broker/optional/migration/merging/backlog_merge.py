"""Merges a fetched session into a local one: its filters, its backlog and its history.

The two backlogs are interleaved by the messages' clocks into a new log cursor, which replaces the session's own in the
commit that also stores the history. So a kill during a merge leaves the backlog as it was.

On failure: `MigrationError`. The session keeps the added filters, and the merge can be repeated.

Filters merge as in an observed-remove set: each SUBSCRIBE has a random tag. If the merge brings an outdated retained
value, the current one follows it.
"""

from __future__ import annotations

from collections import deque
from copy import copy
from typing import TYPE_CHECKING

from flockmq_broker.optional.migration.backlog_head import backlog_head
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.limits import CALL_S, PAGE_BYTES, PAGE_MESSAGES
from flockmq_broker.optional.migration.merging.added_filters import add_filters
from flockmq_broker.optional.migration.merging.selection import MergeSelection
from flockmq_broker.optional.migration.tap import collected_filters
from flockmq_broker.optional.migration.transfer.fetch import check_room
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions.migration_interface import is_transferable
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.merging.history import SessionHistory
    from flockmq_broker.optional.migration.owned_session import OwnedSession
    from flockmq_broker.optional.migration.transfer.fetch import FetchedSession
    from flockmq_broker.optional.migration.wire import OpenRequest
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry


class _Cursor:
    """Reads a backlog page by page, without consuming it."""

    def __init__(self, cursor: LogCursor) -> None:
        self.cursor, self.position = cursor, cursor.position
        self.page: deque[LogEntry] = deque()

    @property
    def has_more(self) -> bool:
        return self.cursor.waiting > 0 and self.position < self.cursor.end

    async def read(self) -> list[LogEntry]:
        batch = await self.cursor.read(self.position, PAGE_MESSAGES, PAGE_BYTES)
        self.position = batch.position
        return [copy(entry) for entry in batch.entries if not entry.has_expired]


class BacklogMerge:
    """Merges one fetched session into a local one.

    Run it right after the fetch, without an `await` in between, or the added filters miss messages. See
    `MergeSelection` for `is_repeated`.
    """

    def __init__(
        self,
        host: MigrationHost,
        owned: OwnedSession,
        fetched: FetchedSession,
        other: SessionHistory,
        request: OpenRequest,
        *,
        is_repeated: bool,
    ) -> None:
        self._host, self._owned, self._fetched = host, owned, fetched
        owned.tracker.note_filled()
        own, gaps = owned.tracker.history, request.merge.gaps if request.merge else ()
        self._is_repair, self._other_history = bool(gaps), other
        ended = frozenset(
            topic_filter
            for topic_filter in fetched.filters
            if own.has_ended(topic_filter, fetched.state.epoch)
        )
        self._filters = collected_filters(owned.session.subscriptions)
        self._selection = MergeSelection(
            own,
            other.within(gaps) if gaps else other,
            fetched.vector,
            self._filters,
            ended,
            is_same_lineage=request.line == owned.name.line,
            is_repeated=is_repeated,
        )
        self._other = _Cursor(fetched.cursor)
        self._outdated: dict[str, None] = {}
        """The topics on which an older message was taken, or whose current value the other session had not sent."""
        self.taken = 0
        """The number of messages that were taken from the other session."""

    async def run(self) -> None:
        """Merge the fetched session, and close its log cursor."""
        host, owned, state = self._host, self._owned, self._fetched.state
        host.router.pause(owned.session)
        try:
            if not self._is_repair:
                self._add_filters()
                self._remove_ended_filters()
            await self._select_page()
            if self._other.page:
                await self._rewrite_backlog()
            elif self._selection.needs_own_backlog:
                await self._protect_own_copies()
            check_room(self._fetched.cursor)
            if self.taken or not self._is_repair:
                self._repeat_current_values()
                history = owned.tracker.history
                self._selection.commit(history, has_lost=state.lost > 0, is_repair=self._is_repair)
                # What the other session awaits in this lineage, this one has or awaits itself.
                awaited = dict(self._other_history.awaited)
                awaited.pop(owned.name.line, None)
                history.awaited = awaited | history.awaited
                owned.on_merged()
        finally:
            host.router.resume(owned.session)
            host.log.close(self._fetched.cursor)

    def _add_filters(self) -> None:
        try:
            add_filters(self._host, self._owned, self._fetched.filters, self._fetched.state.epoch)
        except MigrationError:
            self._host.lose(self._owned.session.client_id, 0, LossCause.SUBSCRIPTIONS_LEFT)

    def _remove_ended_filters(self) -> None:
        """Remove the subscriptions that the client has ended in the other session."""
        session, history = self._owned.session, self._owned.tracker.history
        for topic_filter in list(session.subscriptions):
            if (epoch := history.ended_in(self._other_history, topic_filter)) is not None:
                subscriptions.unsubscribe(self._host.router, session, topic_filter)
                history.on_unsubscribed(topic_filter, epoch)

    async def _select_page(self) -> None:
        """Read the other backlog up to the next messages that are taken."""
        other = self._other
        while not other.page and other.has_more:
            entries = await other.read()
            await self._settle()
            vector = self._host.vector()
            # A session may have queued messages that are older than its history, as from a replica of release 0.4.0.
            queued = set(self._owned.tracker.global_ids.by_serial.values())
            for entry in entries:
                value = self._host.mesh.retained.get(entry.topic)
                is_current = value is not None and value.payload == entry.payload
                is_needed = self._selection.takes(entry, vector, is_current=is_current)
                if is_taken := is_needed and entry.global_id not in queued:
                    other.page.append(entry)
                if value is not None:
                    self._note_value(entry, is_taken=is_taken, is_current=is_current)
            self.taken += len(other.page)

    def _note_value(self, entry: LogEntry, *, is_taken: bool, is_current: bool) -> None:
        """Record whether the client may end up with an outdated value on the topic of a message."""
        # A queued message has lost its RETAIN flag.
        if entry.origin and not entry.retained:
            return
        if is_taken and is_current:
            self._outdated.pop(entry.topic, None)
        elif is_taken or is_current:
            self._outdated[entry.topic] = None

    async def _settle(self) -> None:
        await self._host.catch_up_to({}, CALL_S)
        if not self._owned.is_owned:
            raise MigrationError("the session has ended or moved during the merge")

    async def _rewrite_backlog(self) -> None:
        """Replace the session's log cursor by one that also has the taken messages.

        No `await` may come between the replacement and `on_merged`. A progress report would compare the old checkpoints
        with the new cursor's position, and the replica would drop messages that still wait.
        """
        log, backlogs, session = self._host.log, self._host.router.backlogs, self._owned.session
        merged = log.open(CursorKind.ARRIVING, f"merged {self._fetched.cursor.name}", stored=False)
        try:
            own = _Cursor(backlogs.cursor_of(session))
            await self._interleave(own, merged)
            if self._selection.needs_own_backlog:
                await self._protect_own_copies()
                await self._interleave(own, merged)  # what has come meanwhile
            check_room(merged)
            check_room(self._fetched.cursor)
        except BaseException:
            log.close(merged)
            raise
        backlogs.forget(session)
        log.rename(merged, CursorKind.CLIENT, session.client_id)
        backlogs.cursor_of(session)

    async def _interleave(self, own: _Cursor, merged: LogCursor) -> None:
        """Append both backlogs to `merged`, the older message first. Return once no message is left in either."""
        other, log = self._other, self._host.log
        while other.page or other.has_more or own.page or own.has_more:
            if not own.page and own.has_more:
                own.page.extend(await own.read())
                await self._settle()
            elif not other.page and other.has_more:
                await self._select_page()
            else:
                pages = [page for page in (other.page, own.page) if page]
                log.append([merged], min(pages, key=lambda page: _clock(page[0])).popleft())

    async def _protect_own_copies(self) -> None:
        """Show the selection all waiting messages. The head comes last, since messages move there from the log."""
        if (cursor := self._owned.session.cursor) is not None:
            own = _Cursor(cursor)
            while own.has_more:
                for entry in await own.read():
                    self._selection.protect_own_copy(entry)
                await self._settle()
        for message in backlog_head(self._owned):
            self._selection.protect_own_copy(message.as_entry())

    def _repeat_current_values(self) -> None:
        """Append the retained values and deletions that the client may lack, or may have got an older value after."""
        host, retained = self._host, self._host.mesh.retained
        values = self._fetched.state.unsure | {
            topic: (value.clock, bool(value.payload))
            for topic in self._outdated
            if (value := retained.get(topic)) is not None
        }
        for entry in host.reconciled.entries(values):
            if is_transferable(entry.topic):
                host.log.append([host.router.backlogs.cursor_of(self._owned.session)], entry)


def _clock(entry: LogEntry) -> int:
    """Return the hybrid clock of a message; 0 if it is unknown."""
    return entry.global_id[4] if entry.global_id is not None else entry.clock * bool(entry.origin)
