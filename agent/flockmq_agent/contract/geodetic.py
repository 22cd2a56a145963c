"""Converts latitude and longitude on WGS 84 to metres east and north of an origin.

The projection is the local tangent plane, as in ROS's ENU frames. Distances on it are within 5 mm of those on the
ellipsoid up to 10 km from the origin. This module does no I/O.
"""

from __future__ import annotations

from math import cos, dist, hypot, radians, sin, sqrt
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta

from flockmq_agent.contract.position_keys import PlacementError

Latitude: TypeAlias = Annotated[float, Meta(ge=-90, le=90)]
Longitude: TypeAlias = Annotated[float, Meta(ge=-180, le=180)]
GeoPoint: TypeAlias = tuple[Latitude, Longitude]

_RADIUS_M: Final = 6_378_137.0
_ECCENTRICITY_SQUARED: Final = 6.694_379_990_14e-3
SAME_PLACE_M: Final = 10.0
"""By how much a position in metres may differ from the same in degrees: the error of a plain GPS receiver."""
SAME_PLACE_FRACTION: Final = 0.05
"""The fraction of the distance from the origin that is allowed on top, since UTM's grid is turned by up to 3
degrees."""


class Origin(NamedTuple):
    """`origin` and `extent_m` of a device's `[floor]`."""

    point: GeoPoint | None
    extent_m: float

    def place(self, lat: float, lon: float) -> tuple[float, float]:
        """Return x and y of a position in degrees.

        Raises:
            PlacementError: There is no origin, or the position is not near it.
        """
        if self.point is None:
            raise PlacementError(
                "lat and lon need an origin; write origin = [LAT, LON] in [floor], the same on all devices"
            )
        if not (abs(lat) <= 90 and abs(lon) <= 180):
            raise PlacementError(f"lat is {lat:g} and lon {lon:g}; give decimal degrees")
        east, north, up = _east_north_up(self.point, lat, lon)
        if max(abs(east), abs(north), abs(up)) > self.extent_m:
            distance_km = sqrt(east * east + north * north + up * up) / 1000
            raise PlacementError(
                f"lat {lat:g} and lon {lon:g} are {distance_km:,.1f} km from the origin; "
                "check their order and the GPS fix, or raise extent_m in [floor]"
            )
        return round(east, 3), round(north, 3)

    def contradiction_m(self, metres: tuple[float, float], degrees: tuple[float, float]) -> float:
        """Return how far apart two forms of a position are; 0 if they agree, or if there is no origin."""
        if self.point is None:
            return 0.0
        apart_m = dist(metres, _east_north_up(self.point, *degrees)[:2])
        return apart_m if apart_m > SAME_PLACE_M + SAME_PLACE_FRACTION * hypot(*metres) else 0.0


def _east_north_up(origin: GeoPoint, lat: float, lon: float) -> tuple[float, float, float]:
    start, end, turn = radians(origin[0]), radians(lat), radians(lon - origin[1])
    # The radii of curvature across the meridians give both points in coordinates from the Earth's centre.
    near, far = (_RADIUS_M / sqrt(1 - _ECCENTRICITY_SQUARED * sin(at) ** 2) for at in (start, end))
    outward = far * cos(end) * cos(turn) - near * cos(start)
    axial = (1 - _ECCENTRICITY_SQUARED) * (far * sin(end) - near * sin(start))
    return (
        far * cos(end) * sin(turn),
        axial * cos(start) - outward * sin(start),
        axial * sin(start) + outward * cos(start),
    )
