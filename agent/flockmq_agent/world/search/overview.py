"""`overview`: the searched ground as any device knows it from the shared tiles, even without the floor plan."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from flockmq_agent.world.search.grid import Block
from flockmq_agent.world.search.tiles import NEVER, newest_in

if TYPE_CHECKING:
    from collections.abc import Generator

    from flockmq_agent.world.floor.view import Floor


class Overview(NamedTuple):
    """The search of one floor at one moment."""

    x_m: float
    y_m: float
    """The south-west corner of the cells."""
    cell_m: float
    columns: int
    rows: int
    searched: bytes
    """A bit for each cell, row by row from the south, the highest bit of a byte first."""
    left: float
    """The share of the ground that is unsearched, from 0 to 1."""
    kinds: tuple[str, ...]
    unsearched_s: float


def overview(floor: Floor, now_ns: int) -> Generator[None, None, Overview | None]:
    """Return the search on a floor; None if no device has shared one.

    If devices search for different kinds or times, it is that of the device which has shared last.
    It yields after each tile, so that the caller can pause: a hectare with five robots takes 6 ms (measured).
    """
    if not floor.searched:
        return None
    tile = max(floor.searched.values(), key=lambda shared: shared.published_ns).tile
    cell_m, block = tile.grid.cell_m, Block(*tile.grid.block)
    newest_s = np.full((block.rows, block.columns), NEVER)
    for shared in list(floor.searched.values()):
        if common := block.common(Block(*shared.tile.block)):
            part = newest_s[common.within(block)]
            np.maximum(part, newest_in(common, cell_m, frozenset(tile.kinds), [shared]), out=part)
        yield
    searched = newest_s >= now_ns / 1e9 - tile.unsearched_s
    return Overview(
        (block.column - 0.5) * cell_m, (block.row - 0.5) * cell_m, cell_m, block.columns, block.rows,
        np.packbits(searched).tobytes(), max(1 - int(searched.sum()) / tile.grid.open_cells, 0.0),
        tile.kinds, tile.unsearched_s,
    )  # fmt: skip
