"""Which messages of the mesh a foreign broker has acknowledged, in a form that gateways can tell each other; no I/O.

Gateways log the same messages in different orders, so a position in the log means nothing to another one. But within a
*stream*, the messages that one device sends on one lane, all get them in the order of their clocks. So a range of
clocks says which were sent. A pause ends a range: the gateway may have been off then, and another one has what it has
missed.

Known limits: what a gateway has missed counts as sent if it lies in a pause of less than PAUSE_MS, or in one that is
shorter than the longest RANGES_MAX - 1 others of its stream. The mesh itself repairs short gaps at QoS 1. And if a
device's clock is set back by an hour, a gateway that takes over within that hour skips what is left of it.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias

from msgspec import Meta

from flockmq.broker.mesh.clock import LOGICAL_BITS

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["Ranges", "SentClocks"]

PAUSE_MS: Final = 10_000
"""Longer than the interval of usual readings, so that they make one range. Guess."""
RANGES_MAX: Final = 8
"""Ranges of one stream. Beyond that, the shortest pause is closed, but not the latest. Guess."""
STREAMS_MAX: Final = 2_000
"""Four for each of 500 devices: at most 750 KB in a claim. Beyond that, the one that changed longest ago is forgotten,
and its messages may be sent again."""
NAME_CHARACTERS_MAX: Final = 128
"""The name of a stream is a device's id and a number."""
_PAUSE: Final = PAUSE_MS << LOGICAL_BITS

Ranges: TypeAlias = dict[
    Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)], list[tuple[int, int]]
]
"""By stream: first and last clock of each range, in order."""


class SentClocks:
    """The ranges of all streams."""

    def __init__(self) -> None:
        self._ranges: Ranges = {}

    def add(self, stream: str, first: int, last: int) -> None:
        """Note that the messages of a stream from one clock to another were sent."""
        ranges = self._ranges.pop(stream, None) or []
        if len(self._ranges) >= STREAMS_MAX:
            del self._ranges[next(iter(self._ranges))]
        if ranges and ranges[-1][0] <= first <= ranges[-1][1] + _PAUSE:
            ranges[-1] = ranges[-1][0], max(last, ranges[-1][1])
        else:
            ranges = _joined([*ranges, (first, last)])
        self._ranges[stream] = ranges

    def merge(self, others: Ranges) -> None:
        """Add what another gateway knows."""
        for stream, ranges in others.items():
            for first, last in ranges[-RANGES_MAX:]:
                if first <= last:
                    self.add(stream, first, last)

    def includes(self, stream: str, clock: int) -> bool:
        """Return whether a message was sent."""
        ranges = self._ranges.get(stream)
        if ranges is None:
            return False
        after = bisect_right(ranges, clock, key=_first_of)
        return after > 0 and clock <= ranges[after - 1][1]

    def ranges(self, streams: Iterable[str] | None = None) -> Ranges:
        """Return a copy of the ranges of some streams, or of all."""
        known = self._ranges
        return {s: known[s][:] for s in (known if streams is None else streams) if s in known}


def _joined(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return ranges in order, without short pauses, and at most RANGES_MAX."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if joined and first <= joined[-1][1] + _PAUSE:
            joined[-1] = joined[-1][0], max(last, joined[-1][1])
        else:
            joined.append((first, last))
    if len(joined) > RANGES_MAX:
        at = min(range(len(joined) - 2), key=lambda n: joined[n + 1][0] - joined[n][1])
        joined[at : at + 2] = [(joined[at][0], joined[at + 1][1])]
    return joined


def _first_of(one: tuple[int, int]) -> int:
    return one[0]
