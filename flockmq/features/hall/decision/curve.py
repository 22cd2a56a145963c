"""A value of the floor through a piecewise linear curve, in place of a model."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.values.floor_values import FAR_M

if TYPE_CHECKING:
    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.values.floor_values import FloorField

Points: TypeAlias = tuple[tuple[float, float], ...]
"""Pairs of an input and its result, the lowest input first."""


class Curve(NamedTuple):
    """The curve of one command, and its input."""

    points: Points
    field: FloorField
    need: Need
    """The ground and the kinds of the input. A distance needs only the ground up to the last point."""
    input_name: str

    def read(self, basis: FloorBasis) -> float | None:
        """Return what is known of the input, however little is watched; None without a pose, or without its zone."""
        moment, where = basis.moments[self.need], self.need.where
        if isinstance(where, Sector) and moment.pose and self.field.measure == "distance_m":
            nearest = next(moment.nearby(self.need.kinds, where), None)
            # Unrounded, a robot would approach the point at which it stops for ever.
            return FAR_M if nearest is None else round(nearest.distance_m, 3)
        return moment.known_value(self.field)


def interpolate(points: Points, x: float) -> float:
    """Return the value of a curve, which is level before its first point and after its last."""
    for (x0, y0), (x1, y1) in pairwise(points):
        if x < x1:
            return y0 + (y1 - y0) * max(x - x0, 0) / (x1 - x0)
    return points[-1][1]
