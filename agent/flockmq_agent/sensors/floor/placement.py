"""Places one observer's sightings on the floor, each with the ellipse of its error, and says what the observer covers.

This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import (
    BLIND_POINTS_MAX,
    BLIND_SPOTS_MAX,
    OWN_FRAME,
    POLYGON_POINTS_MAX,
    Coverage,
    kind_name,
)
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.config.tables.floor import position_problem, wrapped
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorPlace
from flockmq_agent.world.floor.clipping import clipped
from flockmq_agent.world.floor.geometry import depth_in, from_pose
from flockmq_agent.world.floor.visibility import sector_outline

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Pose
    from flockmq_agent.core.config.tables.floor import ObserverConfig
    from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
    from flockmq_agent.world.floor.visibility import Occluders

RANGE_ERROR: Final = 0.04
"""The error of a distance as a fraction of it, as measured for the cameras of small robots (MRCLAM)."""
SPEED_ERROR_MPS: Final = 0.3
TURN_ERROR_RADPS: Final = 0.4
"""The standard deviations of a robot's speed and turn rate between its poses. The tracker's gate of four deviations
then admits a sudden stop from 1.2 m/s, and the sudden start of a turn at 90 degrees a second."""
STRAY_M: Final = 100.0
"""A sighting this far outside of its observer's coverage is not in metres. No indoor sensor sees that far."""
ERROR_M_RANGE: Final = (0.01, 100.0)
"""The errors that a sighting may state. Others are clamped, so that every covariance can be inverted."""
THINNESS_MAX: Final = 1_000
"""The greatest ratio of an error's variances along and across its ellipse. `Track` refuses about four times that."""
DISTANCE_M_MAX: Final = 10_000.0
"""The limit of `Obstacle.distance_m`."""
_NO_VIEW: Final = (
    "the observer is inside a solid or outside of the walls; "
    "check its pose on the map, and give height_m to a shelf that is below it"
)
_NO_ROOM: Final = "it has so many blind spots and masks that the areas hidden by shelves cannot be added; give fewer"


def event_distance_m(pose: Pose | None, position: Point) -> float:
    """Return the `distance_m` of an obstacle event: that from the observer, or 0 if its pose is unknown."""
    return min(round(math.dist(pose[:2], position), 2), DISTANCE_M_MAX) if pose else 0.0


def mounted(device: Pose | None, mount: Pose | None) -> Pose | None:
    """Return an observer's pose on the floor, from its device's pose and its place on the device."""
    if device is None or mount is None:
        return device or (mount and wrapped(mount))
    return (*from_pose(device, *mount[:2]), math.remainder(device[2] + mount[2], math.tau))


def detection_of(
    sighting: Sighting, pose: Pose | None, config: ObserverConfig, extent_m: float
) -> FloorDetection:
    """Return a sighting with coordinates as a detection on the floor.

    Raises:
        PlacementError: Its position is no number, is far off the floor, or is relative to an unknown pose.
    """
    try:
        x, y = float(sighting.x_m), float(sighting.y_m)  # type: ignore[arg-type]  # None raises
        across = config.error_m if sighting.error_m is None else float(sighting.error_m)
    except (TypeError, ValueError, OverflowError):
        values = sighting.x_m, sighting.y_m, sighting.error_m
        raise PlacementError(f"x_m, y_m and error_m are {values!r:.80}; give numbers") from None
    if not isinstance(sighting.kind, str) or not sighting.kind.strip():  # type: ignore[redundant-expr]  # a user's value
        raise PlacementError(
            f"its class (`kind`) is {sighting.kind!r:.40}; give text, such as person"
        )
    if not isinstance(sighting.id or "", str):
        raise PlacementError(f"its id is {sighting.id!r:.40}; give text or a whole number")
    if math.isnan(across):
        raise PlacementError("error_m is nan; give metres, or leave it out")
    if sighting.frame == OWN_FRAME and math.isfinite(x) and math.isfinite(y):
        if pose is None:
            raise PlacementError(
                f'its frame is "{OWN_FRAME}", but the observer has no pose; set pose in [floor]'
            )
        x, y = from_pose(pose, x, y)
    if problem := position_problem(x, y, extent_m):
        raise PlacementError(f"a {sighting.kind[:32]} {problem}")
    across = min(max(across, ERROR_M_RANGE[0]), ERROR_M_RANGE[1])
    covariance = across * across, 0.0, across * across
    if pose is not None and sighting.error_m is None:
        # A distance is less certain than a bearing, so the ellipse is long along the line of sight.
        dx, dy = (x - pose[0]) * RANGE_ERROR, (y - pose[1]) * RANGE_ERROR
        covariance = covariance[0] + dx * dx, dx * dy, covariance[2] + dy * dy
    kind, other = kind_name(sighting.kind), _other_place(sighting, pose, config, extent_m)
    return FloorDetection(
        kind, x, y, covariance, sighting.id, is_tracked=bool(sighting.id), other=other
    )


def _other_place(
    sighting: Sighting, pose: Pose | None, config: ObserverConfig, extent_m: float
) -> FloorPlace | None:
    if sighting.other_m is None:
        return None
    try:
        x, y = sighting.other_m
    except (TypeError, ValueError):
        raise PlacementError(f"other_m is {sighting.other_m!r:.40}; give x and y") from None
    detection = detection_of(sighting._replace(x_m=x, y_m=y, other_m=None), pose, config, extent_m)
    return FloorPlace(detection.x_m, detection.y_m, detection.covariance)


def with_pose_error(detection: FloorDetection, pose: Pose, gap_s: float) -> FloorDetection:
    """Return a relative detection with the added error of a pose that was measured `gap_s` before or after it."""
    (xx, xy, yy), turn = detection.covariance, TURN_ERROR_RADPS * gap_s
    dx, dy = (pose[1] - detection.y_m) * turn, (detection.x_m - pose[0]) * turn
    shift = (SPEED_ERROR_MPS * gap_s) ** 2
    return detection._replace(covariance=(xx + shift + dx * dx, xy + dx * dy, yy + shift + dy * dy))


def carried(scan: FloorScan, mount: Pose, gap_s: float) -> FloorScan:
    """Return the scan of a robot's camera on the floor, given the pose of its mount and that pose's gap in time."""
    cos, sin = math.cos(2 * mount[2]), math.sin(2 * mount[2])

    def place(position: FloorDetection | FloorPlace) -> FloorPlace:
        xx, xy, yy = position.covariance
        mean, excess = (xx + yy) / 2, (xx - yy) / 2
        excess, xy = excess * cos - xy * sin, excess * sin + xy * cos
        return FloorPlace(
            *from_pose(mount, position.x_m, position.y_m), (mean + excess, xy, mean - excess)
        )

    def polygon(points: Polygon) -> Polygon:
        return tuple(from_pose(mount, x, y) for x, y in points)

    moved = (
        detection._replace(
            **place(detection)._asdict(), other=detection.other and place(detection.other)
        )
        for detection in scan.detections or ()
    )
    return scan._replace(
        pose=mounted(mount, scan.pose),
        covers=scan.covers and polygon(scan.covers),
        small_covers=scan.small_covers and polygon(scan.small_covers),
        blind=tuple(map(polygon, scan.blind)),
        detections=tuple(with_pose_error(detection, mount, gap_s) for detection in moved),
    )


def pixel_problem(detection: FloorDetection, covers: Coverage, range_m: float | None) -> str:
    """Return why a detection cannot be one of an observer with this coverage and range; empty if it can."""
    x, y, limit_m = detection.x_m, detection.y_m, STRAY_M + (range_m or 0.0)
    if (
        math.dist((x, y), covers.outline[0]) <= limit_m
        or -depth_in(covers.outline, x, y) <= limit_m
    ):
        return ""
    return (
        f"a {detection.kind} is at ({x:g}, {y:g}), over {STRAY_M:g} m outside of what the observer covers; "
        "give metres, not pixels or centimetres"
    )


def with_invertible_error(detection: FloorDetection) -> FloorDetection:
    """Return a detection whose error is widened if it is as thin as a needle, as that of a distant object is."""
    xx, xy, yy = detection.covariance
    least = (xx + yy) / THINNESS_MAX
    if xx * yy - xy * xy >= least * (xx + yy):
        return detection
    return detection._replace(covariance=(xx + least, xy, yy + least))


def coverage_of(
    config: ObserverConfig,
    scan: FloorScan,
    pose: Pose | None,
    extent_m: float,
    occluders: Occluders,
) -> Coverage | None:
    """Return what an observer covers in a scan; None if that is unknown.

    That is the ground which all of its statements allow: the scan's `covers`, and its own `covers`, `range_m`,
    `view_deg` and blind spots. If the pose is known, walls and shelves end the view as well. Commands, zones, grids,
    targets and the search all read this result.

    Raises:
        PlacementError: The sensor's polygons are not on the floor, there are too many, they have no ground in common,
            it stands in a solid, a needed pose is unknown, or the hall awaits confirmation.
    """
    scan, is_ended = _checked(scan, extent_m), occluders.hall.is_open
    if scan.covers is not None or config.covers is not None:
        scan = _within_config(scan, config, pose)
    elif config.range_m is not None and pose is not None:
        sector = occluders.visible(pose, config.range_m, config.view_deg)
        scan, is_ended = scan._replace(covers=sector), is_ended or not occluders.height_m
    else:
        return None
    if scan.covers is None:
        raise PlacementError(_NO_VIEW)
    if not occluders.hall.is_confirmed:
        raise PlacementError(
            "a revoked operator has saved the floor plan; run `flockmq setting confirm`"
        )
    outline, blind = _rounded(scan.covers), tuple(map(_rounded, (*config.blind, *scan.blind)))
    spots, points = BLIND_SPOTS_MAX - len(blind), BLIND_POINTS_MAX - sum(map(len, blind))
    if spots < 0 or points < 0:
        raise PlacementError(
            f"it has too many blind spots or masks; give at most {BLIND_SPOTS_MAX}, "
            f"with {BLIND_POINTS_MAX} points in all"
        )
    if pose is not None and not is_ended:
        if (shadows := occluders.shadows(pose, outline, spots, points)) is None:
            raise PlacementError(_NO_VIEW if spots else _NO_ROOM)
        blind += tuple(map(_rounded, shadows))
    small = _rounded(scan.small_covers) if scan.small_covers else None
    return Coverage(outline, blind, scan.kinds, config.range_m is not None, scan.small_kinds, small)


def limited_to(scan: FloorScan, limit: Polygon) -> FloorScan:
    """Return a scan that covers no ground outside of a polygon. Raises PlacementError if that leaves none."""
    if scan.covers is None:
        return scan._replace(covers=limit)
    covers, pockets = clipped(scan.covers, limit)
    if not covers:
        raise PlacementError(
            "its `covers` and its range or view have no ground in common; check the frame and the units of `covers`"
        )
    small = scan.small_covers and clipped(scan.small_covers, limit)[0]
    return scan._replace(covers=covers, small_covers=small, blind=(*scan.blind, *pockets))


def _within_config(scan: FloorScan, config: ObserverConfig, pose: Pose | None) -> FloorScan:
    """Limit a scan to its observer's polygon, range and view. The scan or the observer must have a polygon."""
    if config.covers is not None:
        scan = limited_to(scan, config.covers)
    if config.range_m is None and config.view_deg == 360:
        return scan
    if pose is None:
        raise PlacementError("its range or view needs the observer's pose; set pose in [floor]")
    beyond_m = 2 * max(math.dist(pose[:2], point) for point in scan.covers or ()) + 1
    return limited_to(scan, sector_outline(pose, config.range_m or beyond_m, config.view_deg))


def _checked(scan: FloorScan, extent_m: float) -> FloorScan:
    """Return a scan whose outlines are tuples of floats, whatever a user's sensor gave. Raises PlacementError."""
    for spot in scan.blind:
        check_polygon("blind", spot, extent_m)
    covers = small = None
    if scan.covers is not None:
        check_polygon("covers", scan.covers, extent_m)
        covers = _rounded(scan.covers)
        if scan.small_kinds and scan.small_covers:
            check_polygon("small_covers", scan.small_covers, extent_m)
            small = _rounded(scan.small_covers)
    return scan._replace(covers=covers, small_covers=small)


def check_polygon(name: str, points: Polygon, extent_m: float) -> None:
    """Raise PlacementError unless a polygon of a scan fits into a report. Its shape is not checked, which is slow."""
    if not 3 <= len(points) <= POLYGON_POINTS_MAX:
        raise PlacementError(f"{name} has {len(points)} points; give 3 to {POLYGON_POINTS_MAX}")
    for x, y in points:
        if problem := position_problem(x, y, extent_m):
            raise PlacementError(f"a point of {name} {problem}")


def _rounded(points: Iterable[Point]) -> Polygon:
    return tuple([(round(float(x), 2), round(float(y), 2)) for x, y in points])
