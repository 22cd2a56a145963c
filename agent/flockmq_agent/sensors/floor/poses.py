"""Where this device is: a fixed place, or the recent poses of a robot, from which that of any scan is interpolated."""

from __future__ import annotations

import math
import sys
from collections import deque
from numbers import Real
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.core.config.tables.floor import pose_problem
from flockmq_agent.world.floor.view import POSE_AGE_MAX_S

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.core.config.tables.floor import FloorConfig

__all__ = ["PlacementError", "PoseHistory", "read_pose"]

POSES_MAX: Final = 256
"""Poses that are kept: over two seconds at 100 Hz, which is longer than a detector takes."""
_WANTED: Final = "x_m, y_m, and heading_rad or heading_deg"


class PlacementError(ValueError):
    """A sighting or a pose cannot be put on the floor. The text names the cause and the remedy."""


def read_pose(fields: Mapping[str, Any], extent_m: float) -> Pose:
    """Return the pose in a reading, with its heading from -π to π.

    Raises:
        PlacementError: A field is missing, is no number, or is evidently in another unit.
    """
    heading = "heading_deg" if "heading_deg" in fields else "heading_rad"
    values = []
    for name in ("x_m", "y_m", heading):
        if name not in fields:
            given = ", ".join(map(str, list(fields)[:6])) or "nothing"
            raise PlacementError(f"the pose has {given}; give {_WANTED}")
        if not isinstance(fields[name], Real) or isinstance(fields[name], bool):
            raise PlacementError(f"{name} of the pose is {fields[name]!r:.40}; give a number")
        values.append(float(fields[name]) if abs(fields[name]) < sys.float_info.max else math.nan)
    x, y, angle = values
    if heading == "heading_deg":
        angle = math.radians(angle % 360)
    if problem := pose_problem((x, y, angle), extent_m):
        raise PlacementError(f"the pose {problem}")
    return x, y, math.remainder(angle, math.tau)


class PoseHistory:
    """The poses of this device.

    Args:
        config: The device's `[floor]`.
    """

    def __init__(self, config: FloorConfig) -> None:
        self._config = config
        self._poses: deque[tuple[int, Pose]] = deque(maxlen=POSES_MAX)
        self.problem = ""
        """Why the newest reading was no pose; empty if it was one."""

    @property
    def newest(self) -> tuple[int, Pose] | None:
        """The time and value of a robot's newest pose."""
        return self._poses[-1] if self._poses else None

    def add(self, fields: Mapping[str, Any], at_ns: int) -> None:
        """Take the reading that `pose` names. One that is invalid becomes the `problem`."""
        try:
            pose = read_pose(fields, self._config.extent_m)
        except PlacementError as error:
            self.problem = str(error)
            return
        self.problem = ""
        if not self._poses or at_ns >= self._poses[-1][0]:
            self._poses.append((at_ns, pose))

    def at(self, at_ns: int) -> Pose | None:
        """Return the device's pose at a time; None if `[floor]` gives it none.

        Raises:
            PlacementError: There is no pose near that time.
        """
        configured = self._config.pose
        if not isinstance(configured, str):
            return configured
        later: tuple[int, Pose] | None = None
        earlier: tuple[int, Pose] | None = None
        for each in reversed(self._poses):
            if each[0] <= at_ns:
                earlier = each
                break
            later = each
        ages_s = [abs(each[0] - at_ns) / 1e9 for each in (earlier, later) if each]
        if not ages_s or min(ages_s) > POSE_AGE_MAX_S:
            raise PlacementError(self.problem or self._missing(ages_s))
        if earlier and later:
            return _between(earlier[1], later[1], (at_ns - earlier[0]) / (later[0] - earlier[0]))
        nearest = earlier or later
        return nearest and nearest[1]

    def _missing(self, ages_s: list[float]) -> str:
        name = self._config.pose_reading
        if not ages_s:
            return f'the reading "{name}" with the pose has not come yet; publish it with {_WANTED}'
        return f'the pose is too old; publish the reading "{name}" at least once a second'


def _between(one: Pose, other: Pose, share: float) -> Pose:
    turn = math.remainder(other[2] - one[2], math.tau)
    x, y = (a + share * (b - a) for a, b in zip(one[:2], other[:2], strict=True))
    return x, y, math.remainder(one[2] + share * turn, math.tau)
