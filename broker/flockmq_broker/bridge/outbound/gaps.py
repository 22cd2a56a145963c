"""Fetches the readings that the mesh could not give a gateway any more from the logs of their sources.

A gap that the mesh reports is stored with the place that it has among the messages of the backlog. When the backlog is
read up to there, the readings are fetched a few at a time (`services/kept_readings.py`) and sent. So they keep their
order, and are not written again.

On failure: if the source does not answer, later messages go first, and the gap gets a new place once it does. What the
source no longer has, or does not give within `keep`, is named as a loss. A source without `keep` leaves the loss that
the mesh has reported.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.errors import CallFailed, FlockmqError, MalformedPacket
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import Gap
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.bundle import Position  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.mqtt.properties import parse_message_properties
from flockmq_broker.storage.delivery_log.losses import Cause
from flockmq_broker.storage.delivery_log.readings_call import LANE, Found, Wanted
from flockmq_broker.topics.contract import classify, parse

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.log import DeliveryLog
    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["CALL_S", "Fetch", "Gaps"]

logger = get_logger(__name__)

CALL_S: Final = 10.0
ATTEMPTS: Final = 3
RETRY_S: Final = 1.0
"""Calls for which later messages wait, and the pause after each: long enough for a link to come back. Guesses."""
AWAY_S: Final = 60.0
"""Between calls to a source that has not answered. Guess."""
STORE_READINGS: Final = 50
"""After so many, a gap is stored anew. A restart repeats the others."""
GAPS_MAX: Final = 1_000
"""Two for each of 500 devices. A further one is named as a loss."""
LOST_MAX: Final = 2**32
"""Readings that one loss counts: 49 days of 1,000 a second. Sums of false numbers could not be stored."""
_AWAY: Final = 0
"""The position of a gap whose source does not answer."""


class _Missed(msgspec.Struct, array_like=True):
    """A gap as it is stored."""

    origin: str
    after: Position
    """The readings up to this bundle are done."""
    upto: Position
    at_ms: int
    position: int
    """It comes before the entries from this position on."""


class Fetch:
    """A gap that is being filled."""

    def __init__(self, missed: _Missed) -> None:
        self.missed = missed
        self.wanted: Wanted | None = Wanted(missed.after, missed.upto)
        """The next request; None: all is read."""
        self.unfinished = 0
        """Readings that are fetched and not done."""
        self.since_ms = time.monotonic_ns() // MS
        """When it got its place."""


class Gaps:
    """The gaps of one backlog.

    Args:
        log: The delivery log.
        reader: That of the backlog, in whose notes the gaps are stored.
        call: Sends a request to the service of a device, and returns the answer.
        is_wanted: Returns whether readings of a device may be for this backlog.
    """

    def __init__(
        self,
        log: DeliveryLog,
        reader: Reader,
        call: Callable[[str, bytes], Awaitable[bytes]],
        is_wanted: Callable[[str], bool],
    ) -> None:
        self._log = log
        self._reader = reader
        self._call = call
        self._is_wanted = is_wanted
        self.all = [Fetch(each) for each in reader.read_notes(list[_Missed]) or ()]
        """In the order of their places."""
        for each in self.all:  # positions without an entry may be used again
            each.missed.position = min(each.missed.position, reader.end)

    def on_event(self, event: Event) -> None:
        """Note a gap that the mesh reports."""
        if isinstance(event, Gap) and event.lane == LANE and self._is_wanted(event.origin):
            now_ms = self._log.entries.clock.now_ms()
            missed = _Missed(event.origin, event.after, event.upto, now_ms, _AWAY)
            if len(self.all) >= GAPS_MAX:
                self._lose(missed, missed.after, missed.upto, Cause.SOURCE_AWAY)
            else:
                self._place(Fetch(missed))

    def next_before(self, position: int) -> Fetch | None:
        """Return the first gap that has to be read before the entry at a position."""
        due = (each for each in self.all if each.wanted and 0 < each.missed.position <= position)
        return next(due, None)

    def behind_ms(self) -> int:
        """Return how long the oldest gap has had its place."""
        now_ms = time.monotonic_ns() // MS
        return max((now_ms - each.since_ms for each in self.all if each.missed.position), default=0)

    async def read(self, fetch: Fetch) -> list[Entry]:
        """Return the next readings of a gap, which may be none. Call `on_done` for each."""
        for _ in range(ATTEMPTS):
            assert fetch.wanted is not None, "`next_before` has returned it"
            if (found := await self._ask(fetch.missed.origin, fetch.wanted)) is not None:
                return self._take(fetch, fetch.wanted, found)
            await asyncio.sleep(RETRY_S)
        logger.warning("%s does not give its readings; they come later", fetch.missed.origin)
        for each in self.all:
            if each.missed.origin == fetch.missed.origin:
                each.missed.position = _AWAY
        self._store()
        return []

    def on_done(self, fetch: Fetch, entry: Entry) -> None:
        """Note that the oldest reading of a gap needs nothing more. Its bundle may have further ones."""
        fetch.unfinished -= 1
        fetch.missed.after = entry.incarnation, entry.bundle - 1
        if not fetch.unfinished or not fetch.unfinished % STORE_READINGS:
            self._store()

    async def watch_sources(self) -> None:
        """Give gaps a new place when their sources answer again, until cancelled."""
        clock = self._log.entries.clock
        while True:
            await asyncio.sleep(AWAY_S)
            for fetch in [each for each in self.all if not each.missed.position]:
                missed, wanted = fetch.missed, fetch.wanted
                if wanted is None:
                    continue
                is_old = clock.now_ms() - missed.at_ms > self._reader.keep_s * 1000
                if is_old and not clock.is_doubted:
                    self._lose(missed, wanted.after, missed.upto, Cause.SOURCE_AWAY)
                    fetch.wanted = None
                    self._store()
                elif await self._ask(missed.origin, wanted) is not None:
                    self.all.remove(fetch)
                    self._place(fetch)

    def _place(self, fetch: Fetch) -> None:
        """Let a gap follow all that waits."""
        fetch.missed.position, fetch.since_ms = self._reader.end, time.monotonic_ns() // MS
        self.all.append(fetch)
        self._store()
        self._reader.wake()

    async def _ask(self, origin: str, wanted: Wanted) -> Found | None:
        try:
            answer = await self._call(origin, msgspec.msgpack.encode(wanted))
            found = msgspec.msgpack.decode(answer, type=Found)
        except (FlockmqError, ValueError, RecursionError) as error:
            if isinstance(error, CallFailed) and error.kind == "no-service":
                return Found([], 0, wanted.after, 0)
            logger.debug("no readings from %s: %s", origin, error)
            return None
        if any(each.bundle < 0 for each in found.entries) or min(found.oldest or (0,)) < 0:
            return None
        goes_on = found.entries and found.position > wanted.position
        return found if goes_on or not found.position else None

    def _take(self, fetch: Fetch, wanted: Wanted, found: Found) -> list[Entry]:
        """Return the readings of an answer that the source could have published, as entries of this device."""
        missed, after = fetch.missed, wanted.after
        gone = missed.upto
        if found.oldest is not None:
            gone = min(gone, (found.oldest[0], found.oldest[1] - 1))
        if gone > after and gone[1]:
            self._lose(missed, after, gone, Cause.SOURCE_LACKS)
            after = gone
            missed.after = missed.after if fetch.unfinished else gone
        now_ms = self._log.entries.clock.now_ms()
        entries = [each for each in found.entries if self._is_reading(each, missed.origin)]
        for entry in entries:
            entry.at_ms = max(0, now_ms - max(0, found.now_ms - entry.at_ms))
            entry.position, entry.run = 0, -missed.upto[1]
            entry.origin, entry.qos, entry.retained = missed.origin, 1, False
        if found.entries:
            after = found.entries[-1].incarnation, found.entries[-1].bundle - 1
        fetch.wanted = Wanted(after, missed.upto, found.position) if found.position else None
        fetch.unfinished += len(entries)
        self._store()
        return entries

    def _is_reading(self, entry: Entry, origin: str) -> bool:
        return (
            classify(entry.topic).name == "sensor"
            and parse(entry.topic)["device"] == origin
            and _are_valid(entry.properties)
            and self._reader.wants(entry.topic, 1, 0)
        )

    def _lose(self, missed: _Missed, after: Position, upto: Position, cause: Cause) -> None:
        """Name the loss of some bundles. Each had one reading at least."""
        bundles = min(upto[1] - after[1] * (after[0] == upto[0]), LOST_MAX)
        reader, times_ms = self._reader, (0, missed.at_ms)
        self._log.lose(reader.kind, reader.name, max(1, bundles), times_ms, cause)

    def _store(self) -> None:
        self.all = [each for each in self.all if each.wanted or each.unfinished]
        self._reader.store_notes([each.missed for each in self.all])


def _are_valid(properties: bytes) -> bool:
    """Return whether a broker would accept these properties, and not disconnect."""
    try:
        return parse_message_properties(properties) == (properties, 0)
    except MalformedPacket:
        return False
