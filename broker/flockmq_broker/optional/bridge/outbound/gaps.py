"""Gap repair for bridges: fetches readings that the mesh no longer has from the logs of their source devices.

When the mesh reports a gap, the gap is stored with its position among the messages of the backlog. Once the backlog
reaches that position, the readings are fetched a few at a time (`services/readings_log.py`) and sent. They thus keep
their order, and are not written to disk again.

If the source does not answer, later messages go first, and the gap is requeued once the source answers again. Readings
that the source no longer has, or does not supply within `keep`, are recorded as a loss. If the source has no `keep`,
the gap that the mesh reported stands. Readings that the mesh delivers late enter the backlog like other messages, and
are left out of the fetch.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.errors import CallFailed, FlockmqError, MalformedPacket
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import DeliveryEvent, Gap
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.tables.log import gaps_between
from flockmq_broker.mesh.wire.bundle import Position, Span, bundles_between
from flockmq_broker.mqtt.properties import parse_message_properties
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.storage.delivery_log.readings_call import (
    LANE,
    ReadingsRequest,
    ReadingsResponse,
)
from flockmq_broker.topics.contract import classify, parse

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.wire.bundle import Header
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.log import DeliveryLog

logger = get_logger(__name__)

CALL_S: Final = 10.0
ATTEMPTS: Final = 3
RETRY_S: Final = 1.0
"""Number of calls that hold up later messages, and the pause after each: long enough for a link to come back. Both are
estimates."""
AWAY_S: Final = 60.0
"""Interval between calls to a source that has not answered. The value is an estimate."""
STORE_READINGS: Final = 50
"""A gap's progress is stored after this many readings. A restart repeats the readings since then."""
GAPS_MAX: Final = 1_000
"""Two gaps for each of 500 devices. Further gaps are recorded as losses."""
FILLED_MAX: Final = 64
"""Ranges of one gap that are remembered as delivered late. They mostly come as one; further ones are sent twice."""
LOST_MAX: Final = 2**32
"""Cap on the readings in one loss: 49 days at 1,000 a second. Without it, sums of bogus numbers could not be stored."""
_AWAY: Final = 0
"""The position that marks a gap whose source does not answer."""


class _StoredGap(msgspec.Struct, array_like=True):
    """The stored form of a gap."""

    origin: str
    after: Position
    """The readings up to this bundle are done."""
    upto: Position
    at_ms: int
    position: int
    """The gap comes before the log entry at this position."""
    filled: list[Span] = []
    """The ranges that the mesh has delivered late."""

    def lacks(self, after: Position, upto: Position) -> list[Span]:
        """Return the parts of a range that the mesh has not delivered late."""
        filled = sorted(span for span in self.filled if span[0] < upto)
        return gaps_between(filled, after, upto)


class GapFetch:
    """The state of a gap that is being filled."""

    def __init__(self, missed: _StoredGap) -> None:
        self.missed = missed
        self.next_request: ReadingsRequest | None = ReadingsRequest(missed.after, missed.upto)
        """The next request; None once all readings are fetched."""
        self.unfinished = 0
        """Number of readings that are fetched but not done."""
        self.since_ms = time.monotonic_ns() // MS
        """When the gap was queued, on the monotonic clock."""


class GapFiller:
    """Fills the gaps of one backlog.

    Args:
        log: The delivery log.
        cursor: The backlog's cursor. The gaps are stored in its notes.
        call: Sends a request to a device's readings service, and returns the answer.
        is_wanted: Returns whether a device's readings may belong in this backlog.
    """

    def __init__(
        self,
        log: DeliveryLog,
        cursor: LogCursor,
        call: Callable[[str, bytes], Awaitable[bytes]],
        is_wanted: Callable[[str], bool],
    ) -> None:
        self._log = log
        self._cursor = cursor
        self._call = call
        self._is_wanted = is_wanted
        self.all = [GapFetch(gap) for gap in cursor.read_notes(list[_StoredGap]) or ()]
        """The open gaps, in position order."""
        for fetch in self.all:  # after a restart, positions without an entry may be reused
            fetch.missed.position = min(fetch.missed.position, cursor.end)

    def on_event(self, event: Event) -> None:
        """Note a gap that the mesh reports, or a bundle that fills one."""
        if isinstance(event, DeliveryEvent):
            if event.fills_gap and event.header is not None and event.header.lane == LANE:
                self._note_filled(event.header)
        elif isinstance(event, Gap) and event.lane == LANE and self._is_wanted(event.origin):
            now_ms = self._log.entries.clock.now_ms()
            missed = _StoredGap(event.origin, event.after, event.upto, now_ms, _AWAY)
            if len(self.all) >= GAPS_MAX:
                self._lose(missed, missed.after, missed.upto, LossCause.SOURCE_AWAY)
            else:
                self._enqueue(GapFetch(missed))

    def _note_filled(self, header: Header) -> None:
        for missed in [fetch.missed for fetch in self.all if fetch.missed.origin == header.origin]:
            if missed.after < header.position <= missed.upto:
                if missed.filled and missed.filled[-1][1] == header.previous:
                    missed.filled[-1] = missed.filled[-1][0], header.position
                elif len(missed.filled) < FILLED_MAX:
                    missed.filled.append((header.previous, header.position))
                self._store()

    def next_before(self, position: int) -> GapFetch | None:
        """Return the first gap that has to be read before the entry at a position."""
        due = (
            fetch
            for fetch in self.all
            if fetch.next_request and 0 < fetch.missed.position <= position
        )
        return next(due, None)

    def behind_ms(self) -> int:
        """Return how long the oldest gap has been queued."""
        now_ms = time.monotonic_ns() // MS
        return max(
            (now_ms - fetch.since_ms for fetch in self.all if fetch.missed.position), default=0
        )

    async def read(self, fetch: GapFetch) -> list[LogEntry]:
        """Return the next readings of a gap, which may be none. Call `on_done` for each."""
        for _ in range(ATTEMPTS):
            assert fetch.next_request is not None, "`next_before` has returned it"
            if (
                response := await self._request(fetch.missed.origin, fetch.next_request)
            ) is not None:
                return self._to_entries(fetch, fetch.next_request, response)
            await asyncio.sleep(RETRY_S)
        logger.warning(
            "%s does not answer requests for missed readings; retrying later", fetch.missed.origin
        )
        for other_fetch in self.all:
            if other_fetch.missed.origin == fetch.missed.origin:
                other_fetch.missed.position = _AWAY
        self._store()
        return []

    def on_done(self, fetch: GapFetch, entry: LogEntry) -> None:
        """Record that the oldest fetched reading of a gap is done. Its bundle may contain more readings."""
        fetch.unfinished -= 1
        fetch.missed.after = entry.incarnation, entry.bundle - 1
        if not fetch.unfinished or not fetch.unfinished % STORE_READINGS:
            self._store()

    async def watch_sources(self) -> None:
        """Requeue gaps when their sources answer again. Runs until cancelled."""
        clock = self._log.entries.clock
        while True:
            await asyncio.sleep(AWAY_S)
            for fetch in [fetch for fetch in self.all if not fetch.missed.position]:
                missed, request = fetch.missed, fetch.next_request
                if request is None:
                    continue
                is_old = clock.now_ms() - missed.at_ms > self._cursor.keep_s * 1000
                if is_old and not clock.may_be_wrong:
                    self._lose(missed, request.after, missed.upto, LossCause.SOURCE_AWAY)
                    fetch.next_request = None
                    self._store()
                elif await self._request(missed.origin, request) is not None:
                    self.all.remove(fetch)
                    self._enqueue(fetch)

    def _enqueue(self, fetch: GapFetch) -> None:
        """Queue a gap behind all pending messages."""
        fetch.missed.position, fetch.since_ms = self._cursor.end, time.monotonic_ns() // MS
        self.all.append(fetch)
        self._store()
        self._cursor.wake()

    async def _request(self, origin: str, request: ReadingsRequest) -> ReadingsResponse | None:
        try:
            answer = await self._call(origin, msgspec.msgpack.encode(request))
            response = msgspec.msgpack.decode(answer, type=ReadingsResponse)
        except (FlockmqError, ValueError, RecursionError) as error:
            if isinstance(error, CallFailed) and error.kind == "no-service":
                return ReadingsResponse([], 0, request.after, 0)
            logger.debug("no readings from %s: %s", origin, error)
            return None
        if any(entry.bundle < 0 for entry in response.entries) or min(response.oldest or (0,)) < 0:
            return None
        has_advanced = response.entries and response.position > request.position
        return response if has_advanced or not response.position else None

    def _to_entries(
        self, fetch: GapFetch, request: ReadingsRequest, response: ReadingsResponse
    ) -> list[LogEntry]:
        """Convert an answer to local log entries, keeping only readings that the source could have published."""
        missed, after = fetch.missed, request.after
        lost_upto = missed.upto
        if response.oldest is not None:
            lost_upto = min(lost_upto, (response.oldest[0], response.oldest[1] - 1))
        if lost_upto > after and lost_upto[1]:
            self._lose(missed, after, lost_upto, LossCause.SOURCE_LACKS)
            after = lost_upto
            missed.after = missed.after if fetch.unfinished else lost_upto
        now_ms = self._log.entries.clock.now_ms()
        entries = [
            entry
            for entry in response.entries
            if self._is_reading(entry, missed.origin)
            and missed.lacks(
                (entry.incarnation, entry.bundle - 1), (entry.incarnation, entry.bundle)
            )
        ]
        for entry in entries:
            entry.at_ms = max(0, now_ms - max(0, response.now_ms - entry.at_ms))
            entry.position, entry.run = 0, -missed.upto[1]
            entry.origin, entry.qos, entry.retained = missed.origin, 1, False
        if response.entries:
            after = response.entries[-1].incarnation, response.entries[-1].bundle - 1
        fetch.next_request = (
            ReadingsRequest(after, missed.upto, response.position) if response.position else None
        )
        fetch.unfinished += len(entries)
        self._store()
        return entries

    def _is_reading(self, entry: LogEntry, origin: str) -> bool:
        return (
            classify(entry.topic).name == "sensor"
            and parse(entry.topic)["device"] == origin
            and _are_valid(entry.properties)
            and self._cursor.wants(entry.topic, 1, 0)
        )

    def _lose(self, missed: _StoredGap, after: Position, upto: Position, cause: LossCause) -> None:
        """Record the loss of a range of bundles, counting one reading for each, which is the minimum."""
        if bundles := sum(bundles_between(*span) for span in missed.lacks(after, upto)):
            cursor, times_ms = self._cursor, (0, missed.at_ms)
            self._log.lose(cursor.kind, cursor.name, min(bundles, LOST_MAX), times_ms, cause)

    def _store(self) -> None:
        self.all = [fetch for fetch in self.all if fetch.next_request or fetch.unfinished]
        self._cursor.store_notes([fetch.missed for fetch in self.all])


def _are_valid(properties: bytes) -> bool:
    """Return whether a broker would accept these properties without disconnecting."""
    try:
        return parse_message_properties(properties) == (properties, 0)
    except MalformedPacket:
        return False
