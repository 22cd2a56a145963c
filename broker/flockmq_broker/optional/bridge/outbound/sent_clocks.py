"""Ranges of hybrid clocks that describe which messages a foreign broker has acknowledged.

Gateways log the same messages in different orders, so a log position means nothing to another gateway. But all gateways
receive a *stream*, the messages that one device sends on one lane in one incarnation, in the order of their clocks. So
a range of clocks identifies the messages that were sent. Ranges are merged only where they overlap. Beyond the limits
some ranges are forgotten, and their messages may be sent again. This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import nlargest
from operator import itemgetter
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

from msgspec import Meta

if TYPE_CHECKING:
    from collections.abc import Mapping

RANGES_MAX: Final = 512
"""Maximum ranges per stream: one for each message of two announcements. Beyond that, the narrowest range of the older
half is evicted."""
WIDEST: Final = 8
"""Number of widest ranges per stream that are repeated in every report, and stored. The value is an estimate."""
STREAMS_MAX: Final = 2_000
ALL_RANGES_MAX: Final = 20_000
"""Four streams for each of 500 devices, and 2 MB. Beyond that, the stream that changed longest ago is forgotten."""
NAME_CHARACTERS_MAX: Final = 128
"""The name of a stream is a device's id and two numbers."""
_FIRST, _LAST = itemgetter(0), itemgetter(1)

ClockRanges: TypeAlias = dict[
    Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)], list[tuple[int, int]]
]
"""By stream: first and last clock of each range, in order."""


class SentClocks:
    """The sent ranges of all streams."""

    def __init__(self) -> None:
        self._ranges: ClockRanges = {}
        self._count = 0

    def __contains__(self, stream: str) -> bool:
        return stream in self._ranges

    def add(self, stream: str, first: int, last: int) -> None:
        """Note that the messages of a stream from one clock to another were sent."""
        ranges = self._ranges.pop(stream, None) or []
        if ranges and ranges[-1][0] == first:  # the usual case: the last range grows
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

    def merge(self, others: ClockRanges) -> None:
        """Add the ranges that another gateway has reported."""
        for stream, ranges in others.items():
            for first, last in ranges[-RANGES_MAX:]:
                if first <= last:
                    self.add(stream, first, last)

    def range_of(self, stream: str, clock: int) -> tuple[int, int] | None:
        """Return the range that contains a clock; None if that message was not sent."""
        ranges = self._ranges.get(stream, [])
        after = bisect_right(ranges, clock, key=_FIRST)
        return ranges[after - 1] if after and clock <= ranges[after - 1][1] else None

    def ranges(self, since: Mapping[str, int], *, everything: bool) -> ClockRanges:
        """Return the ranges to report for the streams in `since`, or for all streams if `everything`.

        A stream with many ranges is reduced to its widest ranges, plus the ranges from its clock in `since` on. For a
        stream that is not in `since`, the last range is added instead.
        """
        report: ClockRanges = {}
        for stream in self._ranges if everything else since.keys() & self._ranges.keys():
            ranges = self._ranges[stream]
            if len(ranges) > WIDEST:
                start = bisect_left(ranges, since[stream], key=_LAST) if stream in since else -1
                ranges = sorted({*nlargest(WIDEST, ranges, key=_width), *ranges[start:]})
            report[stream] = ranges[:]
        return report


def _width(clock_range: tuple[int, int]) -> int:
    return clock_range[1] - clock_range[0]
