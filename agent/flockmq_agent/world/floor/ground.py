"""The ground that a decision is about: a sector that moves with the device, or a zone. This module does no I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.raster import Window, bounds_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Pose

__all__ = [
    "EVERYWHERE",
    "REACH_M",
    "Building",
    "Ground",
    "Need",
    "Required",
    "Sector",
    "zone_ground",
]

REACH_M: Final = 10.0
"""The range in which an input or a rule without a range is taken to react. An indoor vehicle stops in half of it."""
ARC_STEP_DEG: Final = 6
"""The angle between the points of a sector's arc, which is then at most 0.14 % short of the range."""
MASKS_MAX: Final = 128
"""Cached masks of sectors, and of zones: 0.2 MB for a range of 5 m, and 5 MB at most."""


class Ground(NamedTuple):
    """An area of the floor, as cells of a window."""

    window: Window
    cells: int

    @property
    def circle(self) -> Circle:
        """A circle that contains the window."""
        column, row, side, cell_m = self.window
        centre = (column + side / 2) * cell_m, (row + side / 2) * cell_m
        return Circle(centre, side * cell_m / math.sqrt(2))


class Sector(NamedTuple):
    """A circular sector around a device, centred on its heading."""

    range_m: float = math.inf
    view_deg: float = 360.0

    def faces(self, ahead_m: float, left_m: float) -> bool:
        """Return whether a position relative to the device is within the sector's angle."""
        return abs(math.degrees(math.atan2(left_m, ahead_m))) <= self.view_deg / 2

    def limited(self, range_m: float) -> Sector:
        """Return the sector with a range, unless it has one."""
        return Sector(range_m, self.view_deg) if self.range_m == math.inf else self

    def ground(self, pose: Pose) -> Ground:
        """Return the ground of a sector with a range."""
        window = Window.around(pose[0], pose[1], self.range_m)
        return Ground(window, self.cells(pose, window))

    def cells(self, pose: Pose, window: Window) -> int:
        """Return the sector's cells in a window that contains it, to a cell and a degree."""
        x, y, heading = pose
        middle = -(window.side // 2)
        centred = Window(middle, middle, window.side, window.cell_m)
        cells = _at_origin(
            self, 0 if self.view_deg == 360 else round(math.degrees(heading)), centred
        )
        shift = window.bit(x, y) - centred.bit(0, 0)
        return cells << shift if shift > 0 else cells >> -shift

    def outline(self, pose: Pose) -> list[Point]:
        """Return the polygon of a sector with a range."""
        (x, y, heading), steps = pose, math.ceil(self.view_deg / ARC_STEP_DEG)
        turns = (
            heading + math.radians(self.view_deg) * (n / steps - 0.5) for n in range(steps + 1)
        )
        arc = [(x + self.range_m * math.cos(t), y + self.range_m * math.sin(t)) for t in turns]
        return arc if self.view_deg == 360 else [(x, y), *arc]


EVERYWHERE: Final = Sector()


class Need(NamedTuple):
    """The knowledge that one input or rule needs: which kinds are on which ground."""

    frame: str
    """The frame as a path spells it; empty for the frame of the device's pose."""
    where: Sector | str
    """A sector, or the name of a zone."""
    kinds: frozenset[str]
    """Empty for objects of all kinds."""
    rows: int = 1
    """How many of the nearest objects are read, if the sector has no range."""


@dataclass(slots=True)
class Required:
    """The scans on which a device's commands rest, besides those of their needs."""

    age_ns: float = math.inf
    """The least `age_max_ms`."""
    devices: set[str] = field(default_factory=set)
    """Those in `requires`."""
    range_m: float = -math.inf
    """The greatest range of `watched`."""


class Building:
    """The parts of a floor on which nobody can stand.

    Args:
        walls: The outline of the hall; None if it has none.
        solid: Polygons such as shelves.
    """

    def __init__(self, walls: Polygon | None, solid: Sequence[Polygon]) -> None:
        self._walls = walls
        self._solid = [(bounds_of(each), each) for each in solid]
        self._last: tuple[Window, int] | None = None

    def open_cells(self, window: Window) -> int:
        """Return the cells of a window on which somebody can stand."""
        if self._last is None or self._last[0] != window:
            cells = window.everything if self._walls is None else window.mask(self._walls)
            for bounds, polygon in self._solid:
                if window.touches(bounds):
                    cells &= ~window.mask(polygon)
            self._last = window, cells
        return self._last[1]


@lru_cache(maxsize=MASKS_MAX)
def zone_ground(outline: Polygon) -> Ground:
    """Return the ground of a zone. It includes the cells of the corners, so that even a thin zone has some."""
    left, bottom, right, top = bounds_of(outline)
    window = Window.around(
        (left + right) / 2, (bottom + top) / 2, max(right - left, top - bottom) / 2
    )
    return Ground(window, window.mask(outline) | sum({1 << window.bit(*at) for at in outline}))


@lru_cache(maxsize=MASKS_MAX)
def _at_origin(sector: Sector, heading_deg: int, window: Window) -> int:
    return window.mask(sector.outline((0, 0, math.radians(heading_deg))))
