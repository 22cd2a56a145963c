"""Decides whether a scan without a detection says that a landmark's place is empty. This module does no I/O.

It says so only if the place is well inside the view, nothing that the map knows stands in front of it, and the object
has not merely passed below the camera.
"""

from __future__ import annotations

import math
from functools import cached_property
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.geometry import covers_point, depth_in, from_pose, to_pose
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.views.aggregates import number_in

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.contract.payloads.floor import Coverage, Landmark, Point, Pose
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.targets import OwnSighting
    from flockmq_agent.world.floor.view import Floor

EDGE_M: Final = 0.3
"""How far inside the view a place must be. Its position has an error, and detectors miss what the edge cuts off."""
OWN_EDGE_M: Final = 0.15
"""The same for a place at which this device has seen the object, so that the error of its pose cancels."""
WIDE_RAD: Final = 1.0
"""The half angle of view beyond which a wider view needs no wider margin."""
OCCLUDER_M: Final = 0.3
"""The radius of an object in front of a place, unless it states a larger one: half the width of a person who walks."""
OCCLUDER_M_MAX: Final = 3.0
"""How far beside a line of sight such objects are sought."""
BELOW_VIEW_M: Final = 1.0
"""The distance within which a camera on a small robot may lose sight of the ground (an estimate)."""
CLOSER_M: Final = 0.02
"""By how much a robot must have come closer since its last sighting, so that it is no rounding error."""
NEAREST_FACTOR: Final = 1.25
"""How far beyond an observer's nearest detection its view may begin: the error of a range, at five deviations."""


class ScanView:
    """What one scan could have detected.

    Args:
        covers: The scan's coverage.
        pose: Where the observer was, if that is known.
        floor: The floor, with the objects that may block the view.
        standing: The remembered classes. Their objects block no view, or a false one would keep those behind it.
        nearest_m: The least distance at which the observer has ever detected such an object.
    """

    def __init__(
        self,
        covers: Coverage,
        pose: Pose | None,
        floor: Floor,
        standing: Collection[str],
        nearest_m: float,
    ) -> None:
        self._covers, self._pose, self._floor = covers, pose, floor
        self._standing, self._nearest_m = standing, nearest_m

    def would_show(self, landmark: Landmark, sighting: OwnSighting | None) -> bool:
        """Return whether the scan should have detected a landmark's object. `sighting` is this device's last one."""
        place = sighting.observed.track.position if sighting else landmark.position
        if self._pose and not covers_point(self._covers, *place):
            place = self._out_of_walls(place, self._pose[:2])
        in_reach = self._covers.of_targets((landmark.kind,))
        if in_reach is None or not covers_point(in_reach, *place, landmark.kind):
            return False
        if self._pose is None:
            return depth_in(self._covers.outline, *place) > EDGE_M
        origin = self._pose[:2]
        range_m = math.dist(origin, place)
        if sighting and self._is_below_view(range_m, sighting.range_m):
            return False
        sight = *origin, math.atan2(place[1] - origin[1], place[0] - origin[0])
        edge_m = OWN_EDGE_M if sighting else EDGE_M
        return self._is_well_inside(sight, range_m, edge_m) and not self._is_blocked(sight, range_m)

    def _out_of_walls(self, place: Point, origin: Point) -> Point:
        """Return a place, or the ground in front of it if the error of a pose has put it just into a wall or solid."""
        share = EDGE_M / max(math.dist(origin, place), EDGE_M)
        nearer = (
            place[0] + (origin[0] - place[0]) * share,
            place[1] + (origin[1] - place[1]) * share,
        )
        return nearer if covers_point(self._covers, *nearer) and self._is_solid(place) else place

    def _is_solid(self, place: Point) -> bool:
        hall = self._floor.hall
        return not hall.is_open and hall.depth_m(*place) > 0

    def _is_below_view(self, range_m: float, seen_at_m: float) -> bool:
        """Return whether the observer lost an object while closing in, at the least range at which it detects any.

        A coverage that follows from `range_m` begins at the sensor, but a real camera does not see its own feet.
        """
        return (
            range_m + CLOSER_M < seen_at_m < BELOW_VIEW_M
            and range_m < self._nearest_m * NEAREST_FACTOR
        )

    def _is_well_inside(self, sight: Pose, range_m: float, edge_m: float) -> bool:
        """Return whether a place has a margin to the view's edges. Where the view is narrow, its middle half counts."""
        aside_m = min(edge_m, range_m * math.tan(self._half_angle_rad / 2))
        points = (
            (range_m, aside_m), (range_m, -aside_m),
            (range_m + edge_m, 0.0), (range_m - min(edge_m, range_m / 4), 0.0),
        )  # fmt: skip
        places = (from_pose(sight, *point) for point in points)
        return all(covers_point(self._covers, *place) or self._is_solid(place) for place in places)

    @cached_property
    def _half_angle_rad(self) -> float:
        assert self._pose is not None
        corners = (to_pose(self._pose, *corner) for corner in self._covers.outline)
        bearings = [abs(math.atan2(y, x)) for x, y in corners if math.hypot(x, y) > EDGE_M]
        return min(max(bearings, default=WIDE_RAD), WIDE_RAD)

    def _is_blocked(self, sight: Pose, range_m: float) -> bool:
        """Return whether a person, another robot or an obstacle stands in front of a place, or on it."""
        around = Circle(from_pose(sight, range_m / 2, 0), range_m / 2 + OCCLUDER_M_MAX)
        kinds = self._floor.kinds.difference(self._standing)
        for other in self._floor.without_body(
            self._floor.cautious_in(around, kinds) if kinds else ()
        ):
            if _blocks(
                to_pose(sight, other.object.x_m, other.object.y_m), self._radius_m(other), range_m
            ):
                return True
        return False

    def _radius_m(self, cautious: CautiousObject) -> float:
        stated = (
            number_in(observed.further_fields.get("radius_m")) or 0.0
            for observed in cautious.observed_tracks
            if observed.further_fields
        )
        return max(OCCLUDER_M, self._floor.bodies.radius_m(cautious), *stated)


def _blocks(centre: Point, radius_m: float, range_m: float) -> bool:
    """Return whether a circle touches a line of sight along the x axis. One behind the observer never does."""
    ahead_m, left_m = centre
    return ahead_m > 0 and math.hypot(max(ahead_m - range_m, 0.0), left_m) < radius_m
