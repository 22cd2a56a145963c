"""`FrameState`: the tracks and landmarks of one coordinate frame, with lazily updated indices. It does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.index import Patch, SpatialIndex
from flockmq_agent.world.floor.objects import FusionCache
from flockmq_agent.world.floor.view import FloorInputs
from flockmq_agent.world.views.view import View

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Landmark
    from flockmq_agent.world.floor.index import PatchKey

TILE_M: Final = 16.0
"""The side of a tile of the landmark index. 10,000 landmarks on 200 by 100 m make about 100 tiles with 100 each."""


class FrameState:
    """The tracks and landmarks of one frame."""

    def __init__(self) -> None:
        self._tracks = self._remembered = SpatialIndex()
        self._changes: dict[PatchKey, Patch | None] = {}
        self._landmarks: View[str, tuple[Landmark, int]] = View()
        self._same_as: View[str, str] = View()
        self._tiles: dict[PatchKey, dict[str, Landmark]] = {}
        self._changed_tiles: set[PatchKey] = set()
        self._fusions = FusionCache()

    def set_patch(self, key: PatchKey, patch: Patch | None) -> None:
        """Replace the group of tracks under a key, or remove it if `patch` is None."""
        self._changes[key] = patch
        if patch is None and key not in self._tracks.patches:
            del self._changes[key]

    def set_landmark(
        self, object_id: str, shown: tuple[Landmark, int] | None, same_as: str | None = None
    ) -> None:
        """Replace a landmark and its time of arrival, or remove it. `same_as` is the twin that is shown instead."""
        if self._same_as.get(object_id) != same_as:
            self._same_as.set(object_id, same_as)
        if (before := self._landmarks.get(object_id)) is shown:
            return
        self._landmarks.set(object_id, shown)
        if before is not None:
            del self._tiles[tile := _tile_of(before[0])][object_id]
            if not self._tiles[tile]:
                del self._tiles[tile]
            self._changed_tiles.add(tile)
        if shown is not None:
            self._tiles.setdefault(tile := _tile_of(shown[0]), {})[object_id] = shown[0]
            self._changed_tiles.add(tile)

    def inputs(self) -> FloorInputs | None:
        """Return a copy; None if the frame is empty."""
        if self._changes:
            self._tracks, self._changes = self._tracks.updated(self._changes), {}
        if self._changed_tiles:
            tiles = {
                tile: Patch.of_landmarks(self._tiles[tile]) if tile in self._tiles else None
                for tile in self._changed_tiles
            }
            self._remembered, self._changed_tiles = self._remembered.updated(tiles), set()
        if not (self._tracks.patches or self._tiles):
            return None
        landmarks, same_as = self._landmarks.frozen(), self._same_as.frozen()
        return FloorInputs(self._tracks, self._remembered, landmarks, same_as, self._fusions)


def _tile_of(landmark: Landmark) -> PatchKey:
    return landmark.position[0] // TILE_M, landmark.position[1] // TILE_M
