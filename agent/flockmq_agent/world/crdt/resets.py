"""Setting a counter, as a CRDT: the newest total wins, and additions that no `set` had seen are added to it.

A *reset* has the total, and marks how much of each device's contribution it replaces. Each device carries its own last
reset in its contribution, so a reset is stored and repaired with the contribution, and needs no topic of its own.

A *mark* names a range of starts and their sums. Marks that have no start in common add up, and the greatest such sum is
what the resets replace. A contribution that was deleted begins behind all earlier marks, and so counts in full.

After a disk was replaced or restored, two resets may each have seen starts that the other lacks. A mark for every start
would keep them apart, but the reset travels with each addition. So a device marks only its own starts singly, and the
last one of each other device. If each of two resets has a start in a range that the other lacks in its own, the total
is wrong until the next `set`.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

_LAST: Final = attrgetter("last")


class Mark(NamedTuple):
    """The sums that a device has added to and subtracted from a counter in its runs ("starts") `first` to `last`."""

    device: str
    first: int
    last: int
    ups: int
    downs: int

    def overlaps(self, other: Mark) -> bool:
        """Return whether two marks describe overlapping ranges of runs of the same device."""
        return self.device == other.device and self.first <= other.last and other.first <= self.last

    def includes(self, other: Mark) -> bool:
        """Return whether this mark spans all the device's runs that `other` does, with sums at least as large."""
        has_starts = self.first <= other.first and other.last <= self.last
        has_sums = self.ups >= other.ups and self.downs >= other.downs
        return self.device == other.device and has_starts and has_sums


class Reset(NamedTuple):
    """One device's last `set` of a counter."""

    clock: int
    """A hybrid clock above those of all resets that the device had seen. The device's name breaks a tie."""
    total: int
    seen: tuple[Mark, ...]

    def join(self, other: Reset | None) -> Reset:
        """Return the newer of one device's two resets, extended to override the additions that either had seen."""
        if other is None or other == self:
            return self
        return max(self, other).with_marks((*self.seen, *other.seen))

    def with_marks(self, further: Iterable[Mark]) -> Reset:
        """Return a reset that also overrides the additions in `further`. Redundant marks are dropped."""
        by_device: dict[str, list[Mark]] = {}
        for mark in sorted({*self.seen, *further}):
            by_device.setdefault(mark.device, []).append(mark)
        seen = tuple(
            mark
            for marks in by_device.values()
            for mark in marks
            if not any(other != mark and other.includes(mark) for other in marks)
        )
        return self._replace(seen=seen)


def replaced_by(marks: Iterable[Mark], contribution: Mark) -> int:
    """Return how much of a device's contribution to a counter is overridden by resets that had seen `marks`."""
    ordered = sorted(filter(contribution.overlaps, marks), key=_LAST)
    ups, downs = (_greatest_sum(ordered, attrgetter(field)) for field in ("ups", "downs"))
    return min(ups, contribution.ups) - min(downs, contribution.downs)


def _greatest_sum(ordered: Sequence[Mark], amount: Callable[[Mark], int]) -> int:
    """Return the greatest total `amount` of marks whose ranges do not overlap (weighted interval scheduling)."""
    best = [0]
    for mark in ordered:
        before = bisect_left(ordered, mark.first, hi=len(best) - 1, key=_LAST)
        best.append(max(best[-1], best[before] + amount(mark)))
    return best[-1]
