"""One device's share of a counter, as a CRDT that survives the loss or restoration of the device's disk.

Each start of the device counts under an id of its own, so two shares join without loss even if neither was written in
knowledge of the other. To keep a share small, the earliest starts are compacted ("folded") into one sum. Ids are hybrid
clock values, and that sum stands for all ids up to `folded_until`. So if a start becomes known only after a later one
has been folded, it is assumed to be part of the sum, and its counts are lost.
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


class Share(msgspec.Struct, frozen=True):
    """What one device has added to a counter in all its starts. Immutable."""

    folded_until: int = 0
    folded: Sums = (0, 0)
    """The sums of all starts with an id up to `folded_until`."""
    starts: Mapping[int, Sums] = {}
    """The sums of each later start, by id."""
    folded_from: int = 0
    """The id of the first start in `folded`; 0 if it is unknown."""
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
        """Return a `Mark` for each of the last `singly` starts, and one for all before. Empty ones are left out."""
        share = self.fold(singly)
        marks = [Mark(device, share.folded_from, share.folded_until, *share.folded)]
        marks += [Mark(device, start, start, *sums) for start, sums in share.starts.items()]
        return [each for each in marks if each.ups or each.downs]

    def join(self, other: "Share") -> "Share":
        """Merge two versions of a share: keep the later compacted sum, and the greater sums of each start after it."""
        until, folded, first = max(
            (each.folded_until, each.folded, each.folded_from) for each in (self, other)
        )
        starts: dict[int, Sums] = {}
        for start, sums in (*self.starts.items(), *other.starts.items()):
            if start > until:
                starts[start] = max(sums, starts.get(start, sums))
        reset = self.reset.join(other.reset) if self.reset else other.reset
        return Share(until, folded, starts, first, reset)

    def fold(self, keep: int) -> "Share":
        """Return the share with all but the last `keep` starts compacted into one sum. `keep` is at least 1."""
        if len(self.starts) <= keep:
            return self
        ordered = sorted(self.starts.items())
        earlier = dict(ordered[:-keep])
        first = self.folded_from if any(self.folded) else min(earlier)
        folded = add_up((self.folded, *earlier.values()))
        return Share(max(earlier), folded, dict(ordered[-keep:]), first, self.reset)
