"""The acknowledged writes of a life, and the evidence of which disks have them.

A disk has a write if its device has acknowledged it, or has been seen to show it. Nothing inside a device is consulted.
Of an order, a disk may keep only the fact that it exists. That suffices for others to report it as missing.
"""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import TYPE_CHECKING

from sim.lives.small_tables import READINGS_MAX

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.alert import Alert
    from sim.lives.agents import SetOperation, SharedReport
    from sim.lives.view import Key, View
    from sim.lives.write import Holdings, Write

__all__ = ["History"]


class History:
    """All writes of a life."""

    def __init__(self) -> None:
        self.writes: dict[Key, list[Write]] = defaultdict(list)
        """Oldest first."""
        self.orders: dict[int, Write] = {}
        """The messages that are not retained, by their number."""
        self.set_operations: dict[Key, list[SetOperation]] = defaultdict(list)
        """By element, oldest first."""
        self.shared_reports: dict[str, list[SharedReport]] = defaultdict(list)
        """By obstacle, oldest first."""
        self.mass_deletions: list[tuple[float, set[Write]]] = []
        """When more topics were deleted than a map holds tombstones, and what all disks and backups had then."""
        self.evicted: set[Write] = set()
        """The readings that their origin has dropped from a full table. The others then drop them too."""
        self.ordered_keys: set[Key] = set()
        """The keys whose writers could know the order of their writes, so that no wrong clock excuses another."""
        self.settled_alerts: dict[Key, Alert] = {}
        """The alerts at the last check, unless a split or the loss of a disk has followed."""
        self.settled_s = 0.0

    @property
    def has_obstacles(self) -> bool:
        """Whether an agent has reported an obstacle."""
        return any(each.kind == "obstacle" for each in self.writes)

    def write_of(self, key: Key, value: object) -> Write | None:
        """Return the newest write of a value."""
        return next(
            (each for each in reversed(self.writes.get(key, [])) if each.value == value), None
        )

    def surely_held(self, key: Key, holdings: Holdings) -> list[Write]:
        """Return the writes that a disk has for certain. Several deletions of a topic look the same."""
        writes = self.writes.get(key, [])
        is_ambiguous = sum(each.value is None or each.ttl_s < inf for each in writes) > 1
        return [
            each
            for each in writes
            if each in holdings and not (each.value is None and is_ambiguous and holdings[each])
        ]

    def replaced_by(self, write: Write) -> set[int]:
        """Return the `order` of the writes that a write has replaced: those it has seen, and theirs in turn."""
        replaced = set(write.seen)
        for earlier in reversed(self.writes[write.key]):
            if earlier.order in replaced:
                replaced |= earlier.seen
        return replaced

    def stamp_bounds_s(self, write: Write) -> tuple[float, float]:
        """Return the earliest and the latest time that the stamp of a retained value can have.

        A write gets a later stamp than all that its device has had, and it may have had any earlier write.
        """
        earliest_s: dict[int, float] = {}
        writes = self.writes[write.key][: write.order + 1]
        for each in writes:
            earliest_s[each.order] = max([each.dated_s, *(earliest_s[seen] for seen in each.seen)])
        return earliest_s[write.order], max(write.at_s, *(each.dated_s for each in writes))

    def has_full_table(self, view: View, origin: str) -> bool:
        """Return whether a device may have no room for another reading of an origin. A deletion takes room, too."""
        return (
            sum(
                key in view or any(each.value is None for each in writes)
                for key, writes in self.writes.items()
                if key.kind == "reading" and key.origin == origin
            )
            >= READINGS_MAX
        )

    def note_evictions(self, origin: str, view: View) -> None:
        """Note the readings for which their origin has no room."""
        if self.has_full_table(view, origin):
            self.evicted.update(
                writes[-1]
                for key, writes in self.writes.items()
                if key.kind == "reading" and key.origin == origin and key not in view
                if writes[-1].value is not None
            )

    def note_fetched_again(self, device: str, holdings: Holdings, view: View, now_s: float) -> None:
        """Renew the time of each reading that a device shows again after another one, since it is a new copy."""
        for key, value in view.items():
            if key.kind == "reading" and key.origin != device:
                shown = self.write_of(key, value)
                if shown in holdings and any(
                    holdings.get(each, 0) > holdings[shown] for each in self.writes[key]
                ):
                    holdings[shown] = now_s

    def observe(
        self,
        holdings: Holdings,
        view: View,
        now_s: float,
        waiting_origin: str = "",
    ) -> None:
        """Add what a device shows to its holdings. If it has ceased to show a value, it has the next deletion.

        That does not follow for the readings of `waiting_origin`, which are stored but may wait for the time. The end
        of a lifetime counts as a deletion.
        """
        for key, writes in self.writes.items():
            if key in view:
                shown = self.write_of(key, view[key])
            elif key.kind == "reading" and (
                writes[-1] in self.evicted or self.has_full_table(view, key.origin)
            ):
                shown = None  # it may have been evicted
                for each in writes:
                    holdings.pop(each, None)
            elif key.kind == "reading" and key.origin == waiting_origin:
                shown = None
            else:
                had = [each.order for each in writes if each in holdings and each.value is not None]
                deletions = (each for each in writes if each.may_be_absent(now_s))
                shown = next((each for each in deletions if had and each.order >= max(had)), None)
            if shown is not None:
                holdings.setdefault(shown, now_s)
