"""`SharedTiles`: the tiles of searched ground that the devices have published. This module does no I/O.

Every device holds them, but only one that searches or shows a search reads them (`world/search/`).
"""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import FloorLayout, SearchedTile


class SharedTile(NamedTuple):
    """A tile, and when it was published, on this device's monotonic clock."""

    tile: SearchedTile
    published_ns: int


Tiles: TypeAlias = "Mapping[tuple[str, str], SharedTile]"
"""By device and name. A change makes a new mapping."""
NO_TILES: Final[Tiles] = MappingProxyType({})
_LONG_AGO_NS: Final = -(2**62)


class SharedTiles:
    """The tiles of all frames."""

    def __init__(self) -> None:
        self.by_frame: dict[str, Tiles] = {}

    def of(self, frame: str) -> Tiles:
        """Return the tiles of a frame."""
        return self.by_frame.get(frame, NO_TILES)

    def set(self, key: tuple[str, str], layout: FloorLayout | None, published_ns: int) -> None:
        """Take the newest message of a (device, name) on `floor/`. A tile without a time counts as old."""
        for frame in [frame for frame, tiles in self.by_frame.items() if key in tiles]:
            tiles = dict(self.by_frame.pop(frame))
            del tiles[key]
            if tiles:
                self.by_frame[frame] = tiles
        if layout is not None and layout.searched is not None:
            shared = SharedTile(layout.searched, published_ns or _LONG_AGO_NS)
            self.by_frame[layout.frame] = {**self.of(layout.frame), key: shared}
