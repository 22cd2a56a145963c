"""Dropped detections: a detection counts for as long as its scan is evidence, whatever its tracker makes of it.

A tracker may take a detection for a glitch, merge it away, or move its track on to a neighbour. Each of these is a
guess, after which the detection is in no report any more. Only a further detection on its course replaces it
(`following.py`).
"""

from __future__ import annotations

from bisect import bisect_right, insort
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.cautious import detected_ns

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.floor.fusion import Member

__all__ = ["Dropped", "DroppedDetections"]

DROPPED_MAX: Final = 512
"""Maximum dropped detections near a device: all tracks of two full observers. The oldest make room."""
UNREPORTED_NS: Final = 200_000_000
"""For how long a detection may have been repeated in scans that its observer left out, since they said nothing new."""
_until: Final = attrgetter("until_ns")


class Dropped(NamedTuple):
    """A detection, as the last report had it."""

    until_ns: int
    frame: str
    last: Member


class DroppedDetections:
    """The dropped detections that may be younger than `age_ns`."""

    def __init__(self, age_ns: int) -> None:
        self._age_ns = age_ns + UNREPORTED_NS
        self._dropped: list[Dropped] = []
        """The oldest first."""

    def __iter__(self) -> Iterator[Dropped]:
        """Yield them all."""
        return iter(self._dropped)

    def add(self, frame: str, last: Member, now_ns: int) -> bool:
        """Keep a track's last detection, and return whether it is young enough for that."""
        until_ns = detected_ns(last) + self._age_ns
        if until_ns <= now_ns:
            return False
        insort(self._dropped, Dropped(until_ns, frame, last), key=_until)
        del self._dropped[:-DROPPED_MAX]
        return True

    def expire(self, now_ns: int) -> bool:
        """Forget those that are too old, and return whether there were any."""
        count = bisect_right(self._dropped, now_ns, key=_until)
        del self._dropped[:count]
        return count > 0
