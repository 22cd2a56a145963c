"""Holes: the ranges of reliable streams that this device has moved past without their bundles.

A gap that nobody can fill must not hold later messages back for ever, but a device that has the bundles may still
return. So the stream goes on, and the range stays open as a hole. The invariant: a bundle has been delivered if it is
at or below its stream's position and in no hole. Holes are stored in the same commit as positions and deliveries, so a
bundle that fills one is delivered exactly once.

A hole is given up as a loss after HOLE_MS without a restart, or when more than HOLES_MAX are open. Until then
`hole_search.py` looks for its bundles, and `loss_counts.py` counts their messages.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.limits import HOLE_MS, HOLES_MAX, MS
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.wire.bundle import Header, Position, Span, Stream


class _Hole(NamedTuple):
    after: Position
    upto: Position
    since_ns: int


class Holes:
    """The holes of all streams: ranges of missing bundles that a stream has moved past, and still accepts."""

    __slots__ = ("_count", "by_stream", "unstored")

    def __init__(self, restored: RestoredState, now_ns: int) -> None:
        self.by_stream: dict[Stream, list[_Hole]] = {}
        """The holes of each stream that has any. They are in order, and do not overlap."""
        self.unstored: dict[Stream, None] = {}
        """The streams whose holes have changed since the last commit."""
        self._count = 0
        for stream, spans in restored.holes.items():
            # The stored position may be before a hole, if a large message was in progress.
            position = restored.passed.get(stream, START)
            holes = [_Hole(a, min(b, position), now_ns) for a, b in spans if a < position]
            self._replace(stream, holes)
            if self.spans(stream) == spans:
                del self.unstored[stream]

    def __len__(self) -> int:
        return self._count

    def spans(self, stream: Stream) -> list[Span]:
        """Return the ranges of missing bundles that a stream has moved past, in order."""
        return [(hole.after, hole.upto) for hole in self.by_stream.get(stream, ())]

    def overlaps(self, stream: Stream, after: Position, upto: Position) -> bool:
        """Return whether a part of the range (after, upto] is in a hole."""
        holes = self.by_stream.get(stream, [])
        beginning_before = bisect_left(holes, (upto,))
        return beginning_before > 0 and after < holes[beginning_before - 1].upto

    def admits(self, header: Header) -> bool:
        """Return whether a bundle fills a part of a hole.

        While half of the table is used, a bundle that would split its hole is refused, and is requested again later.
        Otherwise answers over a lossy link could evict other holes.
        """
        position = header.position
        for after, upto, _ in self.by_stream.get(header.stream, ()):
            if after < position <= upto:
                return self._may_split or header.previous <= after or position == upto
        return False

    @property
    def _may_split(self) -> bool:
        return 2 * self._count < HOLES_MAX

    def skip(self, stream: Stream, after: Position, upto: Position) -> list[Span]:
        """Stop waiting for a range of obsolete bundles, and return the parts of it that were missing.

        Nothing changes if that would split a hole while half of HOLES_MAX are open.
        """
        holes = [hole for hole in self.spans(stream) if hole[0] < upto and after < hole[1]]
        if not holes or (holes[0][0] < after and upto < holes[0][1] and not self._may_split):
            return []
        self._close(stream, after, upto)
        return [(max(after, hole[0]), min(upto, hole[1])) for hole in holes]

    def open(self, stream: Stream, after: Position, upto: Position, now_ns: int) -> None:
        """Record a range of missing bundles, and merge it with adjacent or overlapping ranges."""
        others = []
        new = _Hole(after, upto, now_ns)
        for hole in self.by_stream.get(stream, ()):
            if hole.upto < after or upto < hole.after:
                others.append(hole)
            else:
                is_inside = hole.after <= after and upto <= hole.upto
                since_ns = hole.since_ns if is_inside else now_ns
                new = _Hole(min(new.after, hole.after), max(new.upto, hole.upto), since_ns)
        self._replace(stream, sorted([*others, new]))

    def fill(self, first: Header, last: Position) -> None:
        """Mark the bundles from `first` to `last` as received. Earlier holes stay, whatever its header claims."""
        for after, upto in self.spans(first.stream):
            if after < last and first.position <= upto:
                self._close(first.stream, max(after, first.previous), last)

    def _close(self, stream: Stream, after: Position, upto: Position) -> None:
        """Remove a range from the holes of a stream."""
        parts = [
            part
            for hole in self.by_stream.get(stream, ())
            for part in (
                _Hole(hole.after, min(hole.upto, after), hole.since_ns),
                _Hole(max(hole.after, upto), hole.upto, hole.since_ns),
            )
            if part.after < part.upto
        ]
        self._replace(stream, parts)

    def give_up(self, now_ns: int) -> Iterator[tuple[Stream, Position, Position]]:
        """Remove and yield the holes that are too old, and the oldest ones beyond HOLES_MAX, one at a time."""
        oldest_first = sorted(
            (hole.since_ns, stream, hole.after, hole.upto)
            for stream, holes in self.by_stream.items()
            for hole in holes
        )
        for since_ns, stream, after, upto in oldest_first:
            if self._count <= HOLES_MAX and now_ns - since_ns < HOLE_MS * MS:
                break
            self._close(stream, after, upto)
            yield stream, after, upto

    def take_unstored(self) -> dict[Stream, list[Span]]:
        """Return all holes of the streams whose holes have changed."""
        streams, self.unstored = self.unstored, {}
        return {stream: self.spans(stream) for stream in streams}

    def _replace(self, stream: Stream, holes: list[_Hole]) -> None:
        self._count += len(holes) - len(self.by_stream.pop(stream, ()))
        if holes:
            self.by_stream[stream] = holes
        self.unstored[stream] = None
