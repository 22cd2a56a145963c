"""`LandmarkStore`: the landmarks that a device holds, and the map's share of them. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.world.floor.removed_landmarks import RemovedLandmarks
from flockmq_agent.world.floor.twins import LandmarkGrid, cell_of, objects_among

if TYPE_CHECKING:
    from collections import defaultdict

    from flockmq_agent.contract.payloads.floor import Landmark
    from flockmq_agent.world.floor.frame import FrameState
    from flockmq_agent.world.floor.twins import Cell


class LandmarkStore:
    """The landmarks of all frames.

    Args:
        frames: The state of each frame. It gets one landmark for each object, and the ids of that landmark's twins.
    """

    def __init__(self, frames: defaultdict[str, FrameState]) -> None:
        self._frames = frames
        self.stored: dict[str, tuple[Landmark, int]] = {}
        """By id: each landmark and its time of arrival, including the twins that the map does not show."""
        self.grid = LandmarkGrid()
        self.removed = RemovedLandmarks()
        self.changed: set[Cell] = set()
        """The cells that have changed since the last call of `show`."""

    def set(self, object_id: str, landmark: Landmark | None, now_ns: int) -> Landmark | None:
        """Replace a landmark or remove it, and return the previous one. Call `show` before reading a frame."""
        before, _ = self.stored.pop(object_id, (None, 0))
        self.removed.suspects.pop(object_id, None)
        if before is not None:
            self.grid.remove(object_id, before)
            self._frames[before.frame].set_landmark(object_id, None)
            self.changed.add(cell_of(before))
        if landmark is not None:
            self.stored[object_id] = landmark, now_ns
            self.grid.add(object_id, landmark)
            self.changed.add(cell_of(landmark))
        return before

    def show(self) -> None:
        """Group the landmarks around each change again, and update their frames."""
        for senior, *twins in objects_among(self.grid.around(self.changed), self.grid):
            frame = self._frames[self.stored[senior][0].frame]
            frame.set_landmark(senior, self.stored[senior])
            for twin in twins:
                frame.set_landmark(twin, None, same_as=senior)
        self.changed.clear()
