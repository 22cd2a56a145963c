"""Destination side of a session transfer: fetches a session without losing or duplicating messages.

The session is fetched for a migrating client, as a replica, or for a merge.

1. Open: the source starts to record which messages the session receives. This device waits until it has caught up with
   the source's version vector.
2. Cut: this device starts to stage live messages. The source waits until it has caught up with this device's vector,
   and then takes a snapshot of the backlog.
3. Read: the backlog is copied into the delivery log. The staged messages follow, except those that the source has
   recorded.

On failure: `MigrationError`. Nothing is left on this device, and the source still has the whole session.
"""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX, PROPERTIES_BYTES_MAX
from flockmq_broker.optional.migration.checkpoints import covers
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.limits import CALL_S, CATCH_UP_S, REPEATS_S, STAGED_BYTES_MAX
from flockmq_broker.optional.migration.merging.history import overlaps
from flockmq_broker.optional.migration.tap import (
    FilterTap,
    check_filters,
    collected_filters,
    message_hash,
)
from flockmq_broker.optional.migration.wire import (
    BacklogPage,
    CutRequest,
    CutResponse,
    OpenResponse,
    ReadRequest,
)
from flockmq_broker.server.clients.sessions.migration_interface import is_transferable
from flockmq_broker.storage.delivery_log.losses import CursorKind
from flockmq_broker.topics.topic_names import is_publishable

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.optional.migration.channel import MigrationChannel
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.wire import Filters, OpenRequest, SessionState
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry


class FetchedSession(NamedTuple):
    """A fetched session. Subscribe to its filters before the next `await`, or messages are missed."""

    filters: Filters
    state: SessionState
    cursor: LogCursor
    """The log cursor that holds the session's backlog."""
    in_flight: list[LogEntry]
    """The leading messages of the backlog that were in flight, and so have packet ids."""
    withheld: int = 0
    """The number of messages that were not allowed to leave the source."""
    vector: VersionVector = {}  # noqa: RUF012 - never changed
    """The source's version vector at the snapshot of its backlog."""
    ordered_end: int = 0
    """The log position before which the messages came from the source, in its order."""


class SessionFetch:
    """Makes one attempt to fetch a session from a source device."""

    def __init__(
        self,
        host: MigrationHost,
        channel: MigrationChannel,
        source: str,
        request: OpenRequest,
    ) -> None:
        self._host, self._channel, self._source, self._request = host, channel, source, request
        self._staged: list[LogEntry] = []
        self._staged_bytes = 0
        self._in_flight: list[LogEntry] = []

    async def run(
        self, on_opened: Callable[[Filters], None] = lambda _: None
    ) -> FetchedSession | None:
        """Fetch the session. Return None if the source does not have it, or another client is using it."""
        host, request = self._host, self._request
        opened: OpenResponse | None = await self._channel.call(
            self._source, request, OpenResponse | None
        )
        if opened is None:
            return None
        # Replicas leave half of the subscription capacity to this device's own clients.
        is_replica = request.address is None and request.merge is None
        check_filters(host.router, opened.filters, 0.5 if is_replica else 1.0)
        on_opened(opened.filters)
        await host.catch_up_to(opened.vector, REPEATS_S)
        gaps, was_joining = host.gaps(), host.is_joining
        tap = FilterTap(host.router, opened.filters, self._stage)
        title = f"session {request.name} from {self._source} ({opened.loan:x})"
        cursor = host.log.open(CursorKind.ARRIVING, title, stored=False)
        try:
            values = host.reconciled.recent(tap.matches)
            if request.merge is not None:
                values |= host.reconciled.deletions(tap.matches)
            cut = CutRequest(opened.loan, host.vector(), values)
            snapshot: CutResponse = await self._channel.call(
                self._source, cut, CutResponse, CATCH_UP_S + CALL_S
            )
            withheld = await self._read(opened.loan, cursor, snapshot.state)
            ordered_end = host.log.entries.end
            is_caught_up = await host.catch_up_to(snapshot.vector, REPEATS_S)
            for entry in self._new_entries(snapshot):
                if is_replica and host.reconciled.has(entry):
                    snapshot.state.unsure[entry.topic] = entry.clock, bool(entry.payload)
                else:
                    host.log.append([cursor], copy(entry))
            self._check_capacity(cursor)
        except BaseException:
            host.log.close(cursor)
            raise
        finally:
            tap.close()
        state, has_gap = snapshot.state, host.gaps() != gaps
        holes = host.holes()
        # The session gets what its source still misses only if this device misses it, too.
        is_missed_here = all(any(overlaps(hole, own) for own in holes) for hole in state.holes)
        state.is_whole &= not has_gap and (is_missed_here or is_replica)
        is_seamless = (
            is_caught_up and not (has_gap or holes) and covers(snapshot.vector, cut.vector)
        )
        if state.history is not None and not is_seamless and request.merge is None:
            # Closed spans keep the session from getting the source's messages again when they arrive here.
            state.history.collected = state.history.up_to(snapshot.vector)
            staged_after = host.vector() if has_gap or was_joining else cut.vector
            state.history.follow(collected_filters(opened.filters), staged_after, extends=False)
        return FetchedSession(
            opened.filters, state, cursor, self._in_flight, withheld, snapshot.vector, ordered_end
        )

    def _stage(self, entry: LogEntry) -> None:
        self._staged_bytes += 2 * entry.size_bytes  # doubled for Python's object overhead
        if self._staged_bytes <= STAGED_BYTES_MAX:
            self._staged.append(entry)

    def _check_capacity(self, cursor: LogCursor) -> None:
        check_room(cursor)
        if self._staged_bytes > STAGED_BYTES_MAX:
            raise MigrationError(
                "new messages arrive faster than the session's backlog is transferred"
            )

    async def _read(self, loan: int, cursor: LogCursor, state: SessionState) -> int:
        """Copy the source's backlog into the log. Return the number of messages that the source withheld."""
        withheld, in_flight_max = 0, self._host.router.limits.inflight_messages_max
        while True:
            page: BacklogPage = await self._channel.call(
                self._source, ReadRequest(loan), BacklogPage
            )
            for entry in page.entries:
                if not _is_valid(entry):
                    raise MigrationError(f"{self._source} sends an invalid message")
                if is_in_flight(entry) and len(self._in_flight) == cursor.waiting < in_flight_max:
                    self._in_flight.append(entry)
                    entry.has_expired = False
                if not entry.has_expired:
                    self._host.log.append([cursor], entry)
            self._host.router.ingress.request_flush()
            self._check_capacity(cursor)
            withheld, state.lost = withheld + page.withheld, state.lost + page.lost
            if page.is_last:
                return withheld

    def _new_entries(self, snapshot: CutResponse) -> list[LogEntry]:
        """Return the staged messages that the source has not had, and that no value in its backlog supersedes."""
        seen = {snapshot.seen[at : at + 8] for at in range(0, len(snapshot.seen), 8)}
        history = snapshot.state.history
        spans = () if history is None or snapshot.state.lost else history.up_to(snapshot.vector)
        return [
            entry
            for entry in self._staged
            if message_hash(entry) not in seen
            and not (
                entry.global_id and any(span.has(entry.topic, entry.global_id) for span in spans)
            )
            and not self._is_superseded(entry, snapshot)
        ]

    def _is_superseded(self, entry: LogEntry, snapshot: CutResponse) -> bool:
        """Return whether the source skipped a retained message because it had received a newer value first."""
        version = entry.clock, entry.origin
        if not entry.retained or version >= snapshot.values.get(entry.topic, version):
            return False
        value = self._host.mesh.retained.get(entry.topic)
        return value is not None and (value.clock, value.origin) != version


def check_room(cursor: LogCursor) -> None:
    """Raise `MigrationError` if the log has dropped messages of an arriving backlog."""
    if cursor.lost:
        raise MigrationError("the delivery log has no room for the session's messages")


def is_in_flight(entry: LogEntry) -> bool:
    """Return whether a transferred message was in flight, and so carries a packet id in place of its clock."""
    return not entry.origin and entry.clock > 0


def _is_valid(entry: LogEntry) -> bool:
    return (
        is_publishable(entry.topic)
        and is_transferable(entry.topic)
        and entry.qos in {1, 2}
        and len(entry.payload) <= MESSAGE_BYTES_MAX
        and len(entry.properties) <= 2 * PROPERTIES_BYTES_MAX  # includes subscription identifiers
        and 0 <= entry.clock < (1 << 63 if entry.origin else 1 << 16)
    )
