"""Computes the positions in a moving robot's scan twice: with and without the ages that ambiguous keys state.

An older scan was taken further back on the robot's path, and an older pose means that the robot is further ahead. So an
age changes the sensor's pose, and with it every position. Until the user settles the key (`safer_interpretation.py`),
commands count each detection at both positions, and take only ground that both poses cover as watched. This module does
no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import (
    BLIND_POINTS_MAX,
    BLIND_SPOTS_MAX,
    POLYGON_POINTS_MAX,
)
from flockmq_agent.sensors.floor.placement import mounted
from flockmq_agent.world.floor.geometry import from_pose, to_pose
from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Coverage, Point, Polygon, Pose
    from flockmq_agent.core.interfaces.sensor import AmbiguousKey, FloorDetection, Sighting
    from flockmq_agent.sensors.floor.safer_interpretation import SaferInterpretation
    from flockmq_agent.world.floor.own_pose import OwnPose


class AgedPoses:
    """The poses of a robot's sensor during one scan, for each interpretation of the ambiguous ages.

    Args:
        own: The robot's poses, which include their own ambiguous age.
        mount: The sensor's place on the robot.
        interpretation: The ambiguous keys of the scan, without those of the pose.
        at_ns: The time of the scan by its documented keys.

    Attributes:
        settled: The pose by the documented keys, and those set to `read`. A scan is as old as its oldest sighting.
        unsettled: The pose if the unsettled keys are read as well.
    """

    def __init__(
        self, own: OwnPose, mount: Pose | None, interpretation: SaferInterpretation, at_ns: int
    ) -> None:
        self._own, self._mount, self._at_ns = own, mount, at_ns
        self._settled_ages = _AddedAges(interpretation.read)
        self._all_ages = _AddedAges(interpretation.read + interpretation.unsettled)
        self._documented = self._mounted(own.at(at_ns))
        self.settled, self.unsettled = self._poses(None)

    def moved(self, detection: FloorDetection, sighting: Sighting | None = None) -> FloorDetection:
        """Move a detection that the documented pose has placed to its settled place, and give it its `shift_m`.

        `sighting` is the relative sighting from which it was made; a camera's detection has none.
        """
        relative = to_pose(self._documented, detection.x_m, detection.y_m)
        (x, y), (other_x, other_y) = (from_pose(pose, *relative) for pose in self._poses(sighting))
        shift_m = round(other_x - x, 2), round(other_y - y, 2)
        return detection._replace(x_m=x, y_m=y, shift_m=shift_m if any(shift_m) else None)

    def _poses(self, sighting: Sighting | None) -> tuple[Pose, Pose]:
        """Return the settled and the unsettled pose for a sighting, or for the whole scan."""
        settled = self._own.at(self._at_ns - self._settled_ages.ns(sighting))
        unsettled = self._own.by_ambiguous_age(self._at_ns - self._all_ages.ns(sighting))
        return self._mounted(settled), self._mounted(unsettled)

    def _mounted(self, pose: Pose) -> Pose:
        return mounted(pose, self._mount) or pose


class _AddedAges:
    """The extra age that ambiguous keys give to each sighting of a scan."""

    def __init__(self, keys: Iterable[AmbiguousKey]) -> None:
        self._ages_ms: dict[object, float] = {None: 0}
        """The extra ages by a sighting's x and y. The key None has the age that the scan itself states."""
        for key in keys:
            position = key.sighting and _position(key.sighting)
            self._ages_ms[position] = max(self._ages_ms.get(position, 0), key.age_ms)

    def ns(self, sighting: Sighting | None) -> int:
        """Return the added age of a sighting; without one, that of the oldest sighting."""
        keys = self._ages_ms if sighting is None else (None, _position(sighting))
        return int(max(self._ages_ms.get(key, 0) for key in keys) * 1e6)


def _position(sighting: Sighting) -> Point:
    """Return a sighting's coordinates as floats. A sensor in Python may give numbers that cannot be hashed."""
    return float(sighting.x_m or 0), float(sighting.y_m or 0)


def common_coverage(first: Coverage, second: Coverage) -> Coverage | None:
    """Return the intersection of two coverages; None if it has more points than a report holds.

    The ground outside of the second outline becomes a blind spot.
    """
    blind = tuple(dict.fromkeys(first.blind + second.blind))
    if second.outline != first.outline:
        blind += (_outside_of(second.outline, first.outline),)
    sizes = [len(spot) for spot in blind]
    is_too_long = sum(sizes) > BLIND_POINTS_MAX or max(sizes, default=0) > POLYGON_POINTS_MAX
    return None if is_too_long or len(blind) > BLIND_SPOTS_MAX else replace(first, blind=blind)


def _outside_of(hole: Polygon, ground: Polygon) -> Polygon:
    """Return a keyhole polygon: a square around some ground, with a hole that a slit of no width joins to one corner.

    The slit begins at the hole's farthest point and leads away from the ground, since distances take it for an edge.
    """
    left, bottom, right, top = bounds_of(ground)
    x, y = centre = (left + right) / 2, (bottom + top) / 2
    start = max(range(len(hole)), key=lambda index: math.dist(centre, hole[index]))
    bearing = math.atan2(hole[start][1] - y, hole[start][0] - x)
    radius_m = 3 * max(math.dist(centre, point) for point in (hole[start], *ground))
    corners = (from_pose((x, y, bearing + n * math.pi / 2), radius_m, 0) for n in range(4))
    square = [(round(corner[0], 2), round(corner[1], 2)) for corner in corners]
    return (*hole[start:], *hole[: start + 1], *square, square[0])
