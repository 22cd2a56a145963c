"""Requests the history that this device lacks after a boot, or when it joins a fleet.

History is everything before a stream's position: this device has passed it, but may no longer hold it. A neighbour's
digest shows the range that the neighbour can send, from its low-water mark to its position. The gaps in that range are
requested at most once in REBUILD_RETRY_MS for each stream. A neighbour that holds more at either end of the range is
asked for the additional bundles at once.

If an answer is lost, the gap shows again at the next digest. Bundles that the log evicts meanwhile look like gaps too,
so each stream is requested at most REBUILD_REQUESTS_MAX times.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.limits import (
    MS,
    REBUILD_MS,
    REBUILD_REQUESTS_MAX,
    REBUILD_RETRY_MS,
    REBUILD_STALLED_MS,
    REQUEST_GAPS_MAX,
)
from flockmq_broker.mesh.wire.bundle import PRIORITIES, START

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.tables.log import BundleLog
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.mesh.wire.control import BundleRange


class _Request(NamedTuple):
    """The last request for a stream's history."""

    at_ns: int
    name: str
    """The neighbour that was asked."""
    after: Position
    upto: Position
    times: int
    """The number of requests made for the stream so far."""


class HistoryFetcher:
    """Finds the missing history of all streams."""

    def __init__(self, streams: dict[Stream, ReliableStream], log: BundleLog) -> None:
        self._streams = streams
        self._log = log
        self.is_active = True
        """Whether history is still requested from neighbours; ends REBUILD_MS after the first link."""
        self._until_ns: int | None = None
        self._wanted_streams: dict[Stream, None] = {}
        self._requests: dict[Stream, _Request] = {}
        self._progress_ns = 0
        """When a requested bundle last arrived, or a stream's history was first requested."""
        self.lanes = frozenset(range(2 * PRIORITIES))
        """The lanes whose history is fetched."""

    def restrict_to(self, lane: int) -> None:
        """Fetch only the history of one lane for the streams that start from now on."""
        self.lanes = frozenset({lane})

    def note(self, stream: Stream) -> None:
        """Add a stream whose history is to be fetched."""
        if stream[1] in self.lanes:
            self._wanted_streams[stream] = None

    def on_hello(self, now_ns: int) -> None:
        """Start the time limit of fetching, if this is the first neighbour."""
        if self.is_active and self._until_ns is None:
            self._until_ns = now_ns + REBUILD_MS * MS

    def on_timer(self, now_ns: int) -> None:
        """Stop fetching history if its time is up."""
        if self._until_ns is not None and now_ns >= self._until_ns:
            self.is_active, self._until_ns = False, None
            self._wanted_streams.clear()
            self._requests.clear()
            for stream in self._streams.values():
                stream.end_rebuild()

    def forget_peer(self, name: str) -> None:
        """Forget the requests to a lost neighbour, so that other neighbours can be asked at once."""
        self._requests = {s: last for s, last in self._requests.items() if last.name != name}

    def ranges(self, peer: Peer, now_ns: int) -> list[BundleRange]:
        """Return the history that this neighbour holds and that was not requested yet."""
        rows: list[BundleRange] = []
        for stream in self._wanted_streams:
            after, upto = self._offered(stream, peer)
            if after < upto:
                gaps = self._gaps(stream, peer, after, upto, now_ns)
                rows += [(*stream, *gap_after, *gap_upto) for gap_after, gap_upto in gaps]
        return rows

    def on_progress(self, now_ns: int) -> None:
        """Record that a requested bundle of any stream has arrived, and was not a duplicate."""
        self._progress_ns = now_ns

    def awaits(self, stream: Stream, peer: Peer, now_ns: int) -> bool:
        """Return whether a neighbour holds history of a stream that has yet to arrive.

        A digest does not show whether the neighbour can fill a gap, so history counts only while requested bundles
        keep arriving. They may belong to any stream, since the answers queue behind each other on a slow link.
        """
        is_stalled = now_ns - self._progress_ns >= REBUILD_STALLED_MS * MS
        if stream not in self._wanted_streams or (is_stalled and stream in self._requests):
            return False
        after, upto = self._offered(stream, peer)
        return after < upto and bool(self._log.gaps(stream, after, upto))

    def _offered(self, stream: Stream, peer: Peer) -> tuple[Position, Position]:
        """Return the range of a stream's history that a neighbour holds, and that this device may lack."""
        position, after = peer.progress.entries.get(stream, (START, START))
        low_water = self._log.low_water_marks.get(stream, START)
        return after, min(position, low_water, self._streams[stream].rebuild_upto)

    def _gaps(
        self, stream: Stream, peer: Peer, after: Position, upto: Position, now_ns: int
    ) -> list[tuple[Position, Position]]:
        """Return the gaps in (after, upto] that were not requested lately, and record them as requested."""
        parts, request = [(after, upto)], self._requests.get(stream)
        times = 0 if request is None else request.times
        if times >= REBUILD_REQUESTS_MAX:
            return []
        if request is not None and now_ns - request.at_ns < REBUILD_RETRY_MS * MS:
            parts = [(after, min(upto, request.after)), (max(after, request.upto), upto)]
            parts = [part for part in parts if part[0] < part[1]]
            if not parts:
                return []
            after, upto = min(after, request.after), max(upto, request.upto)
        gaps = [gap for part in parts for gap in self._log.gaps(stream, *part)]
        if gaps and not times:
            self._progress_ns = now_ns
        times += bool(gaps)
        self._requests[stream] = _Request(now_ns, peer.name, after, upto, times)
        return gaps[-REQUEST_GAPS_MAX:]
