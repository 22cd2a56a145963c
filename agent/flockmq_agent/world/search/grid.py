"""`Grid`: the cells into which a search divides the ground within a floor plan's walls."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np

from flockmq_agent.contract.payloads.floor import SEARCH_TILE_CELLS, SEARCH_TILES_MAX, SearchGrid
from flockmq_agent.world.floor.places import PLACE_M
from flockmq_agent.world.floor.raster import Window, bounds_of, filled

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from flockmq_agent.contract.payloads.floor import Coverage, Point, Polygon
    from flockmq_agent.world.floor.hall import Hall

Mask: TypeAlias = "NDArray[np.bool_]"
Cells: TypeAlias = int
"""Some cells of a grid, with a bit for each of its cells in row-major order."""
Times: TypeAlias = "NDArray[np.float64]"
"""For each cell, when it was last searched: in seconds on the device's monotonic clock, or minus infinity."""
CELLS_M: Final = (0.5, 1.0)
"""The sides that a cell may have. A grid takes the first with which it fits into `SEARCH_TILES_MAX` tiles."""


class GridError(Exception):
    """A floor plan cannot be searched. The text says why, and what to do."""


class Block(NamedTuple):
    """A rectangle of cells. The cell (0, 0) has its centre at the origin, and rows run from south to north."""

    column: int
    row: int
    columns: int
    rows: int

    def common(self, other: Block) -> Block | None:
        """Return the cells that are also in another block; None if there are none."""
        column, row = max(self.column, other.column), max(self.row, other.row)
        columns = min(self.column + self.columns, other.column + other.columns) - column
        rows = min(self.row + self.rows, other.row + other.rows) - row
        return Block(column, row, columns, rows) if columns > 0 and rows > 0 else None

    def within(self, outer: Block) -> tuple[slice, slice]:
        """Return the index of this block in an array of a block that contains it."""
        row, column = self.row - outer.row, self.column - outer.column
        return slice(row, row + self.rows), slice(column, column + self.columns)


class Grid:
    """The cells of one floor plan. It consists of whole places.

    Attributes:
        is_open: For each cell, whether it needs a search: it is within the walls, and touches no wall or solid.
        per_place: The number of cells along the side of a place.
        tiles: The blocks in which the searched ground is shared.

    Raises:
        GridError: The floor plan has no walls, or is too large.
    """

    def __init__(self, hall: Hall) -> None:
        if hall.walls is None:
            raise GridError(
                "the floor plan has no walls, so the ground to search is unknown; give its outline as walls in "
                "[floor], or with `flockmq hall set FILE`"
            )
        self.cell_m, self.block = _extent(hall.walls)
        self.per_place = round(PLACE_M / self.cell_m)
        column, row, columns, rows = self.block
        side = SEARCH_TILE_CELLS
        self.tiles = [
            Block(column + east, row + north, min(side, columns - east), min(side, rows - north))
            for north in range(0, rows, side)
            for east in range(0, columns, side)
        ]
        self.is_open: Mask = np.zeros((rows, columns), bool)
        for tile in self.tiles:
            cells = hall.open_cells(Window(tile.column, tile.row, side, self.cell_m))
            mask = _unpacked(cells, side * side).reshape(side, side)
            self.is_open[tile.within(self.block)] = mask[: tile.rows, : tile.columns]
        if not self.is_open.any():
            raise GridError(
                f"no square of {self.cell_m} m is free of walls and solids; give the floor plan in metres"
            )
        self._open = int.from_bytes(
            np.packbits(self.is_open, bitorder="little").tobytes(), "little"
        )
        self.stated = SearchGrid(self.cell_m, self.block, int(self.is_open.sum()))

    def covered(self, coverage: Coverage) -> Cells:
        """Return the open cells whose centres a coverage contains."""
        cells = self._filled(coverage.outline) & self._open
        for spot in coverage.blind if cells else ():
            cells &= ~self._filled(spot)
        return cells

    def around(self, point: Point) -> Cells:
        """Return the cells whose centres are less than a cell away from a point."""
        column, row, columns, rows = self.block
        east, north = point[0] / self.cell_m - column, point[1] / self.cell_m - row
        return sum(
            1 << y * columns + x
            for y in {math.floor(north), math.ceil(north)}
            for x in {math.floor(east), math.ceil(east)}
            if 0 <= x < columns and 0 <= y < rows and math.hypot(x - east, y - north) < 1
        )

    def _filled(self, polygon: Polygon) -> Cells:
        (column, row, columns, rows), cell_m = self.block, self.cell_m
        return filled([(y / cell_m - row, x / cell_m - column) for x, y in polygon], rows, columns)


def numbers_of(cells: Cells) -> NDArray[np.intp]:
    """Return the indices of at least one cell in a flat array of their grid."""
    first = (cells & -cells).bit_length() - 1
    return _unpacked(cells >> first, cells.bit_length() - first).nonzero()[0] + first


def _extent(walls: Polygon) -> tuple[float, Block]:
    """Return the side of a cell, and the cells of the places around the walls. Raises GridError."""
    bounds = bounds_of(walls)
    for cell_m in CELLS_M:
        per_place = round(PLACE_M / cell_m)
        west, south = (math.floor(m / PLACE_M) * per_place for m in bounds[:2])
        east, north = (math.ceil(m / PLACE_M) * per_place for m in bounds[2:])
        across, up = (math.ceil(n / SEARCH_TILE_CELLS) for n in (east - west, north - south))
        if across * up <= SEARCH_TILES_MAX:
            return cell_m, Block(west, south, east - west, north - south)
    raise GridError(
        f"the walls span {bounds[2] - bounds[0]:.0f} by {bounds[3] - bounds[1]:.0f} m, which is too much to search; "
        f"keep them within {SEARCH_TILES_MAX} squares of {SEARCH_TILE_CELLS * CELLS_M[-1]:.0f} m, such as 380 by 380 m"
    )


def _unpacked(cells: int, count: int) -> Mask:
    packed = np.frombuffer(cells.to_bytes((count + 7) // 8, "little"), np.uint8)
    return np.unpackbits(packed, count=count, bitorder="little").view(bool)
