"""Reads one entry of a published scan. Its kind and its position make it a detection. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME
from flockmq_agent.contract.position_keys import (
    PlacementError,
    read_frame,
    read_number,
    read_text,
)
from flockmq_agent.core.config.tables.floor import HEADING_RAD_MAX
from flockmq_agent.core.interfaces.sensor import Sighting
from flockmq_agent.sensors.floor.placement import event_distance_m
from flockmq_agent.sensors.floor.scan_faults import ANY_KIND

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.contract.payloads.floor import Point, Pose
    from flockmq_agent.sensors.floor.scan_faults import ScanFaults

SAME_M: Final = 0.06
"""By how much `x` and `x_m` may differ, if one is rounded to one decimal."""
SAME_ANGLE_RAD: Final = 0.06
"""The same for a bearing in radians and in degrees."""
EXAMPLE: Final = '[{"kind": "person", "x": 1.5, "y": 2}]'


def kind_of(entry: object) -> str:
    """Return the kind of an entry, even of one that is refused."""
    try:
        return read_text(entry, "kind")[:32] if isinstance(entry, dict) else ANY_KIND
    except PlacementError:
        return ANY_KIND


def read_sighting(entry: object, frame: str, pose: Pose | None, faults: ScanFaults) -> Sighting:
    """Return an entry of a scan with that frame and pose. Raises PlacementError if its kind or position is unusable."""
    if not isinstance(entry, dict):
        raise PlacementError(f"{entry!r:.40} is not a JSON object; send {EXAMPLE}")
    kind = read_text(entry, "kind")[:32]
    if not kind:
        raise PlacementError(f"an entry has no `kind`, but {_keys(entry)}; send {EXAMPLE}")
    frame, places = read_frame(entry, "sighting") or frame, _cartesian(entry, faults)
    if not places:
        frame, places = OWN_FRAME, _polar(entry, faults)
    if not places:
        raise PlacementError(
            f"a {kind} has no position, only {_keys(entry)}; give x and y in metres, or range_m and bearing_rad"
        )
    return Sighting(
        faults.optional(read_text, entry, "id") or "",
        kind,
        "",
        event_distance_m((0.0, 0.0, 0.0) if frame == OWN_FRAME else pose, places[0]),
        *places[0],
        frame=frame,
        score=faults.optional(_score, entry),
        error_m=faults.optional(read_number, entry, "error_m"),
        other_m=places[1] if len(places) > 1 else None,
    )


def _cartesian(entry: Mapping[str, Any], faults: ScanFaults) -> list[Point]:
    """Return the place in `x` and `y`, if there is one, and that in `x_m` and `y_m` if it is another."""
    (x, other_x), (y, other_y) = _coordinates(entry, "x", faults), _coordinates(entry, "y", faults)
    if x is None or y is None:
        return []
    if other_x is None and other_y is None:
        return [(x, y)]
    return [(x, y), (x if other_x is None else other_x, y if other_y is None else other_y)]


def _coordinates(
    entry: Mapping[str, Any], axis: str, faults: ScanFaults
) -> tuple[float | None, float | None]:
    """Return a coordinate, and a second one that contradicts it."""
    if (unitless := read_number(entry, axis)) is None:
        return read_number(entry, f"{axis}_m"), None
    metres = faults.optional(read_number, entry, f"{axis}_m")
    if metres is None or abs(unitless - metres) <= SAME_M:
        return unitless, None
    faults.end_coverage(f"{axis} is {unitless:g}, but {axis}_m is {metres:g}; give one, in metres")
    return unitless, metres


def _polar(entry: Mapping[str, Any], faults: ScanFaults) -> list[Point]:
    """Return the place at `range_m`, if there is one, and a second if the two bearings contradict each other."""
    if (distance_m := read_number(entry, "range_m")) is None:
        return []
    if distance_m < 0:
        raise PlacementError(f"range_m is {distance_m:g}; give the distance in metres")
    radians, degrees = read_number(entry, "bearing_rad"), read_number(entry, "bearing_deg")
    bearings = [] if degrees is None else [math.radians(degrees % 360)]
    if radians is not None and degrees is not None:
        if abs(math.remainder(radians - bearings[0], math.tau)) > SAME_ANGLE_RAD:
            faults.end_coverage(
                f"bearing_rad is {radians:g}, but bearing_deg is {degrees:g}; give one"
            )
            bearings.append(radians)
    elif radians is not None:
        if abs(radians) > HEADING_RAD_MAX:
            raise PlacementError(
                f"bearing_rad is {radians:g}, more than two turns; use bearing_deg"
            )
        bearings.append(radians)
    return [
        (distance_m * math.cos(bearing), distance_m * math.sin(bearing)) for bearing in bearings
    ]


def _score(entry: Mapping[str, Any]) -> float | None:
    score = read_number(entry, "score")
    if score is not None and not 0 <= score <= 1:
        raise PlacementError(f"score is {score:g}; give a number from 0 to 1")
    return score


def _keys(entry: Mapping[str, Any]) -> str:
    """Return the keys that have a value. Many programs write null for what they do not know."""
    keys = [key for key, value in entry.items() if value is not None]
    return ", ".join(keys[:6])[:80] or "nothing"
