"""An occupancy grid around a device: 1 where an object is, 0 where observers see none, and -1 where nobody looks.

The grid is a view from above with the device at its centre, facing up: row 0 is farthest ahead, and column 0 farthest
to the left. A cell is watched if its centre is. An object marks every place at which it may be.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from flockmq_agent.world.floor.coverage import watched_cells
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.raster import filled

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Polygon, Pose
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.world.values.floor_values import FloorMoment


class OccupancyGrid(NamedTuple):
    """The input source `{ grid = [rows, columns], cell_m = ... }`."""

    shape: tuple[int, int]
    cell_m: float
    kinds: frozenset[str]
    """The kinds of object that mark a cell as occupied; empty for all kinds."""

    @property
    def sector(self) -> Sector:
        """The circle that contains the grid."""
        return Sector(math.hypot(*self.shape) * self.cell_m / 2)

    def values(self, moment: FloorMoment) -> FloatArray:
        """Return the grid around the device's pose."""
        pose = moment.pose
        assert pose is not None, "the caller has checked it"
        rows, columns = self.shape
        cells, floor = rows * columns, moment.floor
        circle = Circle(pose[:2], self.sector.range_m + self.cell_m)
        raster = _Raster(self.shape, self.cell_m, pose)
        watched = watched_cells(raster, floor.views_of(circle), self.kinds or [None])
        packed = np.frombuffer(watched.to_bytes(cells // 8 + 1, "little"), np.uint8)
        bits = np.unpackbits(packed, count=cells, bitorder="little")
        grid: FloatArray = np.subtract(bits, 1, dtype=np.float32).reshape(self.shape)
        for cautious in floor.without_body(floor.cautious_in(circle, self.kinds)):
            for place in cautious.places(moment.now_ns):
                ahead_m, left_m = to_pose(pose, *place)
                row, column = rows / 2 - ahead_m / self.cell_m, columns / 2 - left_m / self.cell_m
                if 0 <= row < rows and 0 <= column < columns:
                    grid[int(row), int(column)] = 1
        return grid


class _Raster(NamedTuple):
    """The cells of a grid at one pose, as bits in row-major order."""

    shape: tuple[int, int]
    cell_m: float
    pose: Pose

    @property
    def everything(self) -> int:
        return (1 << math.prod(self.shape)) - 1

    def mask(self, polygon: Polygon) -> int:
        (rows, columns), (own_x, own_y, heading) = self.shape, self.pose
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
