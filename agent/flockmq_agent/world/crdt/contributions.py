"""One device's contribution to a counter, as a CRDT that survives the loss or restoration of the device's disk.

Each start of the device counts under an id of its own, so two contributions join without loss even if neither was
written in knowledge of the other. To keep a contribution small, the earliest starts are compacted ("folded") into one
sum. Ids are hybrid clock values, and that sum stands for all ids up to `folded_until`. So if a start becomes known only
after a later one has been folded, it is assumed to be part of the sum, and its counts are lost.
"""

from collections.abc import Iterable, Mapping
from typing import TypeAlias

import msgspec

from flockmq_agent.world.crdt.resets import Mark, Reset

Sums: TypeAlias = tuple[int, int]
"""The sum of increments and the sum of decrements."""


def add_up(pairs: Iterable[Sums]) -> Sums:
    """Return the sums of several writers together."""
    ups = downs = 0
    for up, down in pairs:
        ups, downs = ups + up, downs + down
    return ups, downs


class Contribution(msgspec.Struct, frozen=True):
    """What one device has added to a counter in all its runs ("starts"). A contribution is immutable."""

    folded_until: int = 0
    folded: Sums = (0, 0)
    """The compacted sums of increments and decrements of the device's runs with an id up to `folded_until`."""
    starts: Mapping[int, Sums] = {}
    """The sums of increments and decrements of each run of the device that is not yet compacted, by the run's id."""
    folded_from: int = 0
    """The id of the device's earliest run whose sums are compacted into `folded`; 0 if it is unknown."""
    reset: Reset | None = None
    """The device's last `set` of the counter."""

    @property
    def sums(self) -> Sums:
        """The sums of increments and of decrements over all starts of the device."""
        return add_up((self.folded, *self.starts.values()))

    def mark(self, device: str) -> Mark:
        """Return one `Mark` that spans all starts of the device, with their sums."""
        last = max([self.folded_until, *self.starts])
        first = self.folded_from if any(self.folded) else min(self.starts, default=last)
        return Mark(device, first, last, *self.sums)

    def marks(self, device: str, singly: int) -> list[Mark]:
        """Return the sums of each of the device's last `singly` runs, and of all earlier runs; omit zero sums."""
        contribution = self.fold(singly)
        marks = [
            Mark(device, contribution.folded_from, contribution.folded_until, *contribution.folded)
        ]
        marks += [Mark(device, start, start, *sums) for start, sums in contribution.starts.items()]
        return [mark for mark in marks if mark.ups or mark.downs]

    def join(self, other: "Contribution") -> "Contribution":
        """Merge two versions: keep the newer compacted sum, and the greater sums of each later run."""
        until, folded, first = max(
            (contribution.folded_until, contribution.folded, contribution.folded_from)
            for contribution in (self, other)
        )
        starts: dict[int, Sums] = {}
        for start, sums in (*self.starts.items(), *other.starts.items()):
            if start > until:
                starts[start] = max(sums, starts.get(start, sums))
        reset = self.reset.join(other.reset) if self.reset else other.reset
        return Contribution(until, folded, starts, first, reset)

    def fold(self, keep: int) -> "Contribution":
        """Return the contribution with all but the device's last `keep` runs (at least 1) compacted into one sum."""
        if len(self.starts) <= keep:
            return self
        ordered = sorted(self.starts.items())
        earlier = dict(ordered[:-keep])
        first = self.folded_from if any(self.folded) else min(earlier)
        folded = add_up((self.folded, *earlier.values()))
        return Contribution(max(earlier), folded, dict(ordered[-keep:]), first, self.reset)
