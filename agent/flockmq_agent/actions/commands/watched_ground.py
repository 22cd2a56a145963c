"""`watched` of a command: the sector around the device that observers must cover wholly. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.world.floor.evidence import Evidence, survey
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.state import kind_name
from flockmq_agent.world.values.floor_basis import object_evidence, other_kinds_hint
from flockmq_agent.world.values.floor_values import NO_POSE, FloorMoment

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.config.tables.commands import WatchedConfig
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.world.values.floor_basis import FloorBasis

__all__ = ["WatchedGround"]


class WatchedGround:
    """The ground that one command requires.

    Args:
        config: The command's `watched`.
        floor: The device's `[floor]`.
        device: The device's id.
    """

    def __init__(self, config: WatchedConfig, floor: FloorConfig, device: str) -> None:
        self._sector = Sector(config.range_m, config.view_deg)
        self._kinds = {kind_name(each) for each in config.kinds}
        self._frame, self._device = floor.frame, device
        self._body = floor.body and Sector(floor.body.radius_m)

    def evidence(self, basis: FloorBasis, now_ns: int) -> Iterator[Evidence]:
        """Yield the oldest scan for each kind, or the gap in its coverage; and the evidence for each object there."""
        read = (each for each in basis.moments.values() if each.floor.frame == self._frame)
        moment = next(read, None) or FloorMoment(
            basis.floors, self._frame, self._device, now_ns, basis.own
        )
        if moment.pose is None:
            yield Evidence.missing(NO_POSE)
            return
        ground, (x, y, _) = self._sector.ground(moment.pose), moment.pose
        open_cells = moment.floor.hall.open_cells(ground.window)
        if not open_cells >> ground.window.bit(x, y) & 1:
            yield Evidence.missing(f"the pose ({x:.1f}, {y:.1f}) is in solid, or outside of walls")
            return
        if self._body:
            open_cells &= ~self._body.cells(moment.pose, ground.window)
        kinds = self._kinds or _kinds_of(basis)
        near = moment.floor.observers_near(ground.circle)
        for kind in sorted(kinds):
            able = (each for each in near if each.detects(kind))
            oldest, gaps = survey(ground, able, open_cells)
            if gaps:
                x, y = ground.window.point_in(gaps)
                hint = other_kinds_hint(moment, self._sector, (kind,))
                yield Evidence.missing(
                    f"the ground at ({x:.1f}, {y:.1f}) is not watched for {kind or 'all kinds'}{hint}"
                )
            elif oldest is not None:
                yield oldest
        yield from object_evidence(moment, self._sector, () if "" in kinds else kinds)


def _kinds_of(basis: FloorBasis) -> set[str]:
    """Return the kinds that a model takes from around the device, or else from zones. The empty text stands for all."""
    needs = [need for need in basis.moments if isinstance(need.where, Sector)] or basis.moments
    return {kind for need in needs for kind in need.kinds or ("",)} or {""}
