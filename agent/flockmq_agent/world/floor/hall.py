"""`Hall`: the walls, shelves and zones of one frame. It is immutable, and does no I/O.

`Floor.hall` is the hall in force on a device. A changed hall is a new object, so caches may key on its identity.
"""

from __future__ import annotations

import math
from functools import cached_property, lru_cache
from hashlib import blake2b
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.geometry import cross_product, depth_in, shape_of, sides_of
from flockmq_agent.world.floor.raster import CELL_M, Bounds, Window, bounds_of, filled

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Point, Polygon

TILE_M: Final = 8.0
"""The side of a tile of the spatial index of shelves. The grid around a robot touches about nine tiles."""
TILES_MAX: Final = 256
"""Maximum index tiles for one shelf. A larger shelf is not indexed, and each query checks its bounding box."""
BOXES_PER_TILE: Final = 8
"""How many bounding boxes can be checked in the time that one tile takes (an estimate)."""
WINDOWS_MAX: Final = 16
"""Maximum cached masks of the cells free of walls and shelves: a few for each command of a device, 1.2 MB at most."""
DEPTH_M_MAX: Final = 5.0
"""How far the search for free floor reaches from a point in a shelf. An object that is deeper inside stops no robot."""


class Shelf(NamedTuple):
    """Something on which nobody can stand and through which nobody sees or walks: a shelf, a pillar, a partition."""

    outline: Polygon
    height_m: float = math.inf
    """The shelf's height. A camera that is higher sees the ground behind the shelf."""


class Hall:
    """The walls, shelves and zones of one frame.

    Attributes:
        walls: The outline of the hall; None if it has none.
        shelves: They may touch, overlap, and be arbitrarily thin.
        zones: The site's zones by name. `Floor.outlines` adds those that single devices define.
        is_confirmed: False if the operator who saved the hall is revoked. No ground of the frame is watched then.
    """

    def __init__(
        self,
        walls: Polygon | None = None,
        shelves: Iterable[Shelf] = (),
        zones: Mapping[str, Polygon] = MappingProxyType({}),
        *,
        is_confirmed: bool = True,
    ) -> None:
        self.walls: Final = walls
        self.shelves: Final = tuple(shelves)
        self.zones: Final[Mapping[str, Polygon]] = MappingProxyType(dict(zones))
        self.is_confirmed: Final = is_confirmed
        self._bounds = [bounds_of(shelf.outline) for shelf in self.shelves]
        self._tiles: dict[tuple[int, int], list[int]] = {}
        self._large: list[int] = []
        for number, bounds in enumerate(self._bounds):
            if (tiles := _tiles_of(bounds, TILES_MAX)) is None:
                self._large.append(number)
            for tile in tiles or ():
                self._tiles.setdefault(tile, []).append(number)

    @property
    def is_open(self) -> bool:
        """Whether there are neither walls nor shelves."""
        return self.walls is None and not self.shelves

    @cached_property
    def digest(self) -> str:
        """A short hash of the hall's walls and shelves; empty if it has neither."""
        shelves = sorted((shape_of(shelf.outline), float(shelf.height_m)) for shelf in self.shelves)
        text = repr((self.walls and shape_of(self.walls), shelves))
        return "" if self.is_open else blake2b(text.encode(), digest_size=4).hexdigest()

    def shelves_in(self, bounds: Bounds) -> list[Shelf]:
        """Return the shelves whose bounding boxes touch a box. Distant shelves cost no time."""
        return [self.shelves[number] for number in self.numbers_in(bounds)]

    def numbers_in(self, bounds: Bounds) -> list[int]:
        """Return the indices of those shelves in `shelves`."""
        numbers: Iterable[int] = range(len(self.shelves))
        most = len(self.shelves) // BOXES_PER_TILE
        if most and (tiles := _tiles_of(bounds, most)) is not None:
            numbers = sorted({*self._large}.union(*(self._tiles.get(tile, ()) for tile in tiles)))
        return [number for number in numbers if boxes_touch(self._bounds[number], bounds)]

    def is_clear(self, start: Point, end: Point, margin_m: float) -> bool:
        """Return True if a quick test proves that a line keeps a margin from all outlines. False is inconclusive."""
        (x1, y1), (x2, y2) = start, end
        west, east = min(x1, x2) - margin_m, max(x1, x2) + margin_m
        south, north = min(y1, y2) - margin_m, max(y1, y2) + margin_m
        outlines = [shelf.outline for shelf in self.shelves_in((west, south, east, north))]
        for outline in [self.walls, *outlines] if self.walls else outlines:
            x4, y4 = outline[-1]
            for corner in outline:
                x3, y3, (x4, y4) = x4, y4, corner
                if x3 < west > x4 or x3 > east < x4 or y3 < south > y4 or y3 > north < y4:
                    continue
                line, side = (start, end), ((x3, y3), corner)
                if not (_is_beside(line, side, margin_m) or _is_beside(side, line, margin_m)):
                    return False
        return True

    def open_cells(self, window: Window) -> int:
        """Return the cells of a window on which somebody can stand.

        Each cell that an outline touches is closed. So even the thinnest partition leaves no gap, also for diagonal
        steps, and a shelf grows by at most half a cell.
        """
        return _open_cells(self, window)

    def walkable_cells(self, window: Window) -> int:
        """Return the cells free of walls and shelves, except gaps of up to two cells, into which nobody fits."""
        return _walkable_cells(self, window)

    def depth_m(self, x: float, y: float) -> float:
        """Return the distance from a point to the nearest walkable floor, accurate to a cell; 0 if it is on it."""
        near_m = 3 * CELL_M
        is_inside = self.walls is None or depth_in(self.walls, x, y) > near_m
        if is_inside and not self.shelves_in((x - near_m, y - near_m, x + near_m, y + near_m)):
            return 0.0
        window = Window.around(x, y, DEPTH_M_MAX)
        walkable, around = self.walkable_cells(window), 1 << window.bit(x, y)
        if around & walkable:
            return 0.0
        for _ in range(round(DEPTH_M_MAX / CELL_M)):
            if free := (around := window.grown(around)) & walkable:
                return math.dist((x, y), window.nearest_in(free, x, y))
        return DEPTH_M_MAX


def _tiles_of(bounds: Bounds, most: int) -> list[tuple[int, int]] | None:
    """Return the tiles that a box touches; None if there are more than `most`."""
    west, south, east, north = (edge_m // TILE_M for edge_m in bounds)
    if not (east - west + 1) * (north - south + 1) <= most:  # an infinite box gives NaN
        return None
    rows = range(int(south), int(north) + 1)
    return [(column, row) for column in range(int(west), int(east) + 1) for row in rows]


def _is_beside(line: tuple[Point, Point], points: tuple[Point, Point], margin_m: float) -> bool:
    """Return whether two points are on the same side of an endless line, and more than a margin away from it."""
    least = margin_m * math.dist(*line)
    one, other = cross_product(*line, points[0]), cross_product(*line, points[1])
    return one > least < other or one < -least > other


def boxes_touch(a: Bounds, b: Bounds) -> bool:
    """Return whether two boxes have a common point."""
    return a[0] <= b[2] and a[1] <= b[3] and a[2] >= b[0] and a[3] >= b[1]


@lru_cache(maxsize=WINDOWS_MAX)
def _open_cells(hall: Hall, window: Window) -> int:
    column, row, side, cell_m = window
    west, south = (column - 1) * cell_m, (row - 1) * cell_m
    bounds = west, south, west + (side + 1) * cell_m, south + (side + 1) * cell_m
    cells, edges = window.everything, [0] * side
    if hall.walls is not None:
        cells = window.mask(hall.walls)
        _trace([(y / cell_m - row, x / cell_m - column) for x, y in hall.walls], edges)
    for shelf in hall.shelves_in(bounds):
        points = [(y / cell_m - row, x / cell_m - column) for x, y in shelf.outline]
        cells &= ~filled(points, side, side)
        _trace(points, edges)
    touched = 0
    for line in reversed(edges):
        touched = touched << side | line
    return cells & ~touched


@lru_cache(maxsize=WINDOWS_MAX)
def _walkable_cells(hall: Hall, window: Window) -> int:
    return window.grown(window.without_slivers(hall.open_cells(window)))


def _trace(points: Sequence[Point], lines: list[int]) -> None:
    """Add the cells that an outline of (row, column) touches to the rows of a square mask (supercover)."""
    last = len(lines) - 1
    for (row1, column1), (row2, column2) in map(sorted, sides_of(points)):
        slope = (column2 - column1) / (row2 - row1) if row1 != row2 else 0.0
        for row in range(max(round(row1), 0), min(round(row2), last) + 1):
            enters = column1 + max(row - 0.5 - row1, 0) * slope
            leaves = column2 - max(row2 - row - 0.5, 0) * slope
            # Both rows at a border must round its crossing alike, whatever the error of floating point.
            low = max(round(min(enters, leaves) - 1e-6), 0)
            high = min(round(max(enters, leaves) + 1e-6), last)
            if low <= high:
                lines[row] |= (2 << high) - (1 << low)


NO_HALL: Final = Hall()
"""The empty floor plan, used for a coordinate frame for which no hall is defined."""
