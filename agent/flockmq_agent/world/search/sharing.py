"""`Sharing`: decides when a device publishes or deletes a tile of searched ground.

A device's tile has the cells for which it knows a much newer scan than the other devices' tiles do. So the fleet stores
each cell about once, however many robots have seen it, and a robot that stands writes rarely. A device also shares the
scans that it has received, but later, by when their own device has usually done so. That restores the ground of a
robot that has crashed, or has been removed from the fleet.
"""

from __future__ import annotations

import math
import zlib
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.contract.payloads.floor import SEARCH_AGE_STEPS, SEARCH_TILES_MAX
from flockmq_agent.world.search.tiles import NEVER, newest_in, tile_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.payloads.floor import SearchedTile
    from flockmq_agent.world.search.ground import SearchedGround

OWN_DELAY_S: Final = 5.0
"""How long a tile waits after the device's own scan, which limits disk writes. Nearby robots get each scan at once."""
OTHERS_DELAY_S: Final = 20.0
"""How long a tile waits after any other change. Each device adds up to as much again, so that they take turns."""
NEWS_STEPS: Final = 4
"""By how many steps of its age a cell must have become newer to be shared again: an eighth of `unsearched_s`."""
NEWS_S_MIN: Final = 3.0
"""The least such time. It is more than the error in the age of a shared tile."""
TILE_NAMES: Final = tuple(f"--searched-{number}" for number in range(SEARCH_TILES_MAX))
"""The last levels of the tiles' topics. No frame's level begins with a hyphen."""


class Sharing:
    """The tiles that one device shares of one grid."""

    def __init__(self, device: str, ground: SearchedGround, unsearched_s: float) -> None:
        self._device, self.ground, self._unsearched_s = device, ground, unsearched_s
        self._news_s = max(NEWS_STEPS * unsearched_s / SEARCH_AGE_STEPS, NEWS_S_MIN)
        self._others_delay_s = OTHERS_DELAY_S * (1 + zlib.crc32(device.encode()) / 2**32)
        self._due_s: dict[int, float] = {}
        """By tile number: when it is compared with what the fleet has."""
        # The tiles from before a restart are about to be replaced.
        grid = ground.grid
        own = [shared for (of, _), shared in ground.tiles.items() if of == device]
        earlier_s = newest_in(grid.block, grid.cell_m, ground.kinds, own)
        np.maximum(ground.heard_s, earlier_s, out=ground.heard_s, where=grid.is_open)

    @property
    def names(self) -> tuple[str, ...]:
        """The names that the tiles of this grid may have."""
        return TILE_NAMES[: len(self.ground.grid.tiles)]

    def changes(self, now_s: float) -> Iterator[tuple[str, SearchedTile | None]]:
        """Yield the tiles to publish now, by name; None deletes one. One that is not published comes again."""
        for number, is_own in self.ground.changed.items():
            due_s = now_s + (OWN_DELAY_S if is_own else self._others_delay_s)
            self._due_s[number] = min(self._due_s.get(number, math.inf), due_s)
        self.ground.changed.clear()
        for number in [number for number, due_s in self._due_s.items() if due_s <= now_s]:
            self._due_s[number] = now_s + self._unsearched_s  # by when all its cells are too old
            for change in self._change_of(number, now_s):
                self._due_s[number] = now_s + self._others_delay_s
                yield change

    def _change_of(self, number: int, now_s: float) -> Iterator[tuple[str, SearchedTile | None]]:
        ground, grid, name = self.ground, self.ground.grid, TILE_NAMES[number]
        block, own = grid.tiles[number], ground.tiles.get((self._device, name))
        tiles = ground.tiles.items()
        before = [shared for (of, _), shared in tiles if of < self._device]
        after = [shared for (of, _), shared in tiles if of > self._device]
        before_s, after_s, own_s = (
            newest_in(block, grid.cell_m, ground.kinds, some)
            for some in (before, after, [own] if own else [])
        )
        # Two devices must not leave a cell to each other at once, so the first by name yields only to a newer scan.
        after_s[after_s <= own_s + self._news_s + NEWS_S_MIN] = NEVER
        heard_s, since_s = ground.heard_s[block.within(grid.block)], now_s - self._unsearched_s
        needed = (heard_s > np.maximum(before_s, after_s) + self._news_s) & (heard_s >= since_s)
        has_news = (needed & (heard_s > np.maximum(own_s, since_s) + self._news_s)).any()
        if not needed.any():
            if own:
                yield name, None
        elif has_news or 2 * needed.sum() < (own_s > NEVER).sum():
            ages_s = np.where(needed, now_s - heard_s, np.inf)
            yield name, tile_of(grid.stated, ground.kinds, self._unsearched_s, block, ages_s)
