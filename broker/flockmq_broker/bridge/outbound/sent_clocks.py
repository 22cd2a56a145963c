"""Which messages of the mesh a foreign broker has acknowledged, in a form that gateways can tell each other; no I/O.

Gateways log the same messages in different orders, so a position in the log means nothing to another one. But within a
*stream*, the messages that one device sends on one lane in one incarnation, all get them in the order of their clocks.
So a range of clocks says which were sent. Ranges are joined only where they overlap. Beyond the limits some are
forgotten, and their messages may be sent again.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import nlargest
from operator import itemgetter
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

from msgspec import Meta

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["Ranges", "SentClocks"]

RANGES_MAX: Final = 512
"""Ranges of one stream: one for each message of two claims. Beyond that, the narrowest of the older half goes."""
WIDEST: Final = 8
"""Ranges of one stream that are told again and again, and stored. Guess."""
STREAMS_MAX: Final = 2_000
ALL_RANGES_MAX: Final = 20_000
"""Four streams for each of 500 devices, and 2 MB. Beyond that, the stream that changed longest ago is forgotten."""
NAME_CHARACTERS_MAX: Final = 128
"""The name of a stream is a device's id and two numbers."""
_FIRST, _LAST = itemgetter(0), itemgetter(1)

Ranges: TypeAlias = dict[
    Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)], list[tuple[int, int]]
]
"""By stream: first and last clock of each range, in order."""


class SentClocks:
    """The ranges of all streams."""

    def __init__(self) -> None:
        self._ranges: Ranges = {}
        self._count = 0

    def __contains__(self, stream: str) -> bool:
        return stream in self._ranges

    def add(self, stream: str, first: int, last: int) -> None:
        """Note that the messages of a stream from one clock to another were sent."""
        ranges = self._ranges.pop(stream, None) or []
        if ranges and ranges[-1][0] == first:  # the usual case: the last one grows
            ranges[-1] = first, max(last, ranges[-1][1])
            self._ranges[stream] = ranges
            return
        self._count -= len(ranges)
        start, end = bisect_left(ranges, first, key=_LAST), bisect_right(ranges, last, key=_FIRST)
        if start < end:
            first, last = min(first, ranges[start][0]), max(last, ranges[end - 1][1])
        ranges[start:end] = [(first, last)]
        if len(ranges) > RANGES_MAX:
            ranges.remove(min(ranges[: RANGES_MAX // 2], key=_width))
        self._ranges[stream] = ranges
        self._count += len(ranges)
        while len(self._ranges) > STREAMS_MAX or self._count > ALL_RANGES_MAX:
            self._count -= len(self._ranges.pop(next(iter(self._ranges))))

    def merge(self, others: Ranges) -> None:
        """Add what another gateway knows."""
        for stream, ranges in others.items():
            for first, last in ranges[-RANGES_MAX:]:
                if first <= last:
                    self.add(stream, first, last)

    def range_of(self, stream: str, clock: int) -> tuple[int, int] | None:
        """Return the range that has a message; None if it was not sent."""
        ranges = self._ranges.get(stream, [])
        after = bisect_right(ranges, clock, key=_FIRST)
        return ranges[after - 1] if after and clock <= ranges[after - 1][1] else None

    def ranges(self, since: Mapping[str, int], *, everything: bool) -> Ranges:
        """Return the ranges of some streams from a clock on, and the widest and the last of these or of all streams."""
        told: Ranges = {}
        for stream in self._ranges if everything else since.keys() & self._ranges.keys():
            ranges = self._ranges[stream]
            if len(ranges) > WIDEST:
                start = bisect_left(ranges, since[stream], key=_LAST) if stream in since else -1
                ranges = sorted({*nlargest(WIDEST, ranges, key=_width), *ranges[start:]})
            told[stream] = ranges[:]
        return told


def _width(one: tuple[int, int]) -> int:
    return one[1] - one[0]
