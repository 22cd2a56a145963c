"""Remembers the retained values that may have returned after a forgotten deletion, so that the status can name them.

Releases up to 0.7.0 forget a deletion after ten days, and a full bucket of compacted tombstones evicts its oldest. A
spare board that has missed such a deletion brings the value back. No device can tell that from a value that was written
without a link and never deleted. So the value stays, and an operator decides.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.retained_map.quotas import is_of_users, quota_group_of
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap

RETURNED_MAX: Final = 1_000
"""The most retained values that are remembered as possibly having reappeared after a deletion. Nobody checks more by
hand, and the list is stored whole. An estimate."""


class ReturnedValues:
    """The values of users' programs that have newly arrived, and are so old that a deletion may be forgotten."""

    __slots__ = ("_retained", "_stamps", "_tombstones_since", "is_unstored")

    def __init__(self, retained: RetainedMap, restored: RestoredState) -> None:
        self._retained = retained
        self._tombstones_since = restored.tombstones_since
        self._stamps = dict(restored.returned)
        """By topic: the value's stamp, and this device's clock when it arrived."""
        self.is_unstored = False

    def on_unknown_topic(self, topic: str, clock: int, present: int) -> None:
        """Record a value that reconciliation has brought for an unknown topic, if its deletion may be forgotten."""
        retained = self._retained
        if clock >= retained.horizon or not is_of_users(quota_group_of(topic)):
            return
        if clock < max(self._tombstones_since, retained.compacted.complete_since(text_hash(topic))):
            if len(self._stamps) >= RETURNED_MAX:
                del self._stamps[next(iter(self._stamps))]
            self._stamps[topic], self.is_unstored = (clock, present), True

    def topics(self) -> tuple[str, ...]:
        """Return the topics whose value has returned within the last ten days, and was neither replaced nor deleted."""
        retained = self._retained
        return tuple(
            topic
            for topic, (clock, arrived) in self._stamps.items()
            if arrived >= retained.horizon
            and (entry := retained.get(topic)) is not None
            and entry.payload
            and entry.clock == clock
        )

    def take_unstored(self) -> dict[str, tuple[int, int]]:
        """Return the stamp and arrival time of each value that may have reappeared after a deletion, for storing."""
        self.is_unstored = False
        return dict(self._stamps)
