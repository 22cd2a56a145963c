"""A value of the floor through a piecewise linear curve, in place of a model. It does no I/O and reads no clock."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.ground import EVERYWHERE, Need, Sector
from flockmq_agent.world.floor.state import kind_name
from flockmq_agent.world.values.floor_basis import FloorBasis, undetected_kinds
from flockmq_agent.world.values.floor_values import FAR_M, FloorField, FloorMoment
from flockmq_agent.world.values.paths import parse_path

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.config.tables.commands import ModelCommandConfig
    from flockmq_agent.world.reducer import World

__all__ = ["Curve", "NoInputError", "interpolate"]

_DISTANCE: Final = FloorField("", "", "distance_m")


class NoInputError(LookupError):
    """The floor has no value for a curve. The text says why."""


class Curve:
    """The `input` and `curve` of one command. A distance needs only the ground up to the curve's last point.

    Attributes:
        need: The knowledge that the input needs.
        input_name: The input in words, or its path.
        input_value: The input of the newest result.
    """

    def __init__(self, config: ModelCommandConfig) -> None:
        self._points, source, range_m = config.curve, config.input, config.curve[-1][0]
        assert source is not None
        if isinstance(source, str):
            path = parse_path(source)
            assert path.floor_field is not None
            self._field, self.input_name = path.floor_field, source
            is_distance = self._field.measure == "distance_m"
            self.need = self._field.need(path.name, Sector(range_m) if is_distance else EVERYWHERE)
        else:
            kinds = frozenset(map(kind_name, source.nearest))
            self._field, self.need = _DISTANCE, Need("", Sector(range_m, source.view_deg), kinds)
            self.input_name = f"distance to the nearest {' or '.join(sorted(kinds)) or 'object'}"
        self.input_value = FAR_M

    def look(self, world: World, now_ns: int) -> FloorBasis:
        """Return the floor as it is now."""
        world.expire_until(now_ns)
        floors, own, need = world.floors(), world.own_pose, self.need
        moment = FloorMoment(floors, need.frame, world.device, now_ns, own, counts_itself=False)
        return FloorBasis(
            floors, own, {need: moment}, tells_blindness=self._field.measure == "watched"
        )

    def result(self, basis: FloorBasis) -> float:
        """Return the curve's value on a floor. Raises NoInputError."""
        self.input_value = self._read(basis.moments[self.need])
        return interpolate(self._points, self.input_value)

    def _read(self, moment: FloorMoment) -> float:
        where, kinds = self.need.where, self.need.kinds
        if isinstance(where, Sector) and moment.pose is not None and moment.floor.is_observed:
            if why := undetected_kinds(kinds, moment.floor):
                raise NoInputError(why)
            if self._field.measure == "distance_m":
                # Unrounded, a robot would approach the point at which it stops for ever.
                return next(
                    (round(each.distance_m, 3) for each in moment.nearby(kinds, where)), FAR_M
                )
        if (value := moment.value(self._field)) is None:
            raise NoInputError(moment.explain(self._field))
        return float(value)


def interpolate(points: Sequence[tuple[float, float]], x: float) -> float:
    """Return the value of a curve, which is level before its first point and after its last."""
    for (x0, y0), (x1, y1) in pairwise(points):
        if x < x1:
            return y0 + (y1 - y0) * max(x - x0, 0) / (x1 - x0)
    return points[-1][1]
