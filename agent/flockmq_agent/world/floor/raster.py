"""Areas of the floor as bit masks, so that their union and difference are single operations on integers.

A mask has a bit for each cell of a grid, in row-major order. A cell belongs to a polygon if its centre does. This
module does no I/O, and needs no numpy.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.floor import Point

Bounds: TypeAlias = tuple[float, float, float, float]
"""A bounding box: its least x, least y, greatest x and greatest y."""
CELL_M: Final = 0.1
"""The side of a cell. A person covers at least three by three of them."""
RADIUS_CELLS_MAX: Final = 250
"""The maximum radius of a grid, in cells. A larger area gets larger cells, which limits a bit mask to 36 KB."""
STEP_CELLS: Final = 16
"""A window moves in steps of this many cells, so that the masks of fixed polygons stay cached while a robot drives."""
BORDER_CELLS: Final = 3
"""The margin of a grid around its circle, in cells. It absorbs rounding and the erosion of `without_slivers`."""


def bounds_of(polygon: Sequence[Point]) -> Bounds:
    """Return the bounding box of a polygon."""
    xs, ys = zip(*polygon, strict=True)
    return min(xs), min(ys), max(xs), max(ys)


def filled(points: Sequence[Point], rows: int, columns: int) -> int:
    """Return the mask of a polygon whose points are (row, column), with the centres of cells at whole numbers.

    The even-odd rule takes time for each row that an edge crosses, and not for each cell.
    """
    ceil, whole_row = math.ceil, (1 << columns) - 1
    first, end = max(ceil(min(points)[0]), 0), min(ceil(max(points)[0]), rows)
    lines, (row2, column2) = [0] * (end - first), points[-1]
    for point in points:
        row1, column1, (row2, column2) = row2, column2, point
        top, bottom = (row1, row2) if row1 < row2 else (row2, row1)
        if bottom <= first or top > end - 1 or top == bottom or column1 <= 0 >= column2:
            continue
        slope = (column2 - column1) / (row2 - row1)
        for row in range(
            ceil(top) if top > first else first, ceil(bottom) if bottom < end else end
        ):
            before = ceil(column1 + (row - row1) * slope)
            if before > 0:
                lines[row - first] ^= whole_row if before >= columns else (1 << before) - 1
    mask = 0
    for line in reversed(lines):
        mask = mask << columns | line
    return mask and mask << first * columns


class Window(NamedTuple):
    """A square grid along the floor's axes. Its first cell is `column` and `row` cells from the origin."""

    column: int
    row: int
    side: int
    cell_m: float

    @classmethod
    def around(cls, x: float, y: float, radius_m: float) -> Window:
        """Return a window that contains a circle. Its size depends on the radius alone."""
        cell_m = max(CELL_M, radius_m / RADIUS_CELLS_MAX)
        half = math.ceil(radius_m / cell_m) + BORDER_CELLS
        column, row = (
            round(metres / cell_m) // STEP_CELLS * STEP_CELLS - half for metres in (x, y)
        )
        return cls(column, row, 2 * half + STEP_CELLS, cell_m)

    @property
    def everything(self) -> int:
        """The mask of all cells."""
        return (1 << self.side * self.side) - 1

    def bit(self, x: float, y: float) -> int:
        """Return the index of the cell that contains a point of the window."""
        row, column = round(y / self.cell_m) - self.row, round(x / self.cell_m) - self.column
        return row * self.side + column

    def point_in(self, mask: int) -> Point:
        """Return the centre of one cell of a mask that is not empty."""
        row, column = divmod(mask.bit_length() - 1, self.side)
        return (self.column + column) * self.cell_m, (self.row + row) * self.cell_m

    def nearest_in(self, mask: int, x: float, y: float) -> Point:
        """Return the centre of the cell of a small mask that is nearest to a point."""
        points = []
        while mask:
            points.append(self.point_in(mask))
            mask ^= 1 << mask.bit_length() - 1
        return min(points, key=lambda point: math.dist(point, (x, y)))

    def mask(self, polygon: Sequence[Point]) -> int:
        """Return the cells of a polygon."""
        column, row, side, cell_m = self
        return filled([(y / cell_m - row, x / cell_m - column) for x, y in polygon], side, side)

    def without_slivers(self, mask: int) -> int:
        """Return the cells of a mask whose eight neighbours are in it too (erosion). Nobody fits into the rest."""
        mask &= mask << 1 & mask >> 1
        return mask & mask << self.side & mask >> self.side

    def grown(self, mask: int) -> int:
        """Return the cells of a mask and their eight neighbours (dilation)."""
        mask |= mask << 1 | mask >> 1
        return mask | mask << self.side | mask >> self.side
