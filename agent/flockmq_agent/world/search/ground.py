"""`SearchedGround`: when each cell of a floor plan was last searched, as one device knows it.

A cell's time is the latest that any scan or shared tile gives it. So the order of messages does not matter, and the
sides of a split merge what they know. The memory depends only on the floor plan: 4 MB at most.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.world.search.grid import Block, numbers_of
from flockmq_agent.world.search.tiles import NEVER, newest_in

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.shared_tiles import Tiles
    from flockmq_agent.world.search.grid import Cells, Grid, Times


class SearchedGround:
    """The times of a grid's cells for some kinds.

    Attributes:
        heard_s: The times from the scans that this device has made or received.
        places: The grid's places, as a block whose units are places.
        oldest_s: For each place, the earliest time of its cells; infinity if none needs a search.
        tiles: The shared tiles, by device and name.
        changed: By tile number: whether a scan of this device is among its changes. The reader empties it.
    """

    def __init__(self, grid: Grid, kinds: frozenset[str]) -> None:
        self.grid, self.kinds = grid, kinds
        self.heard_s: Times = np.full(grid.is_open.shape, NEVER)
        self._known_s: Times = np.where(grid.is_open, NEVER, np.inf)
        self.places = Block(*(cells // grid.per_place for cells in grid.block))
        self.oldest_s: Times = np.empty((self.places.rows, self.places.columns))
        self.tiles: Tiles = {}
        self.changed: dict[int, bool] = {}
        # By their indices in flat arrays: the cells of each place, and the place and the tile of each cell.
        side, (_, _, columns, rows) = grid.per_place, self.places
        numbers = np.arange(grid.is_open.size, dtype=np.int32).reshape(rows, side, columns, side)
        self._cells_of = numbers.swapaxes(1, 2).reshape(rows * columns, side * side)
        self._place_of = np.empty(grid.is_open.size, np.int32)
        self._place_of[self._cells_of] = np.arange(rows * columns)[:, None]
        self._tile_of = np.empty(grid.is_open.shape, np.uint8)
        for number, tile in enumerate(grid.tiles):
            self._tile_of[tile.within(grid.block)] = number
        self._note_change(numbers.ravel(), is_own=False)

    def add_scan(self, cells: Cells, at_s: float, *, is_own: bool) -> float:
        """Note that some open cells were searched. Return the earliest time that any of them had before."""
        if not cells:
            return math.inf
        numbers = numbers_of(cells)
        before_s = self._known_s.take(numbers)
        self._known_s.put(numbers, np.maximum(before_s, at_s))
        self.heard_s.put(numbers, np.maximum(self.heard_s.take(numbers), at_s))
        self._note_change(numbers, is_own=is_own)
        return float(before_s.min())

    def set_tiles(self, tiles: Tiles) -> None:
        """Replace the shared tiles. What only a deleted tile has said is forgotten."""
        if tiles is self.tiles:
            return
        before, self.tiles, grid = self.tiles, tiles, self.grid
        blocks = {
            Block(*shared.tile.block)
            for these, others in ((before, tiles), (tiles, before))
            for key, shared in these.items()
            if shared is not others.get(key)
        }
        for block in filter(None, map(grid.block.common, blocks)):
            index = block.within(grid.block)
            shared_s = newest_in(block, grid.cell_m, self.kinds, tiles.values())
            known_s = np.maximum(shared_s, self.heard_s[index])
            self._known_s[index] = np.where(grid.is_open[index], known_s, np.inf)
            rows, columns = np.ogrid[index]
            self._note_change((rows * grid.block.columns + columns).ravel(), is_own=False)

    def unsearched_in(self, column: int, row: int, since_s: float) -> list[Point]:
        """Return the centres of a place's cells that have not been searched since a time."""
        side, cell_m = self.grid.per_place, self.grid.cell_m
        block = Block(column * side, row * side, side, side)
        lines = self._known_s[block.within(self.grid.block)].tolist()
        return [
            ((block.column + east) * cell_m, (block.row + north) * cell_m)
            for north, line in enumerate(lines)
            for east, at_s in enumerate(line)
            if at_s < since_s
        ]

    def share_left(self, since_s: float) -> float:
        """Return the share of the ground that has not been searched since a time."""
        return int((self._known_s < since_s).sum()) / self.grid.stated.open_cells

    def _note_change(self, numbers: NDArray[np.integer], *, is_own: bool) -> None:
        places = self._place_of.take(numbers)
        self.oldest_s.put(places, self._known_s.take(self._cells_of.take(places, 0)).min(1))
        for number in set(self._tile_of.take(numbers).tolist()):
            self.changed[number] = is_own or self.changed.get(number, False)
