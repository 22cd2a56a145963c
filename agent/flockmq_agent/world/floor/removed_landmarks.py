"""`RemovedLandmarks`: remembers where and when landmarks were deleted, so that older evidence cannot restore them.

The mesh's tombstone protects only the deleted id, and only from earlier writes. But a late frame may lead to a later
write, and the other side of a split network may know the object under another id. Such a landmark is *outdated*: it
arrives after the deletion, is at the same place, and was detected before. Each device that knew the deleted landmark
deletes it too (`operations/targets.py`). This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.floor import Landmark  # noqa: TC001 - msgspec reads it
from flockmq_agent.world.floor.twins import CROWD_MAX, LandmarkGrid, cell_of, objects_among

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point

REMOVED_MAX: Final = 4_096
"""Maximum deletions that are remembered, in 4 MB: those of a split of twenty minutes at 200 a minute."""


class Removal(NamedTuple):
    """The deletion of a landmark."""

    object: str
    landmark: Landmark
    at_ms: int
    """The fleet's time of the deletion."""
    heard_ns: int = 0
    """When this device learnt of it."""


class RemovedLandmarks:
    """The latest deletions that one device knows of."""

    def __init__(self) -> None:
        self._by_id: dict[str, Removal] = {}
        self._grid = LandmarkGrid()
        self.suspects: dict[str, tuple[Landmark, int]] = {}
        """By id: the landmarks that may be outdated, and when their objects were detected."""

    def get(self, object_id: str) -> Removal | None:
        """Return the deletion of a landmark; None if there was none, or the landmark was found again."""
        return self._by_id.get(object_id)

    def add(self, removal: Removal) -> None:
        """Remember a deletion. The oldest one gives way, of all or of a crowded place."""
        self._forget(removal.object)
        if len(here := self._grid.cells.get(cell_of(removal.landmark), ())) >= CROWD_MAX:
            self._forget(next(iter(here)))
        elif len(self._by_id) >= REMOVED_MAX:
            self._forget(next(iter(self._by_id)))
        self._by_id[removal.object] = removal
        self._grid.add(removal.object, removal.landmark)

    def near(self, object_id: str, frame: str, kind: str, place: Point) -> list[Removal]:
        """Return the deletions of an id, and of landmarks of a class around a place."""
        ids = {object_id, *(key for key, _ in self._grid.near(frame, kind, place))}
        return [self._by_id[key] for key in ids if key in self._by_id]

    def note_arrival(self, object_id: str, landmark: Landmark, written_ms: int) -> None:
        """Note a landmark that has arrived."""
        seen_ms = landmark.seen_ms or written_ms
        if (removal := self._by_id.get(object_id)) and seen_ms > removal.at_ms:
            self._forget(object_id)
        near = self.near(object_id, landmark.frame, landmark.kind, landmark.position)
        if any(seen_ms <= removal.at_ms for removal in near):
            self.suspects[object_id] = landmark, seen_ms
        else:
            self.suspects.pop(object_id, None)

    def outdated(self, stored: LandmarkGrid) -> list[str]:
        """Return the ids of the outdated landmarks among those that are `stored`, and acquit the other suspects.

        Deleted and stored landmarks are grouped together, so that a deletion spares the neighbour of its object.
        """
        found, seeds = [], {key: landmark for key, (landmark, _) in self.suspects.items()}
        for members in objects_among(seeds, stored, self._grid):
            removed_ms = max(
                self._by_id[key].at_ms if key in self._by_id else -1 for key in members
            )
            found += [
                key for key in members if key in seeds and self.suspects[key][1] <= removed_ms
            ]
        self.suspects = {key: self.suspects[key] for key in found}
        return found

    def _forget(self, object_id: str) -> None:
        if removal := self._by_id.pop(object_id, None):
            self._grid.remove(object_id, removal.landmark)
