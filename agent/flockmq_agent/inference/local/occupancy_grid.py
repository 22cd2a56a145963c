"""An occupancy grid around a device: 1 where an object is, 0 where observers see none, and -1 where nobody looks.

The grid is a view from above with the device at its centre, facing up: row 0 is farthest ahead, and column 0 farthest
to the left. A cell is watched if its centre is. Polygons are filled by the even-odd rule into one integer with a bit
for each cell, which takes time for each row that an edge crosses, and not for each cell.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Coverage, Polygon, Pose
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.world.values.floor_values import FloorMoment

__all__ = ["OccupancyGrid"]


class OccupancyGrid(NamedTuple):
    """The input source `{ grid = [rows, columns], cell_m = ... }`."""

    shape: tuple[int, int]
    cell_m: float
    kinds: frozenset[str]
    """Empty for objects of all kinds."""

    def values(self, moment: FloorMoment) -> FloatArray:
        """Return the grid. The device must have a pose."""
        assert moment.pose is not None
        rows, columns = self.shape
        cells, watched = rows * columns, 0
        for coverage in moment.floor.coverages:
            if watched.bit_count() < cells and self._detects_kinds(coverage):
                seen = self._filled(coverage.outline, moment.pose) & ~watched
                for spot in coverage.blind if seen else ():
                    seen &= ~self._filled(spot, moment.pose)
                watched |= seen
        packed = np.frombuffer(watched.to_bytes(cells // 8 + 1, "little"), np.uint8)
        bits = np.unpackbits(packed, count=cells, bitorder="little")
        grid: FloatArray = np.subtract(bits, 1, dtype=np.float32).reshape(self.shape)
        for each in moment.nearby(self.kinds):
            row = rows / 2 - each.ahead_m / self.cell_m
            column = columns / 2 - each.left_m / self.cell_m
            if 0 <= row < rows and 0 <= column < columns:
                grid[int(row), int(column)] = 1
        return grid

    def _detects_kinds(self, coverage: Coverage) -> bool:
        return not coverage.kinds or self.kinds.issubset(coverage.kinds)

    def _filled(self, polygon: Polygon, pose: Pose) -> int:
        """Return the cells whose centres are in a polygon, as bits in row-major order."""
        (rows, columns), (own_x, own_y, heading) = self.shape, pose
        cos, sin = math.cos(heading) / self.cell_m, math.sin(heading) / self.cell_m
        # In these coordinates, the centres of cells are at whole numbers.
        points = [
            (
                (rows - 1) / 2 - (x - own_x) * cos - (y - own_y) * sin,
                (columns - 1) / 2 - (y - own_y) * cos + (x - own_x) * sin,
            )
            for x, y in polygon
        ]
        bits, whole_row = 0, (1 << columns) - 1
        for (row1, column1), (row2, column2) in zip(points, [*points[1:], points[0]], strict=True):
            top, bottom = (row1, row2) if row1 < row2 else (row2, row1)
            if bottom <= 0 or top > rows - 1 or top == bottom or column1 <= 0 >= column2:
                continue
            slope = (column2 - column1) / (row2 - row1)
            for row in range(max(math.ceil(top), 0), min(math.ceil(bottom), rows)):
                before = math.ceil(column1 + (row - row1) * slope)
                if before > 0:
                    bits ^= (whole_row if before >= columns else (1 << before) - 1) << row * columns
        return bits
