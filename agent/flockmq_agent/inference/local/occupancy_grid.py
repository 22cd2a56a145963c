"""An occupancy grid around a device: 1 where an object is, 0 where observers see none, and -1 where nobody looks.

The grid is a view from above with the device at its centre, facing up: row 0 is farthest ahead, and column 0 farthest
to the left. A cell is watched if its centre is. An object marks every place at which it may be.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.raster import filled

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

    @property
    def sector(self) -> Sector:
        """The circle that contains the grid."""
        return Sector(math.hypot(*self.shape) * self.cell_m / 2)

    def values(self, moment: FloorMoment) -> FloatArray:
        """Return the grid. The device must have a pose."""
        assert moment.pose is not None
        rows, columns = self.shape
        cells, watched = rows * columns, 0
        circle = Circle(moment.pose[:2], self.sector.range_m + self.cell_m)
        for coverage in moment.floor.coverages_near(circle):
            if watched.bit_count() < cells and self._detects_kinds(coverage):
                seen = self._filled(coverage.outline, moment.pose) & ~watched
                for spot in coverage.blind if seen else ():
                    seen &= ~self._filled(spot, moment.pose)
                watched |= seen
        packed = np.frombuffer(watched.to_bytes(cells // 8 + 1, "little"), np.uint8)
        bits = np.unpackbits(packed, count=cells, bitorder="little")
        grid: FloatArray = np.subtract(bits, 1, dtype=np.float32).reshape(self.shape)
        for each in moment.places(self.kinds, circle.radius_m):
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
        return filled(points, rows, columns)
