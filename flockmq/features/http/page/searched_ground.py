"""The map's record of the ground that robots have searched."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from flockmq.features.http.page.limits import SEARCHED_NS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.http.page.steps import Steps
    from flockmq_agent.world.floor.view import Floor

Grounds = dict[tuple[str, str], dict[str, Any]]
"""The fields of each record, by its frame and name."""


class SearchedGround:
    """Follows the searches on all floors. Ground becomes unsearched by time alone, so it is looked at regularly."""

    def __init__(self) -> None:
        self._grounds: Grounds = {}
        self._due_ns = 0

    def update(self, floors: Mapping[str, Floor], now_ns: int) -> Steps[Grounds]:
        """Return the fields for each floor on which robots search."""
        if now_ns >= self._due_ns:
            self._grounds, self._due_ns = {}, now_ns + SEARCHED_NS
            for frame, floor in floors.items():
                if floor.searched and (fields := (yield from _fields_of(floor, now_ns))):
                    self._grounds[frame, "searched"] = fields
        return self._grounds


def _fields_of(floor: Floor, now_ns: int) -> Steps[dict[str, Any] | None]:
    """Return a grid with a bit for each cell. `percent` is the unsearched share, and 0 only if nothing is left."""
    from flockmq_agent.world.search.overview import overview  # noqa: PLC0415 - it needs numpy

    if (grid := (yield from overview(floor, now_ns))) is None:
        return None
    east_m, north_m = grid.x_m + grid.columns * grid.cell_m, grid.y_m + grid.rows * grid.cell_m
    return {
        "area": [grid.x_m, grid.y_m, east_m, north_m],
        "columns": grid.columns,
        "rows": grid.rows,
        "bits": grid.searched,
        "percent": math.ceil(round(100 * grid.left, 6)),
        "seconds": grid.unsearched_s,
        "kinds": grid.kinds,
    }
