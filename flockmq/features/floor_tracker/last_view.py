"""Says on which ground an observer may have detected what it cannot place. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Coverage, Polygon, Pose
    from flockmq_agent.core.config.tables.floor import ObserverConfig
    from flockmq_agent.sensors.floor.poses import PoseHistory

RANGE_M: Final = 10.0
"""The range of an observer that states none: about that of a depth camera, or of a detector of legs."""
CORNERS: Final = 12
"""The corners of the polygon around a range, which exceeds the range by under 4 %."""


class LastView:
    """The best knowledge of where one observer looks. A faulty scan often states neither its pose nor its coverage.

    Args:
        config: The observer's settings.
        robot: The poses of its device, if that moves.
    """

    def __init__(self, config: ObserverConfig, robot: PoseHistory | None) -> None:
        self._config, self._robot = config, robot
        self._outline: Polygon | None = config.covers
        self._pose: Pose | None = None

    def note(self, covers: Coverage | None, pose: Pose | None) -> None:
        """Note what a scan states. An earlier view still holds unless the observer has moved."""
        if self._robot is not None:
            own = self._robot.own
            self._pose = pose or (own.pose if own and not own.problem else None)
            self._outline = self._config.covers
        elif pose is not None and pose != self._pose:
            self._pose, self._outline = pose, self._config.covers
        if covers is not None:
            self._outline = covers.outline

    @property
    def is_on_floor(self) -> bool:
        """False for a robot that is not localised here. It may be in another hall, and has its fallback anyway."""
        return self._robot is None or self._pose is not None or self._outline is not None

    def ground(self) -> Polygon | None:
        """Return the observer's view, or else its range; None if not even its place is known."""
        if self._outline is not None or self._pose is None:
            return self._outline
        (x, y, _), step = self._pose, math.tau / CORNERS
        radius_m = (self._config.range_m or RANGE_M) / math.cos(step / 2)
        return tuple(
            (
                round(x + radius_m * math.cos(n * step), 2),
                round(y + radius_m * math.sin(n * step), 2),
            )
            for n in range(CORNERS)
        )
