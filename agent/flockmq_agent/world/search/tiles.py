"""Converts between the times at which cells were searched and the tiles in which devices share them."""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.contract.payloads.floor import SEARCH_AGE_STEPS, SearchedTile
from flockmq_agent.world.search.grid import Block

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import SearchGrid
    from flockmq_agent.world.floor.shared_tiles import SharedTile
    from flockmq_agent.world.search.grid import Times

NEVER: Final = -np.inf


def tile_of(
    grid: SearchGrid, kinds: frozenset[str], unsearched_s: float, block: Block, ages_s: Times
) -> SearchedTile:
    """Return the tile for a block's ages. They are rounded up, so that no cell seems newer than it is."""
    steps = np.maximum(np.ceil(ages_s * (SEARCH_AGE_STEPS / unsearched_s)), 1)
    ages = np.where(steps <= SEARCH_AGE_STEPS, steps, 0).astype(np.uint8)
    return SearchedTile(
        grid, tuple(sorted(kinds)), unsearched_s, block, zlib.compress(ages.tobytes())
    )


def counts_for(tile: SearchedTile, kinds: frozenset[str]) -> bool:
    """Return whether the scans behind a tile would have found all of some kinds."""
    return kinds.issubset(tile.kinds)


def newest_in(
    block: Block, cell_m: float, kinds: frozenset[str], tiles: Iterable[SharedTile]
) -> Times:
    """Return when each cell of a block was last searched for some kinds, according to some tiles."""
    newest = np.full((block.rows, block.columns), NEVER)
    for tile, published_ns in tiles:
        own = Block(*tile.block)
        if (common := own.common(block)) and tile.grid.cell_m == cell_m and counts_for(tile, kinds):
            steps = np.frombuffer(tile.steps(), np.uint8).reshape(own.rows, own.columns)
            times_s = published_ns / 1e9 - np.arange(256) * (tile.unsearched_s / SEARCH_AGE_STEPS)
            times_s[0] = NEVER
            part = newest[common.within(block)]
            np.maximum(part, times_s[steps[common.within(own)]], out=part)
    return newest
