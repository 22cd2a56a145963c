"""Walking distances ("ways") from a device to the ground near it, around walls and shelves.

A wavefront grows from the device by one cell in each step. Its shape is an octagon that contains the circle, so a way
is never too long, and at most 8 % too short.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.raster import Window

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.hall import Hall

DIAGONAL_FRACTION: Final = math.sqrt(2) - 1
"""The fraction of the wavefront's steps that also grow diagonally, chosen to make it a regular octagon."""
ERROR_CELLS: Final = 2
"""A detection's position error, in grid cells. Somebody this near to a thin wall may be on either side."""
DETOUR_M_MAX: Final = 10.0
"""The longest walking distance that is measured, in about a millisecond. A longer one counts as just beyond it."""
CLEAR_M: Final = 0.35
"""The margin beside a straight line within which the wavefront follows it, so that it would find no detour."""
WAVEFRONTS_MAX: Final = 4
"""Maximum cached maps of walking distances: enough for a standing device with a few ranges. One of 4 m takes 60 kB."""


class Ways:
    """The walking distances from one cell, up to a range. The wavefront grows only as far as a query needs it.

    Attributes:
        is_on_floor: Whether somebody can stand on that cell. Otherwise nothing is in anybody's way.
    """

    def __init__(self, hall: Hall, window: Window, start: int, range_m: float) -> None:
        self._window, self._steps = window, math.ceil(range_m / window.cell_m)
        free, walkable = hall.open_cells(window), hall.walkable_cells(window)
        self.is_on_floor = bool(walkable >> start & 1)
        self._is_open = free == window.everything or not self.is_on_floor
        self._walkable = window.everything if self._is_open else walkable
        self._reached = [1 << start]
        """By number of steps: the cells that are reached."""

    def in_range(self) -> int:
        """Return the cells whose walking distance may be within the range."""
        if self._is_open:
            return self._window.everything
        self._steps_to(0)
        return self._reached[-1]

    def to_cells(self, cells: int) -> float:
        """Return the walking distance to the nearest of some cells; just above the range if it is longer."""
        return self._steps_to(cells) * self._window.cell_m

    def nearest(self, cells: int) -> int:
        """Return the given cells with the shortest walking distance; all of them if none is within the range."""
        steps = self._steps_to(cells)
        return cells & self._reached[steps] if steps < len(self._reached) else cells

    def to_place(self, x: float, y: float, straight_m: float) -> float:
        """Return the walking distance to a detection; the straight line if the hall says nobody can stand there."""
        window = self._window
        if self._is_open:
            return straight_m
        cells = 1 << window.bit(x, y)
        for _ in range(ERROR_CELLS):
            cells = window.grown(cells)
        return max(straight_m, self.to_cells(cells)) if cells & self._walkable else straight_m

    def _steps_to(self, cells: int) -> int:
        reached, side = self._reached, self._window.side
        while not reached[-1] & cells and (steps := len(reached)) <= self._steps:
            last = reached[-1]
            wide = last | last << 1 | last >> 1
            is_diagonal = math.ceil(steps * DIAGONAL_FRACTION) > math.ceil(
                (steps - 1) * DIAGONAL_FRACTION
            )
            tall = wide if is_diagonal else last
            reached.append((wide | tall << side | tall >> side) & self._walkable)
        return bisect_left(reached, True, key=lambda mask: bool(mask & cells))  # noqa: FBT003 - the sought value


def ways_from(hall: Hall, x: float, y: float, range_m: float) -> Ways:
    """Return the walking distances from a point. Their cells are those of `Window.around` for the same circle."""
    window = Window.around(x, y, range_m)
    return _ways(hall, window, window.bit(x, y), range_m)


def way_m(hall: Hall, start: Point, place: Point, range_m: float) -> float:
    """Return the walking distance from a device to a detection. Beyond `range_m`, it is only a lower bound."""
    straight_m, range_m = math.dist(start, place), min(range_m, DETOUR_M_MAX)
    if hall.is_open or straight_m > range_m or hall.is_clear(start, place, CLEAR_M):
        return straight_m
    return ways_from(hall, *start, range_m).to_place(*place, straight_m)


_ways: Final = lru_cache(maxsize=WAVEFRONTS_MAX)(Ways)
