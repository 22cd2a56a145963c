"""The `set` of a counter as a CRDT: the newest total wins, and what no `set` had seen counts on top.

A *reset* has the total, and marks how much of each device's share it replaces. Each device carries its own last reset
in its share, so a reset is stored and repaired with the share, and needs no topic of its own.

A *mark* names a range of starts and their sums. Marks of one share usually begin with the same start, so the greatest
counts. After a lost disk, two resets may each have seen other starts, and their marks add up. A share that was deleted
begins behind all earlier marks, and so counts in full.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["Mark", "Reset", "replaced_by"]


class Mark(NamedTuple):
    """What a device has added to a counter in its starts from `first` to `last`."""

    device: str
    first: int
    last: int
    ups: int
    downs: int

    def overlaps(self, other: Mark) -> bool:
        """Return whether both have some starts of one device in common."""
        return self.device == other.device and self.first <= other.last and other.first <= self.last

    def includes(self, other: Mark) -> bool:
        """Return whether this mark has all that another one has."""
        has_starts = self.first <= other.first and other.last <= self.last
        has_sums = self.ups >= other.ups and self.downs >= other.downs
        return self.device == other.device and has_starts and has_sums


class Reset(NamedTuple):
    """One device's last `set` of a counter."""

    clock: int
    """A hybrid clock above those of all resets that the device had seen. The device's name breaks a tie."""
    revision: int
    """Rises when the device restates the reset for earlier releases (`fleet/telemetry/counters.py`)."""
    total: int
    seen: tuple[Mark, ...]

    def join(self, other: Reset | None) -> Reset:
        """Return the newer of one device's resets, with the marks of both."""
        if other is None or other == self:
            return self
        return max(self, other).with_marks((*self.seen, *other.seen))

    def with_marks(self, further: Iterable[Mark]) -> Reset:
        """Return the reset with further marks, and without those that another one includes."""
        by_device: dict[str, list[Mark]] = {}
        for mark in sorted({*self.seen, *further}):
            by_device.setdefault(mark.device, []).append(mark)
        seen = tuple(
            mark
            for marks in by_device.values()
            for mark in marks
            if not any(each != mark and each.includes(mark) for each in marks)
        )
        return self._replace(seen=seen)


def replaced_by(marks: Iterable[Mark], share: Mark) -> int:
    """Return the net amount that some marks of a device replace in its share."""
    runs: list[Mark] = []
    for mark in sorted(filter(share.overlaps, marks)):
        if runs and runs[-1].overlaps(mark):
            runs[-1] = Mark(*runs[-1][:2], *map(max, runs[-1][2:], mark[2:]))
        else:
            runs.append(mark)
    ups, downs = sum(each.ups for each in runs), sum(each.downs for each in runs)
    return min(ups, share.ups) - min(downs, share.downs)
