"""Obstacles: events with a lifetime on `obstacle/{device}/{id}`, which each device reports under ids of its own.

This kind has no `Merge`. Its events are the most urgent messages, so the reducer applies them on a path of their own,
and the floor makes objects of them, which `floor/` paths read. The merged value is one list for all names.
"""

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import orjson
from msgspec import Meta

from flockmq_agent.contract.limits import OBSTACLE_TTL_S
from flockmq_agent.contract.operations import (
    Form,
    InputWarning,
    WithWarning,
    read_free_form,
    read_struct,
)
from flockmq_agent.contract.payloads import floor
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Coordinate, Point
from flockmq_agent.contract.position_keys import OTHER_UNIT, PlacementError, read_frame, read_number
from flockmq_agent.contract.text.non_finite import describe_non_finite, non_finite_fields
from flockmq_agent.world.kinds.base import SharedKind
from flockmq_agent.world.snapshot import Snapshot
from flockmq_broker.api.topics import TTL_MS_MAX

_LAT_KEYS: Final = ("lat", "latitude")
_LON_KEYS: Final = ("lon", "lng", "longitude")
_POSITION_KEYS: Final = ("x", "y", "x_m", "y_m", *_LAT_KEYS, *_LON_KEYS)
_RECEIVER_FRAME: Final = re.compile(r"gps|gnss|navsat|wgs.?84|epsg.?4326|earth", re.IGNORECASE)
"""Frame names that, with latitude and longitude, denote a GPS antenna or datum (as in ROS's `NavSatFix`), not a map."""
_SPELLINGS: Final = (_LAT_KEYS, 1e-4), (_LON_KEYS, 1e-4), (("z_m", "z"), 0.06)
"""The alternative keys of each coordinate, and how far rounding may make them differ. The first one given is used."""


class ReportObstacle(NamedTuple):
    """An obstacle has appeared, has moved, or is still there."""

    kind: str
    position: Point
    """x and y in metres; with `is_geodetic`, latitude and longitude."""
    frame: str
    """The position's coordinate frame; empty for the frame of the device's `[floor]`."""
    ttl_ms: int
    is_geodetic: bool = False
    is_shared: bool = False
    """Whether the name means the same obstacle on all devices."""
    fields: Mapping[str, Any] = {}
    """The custom fields that the agent has included in the report."""


class _Report(msgspec.Struct):
    kind: floor.Kind
    x: Coordinate | None = None
    y: Coordinate | None = None
    x_m: Coordinate | None = None
    y_m: Coordinate | None = None
    frame: str = ""
    ttl_s: Annotated[float, Meta(ge=0.001, le=TTL_MS_MAX // 1000)] = OBSTACLE_TTL_S
    shared: bool = False


def _read_report(text: str) -> ReportObstacle | WithWarning:
    content = read_free_form(text, "ttl_s", "shared")
    report = read_struct(content, text, _Report)
    if content.get("state") == "gone":  # as in a raw event
        raise ValueError(
            "a report cannot mark an obstacle as gone; to remove it, use the verb remove"
        )
    frame = read_frame(content, "sighting")
    if frame == OWN_FRAME:
        raise ValueError("its position must be on the map; only a scan may be relative")
    if len(frame) > 32:
        raise ValueError("its frame has more than 32 characters")
    first, second = _metres("x", report.x, report.x_m), _metres("y", report.y, report.y_m)
    if is_geodetic := first is None and second is None:
        first, second = _degrees(content, _LAT_KEYS, 90), _degrees(content, _LON_KEYS, 180)
        frame = "" if _RECEIVER_FRAME.search(frame) else frame
    if first is None or second is None:
        needs = "it needs one x and one y in metres, or lat and lon"
        field = describe_non_finite(text.encode(), *_POSITION_KEYS)
        raise ValueError(f"{field}, but {needs}" if field else needs)
    fields = {key: value for key, value in content.items() if key not in _Report.__struct_fields__}
    position, ttl_ms = (first, second), round(report.ttl_s * 1000)
    read = ReportObstacle(report.kind, position, frame, ttl_ms, is_geodetic, report.shared, fields)
    return WithWarning(read, warning) if (warning := _warning_about(read, text)) else read


def _metres(axis: str, unitless: float | None, metres: float | None) -> float | None:
    """Return a coordinate that may be given as `x` or `x_m`, for example. Raises ValueError if the two differ."""
    if unitless is not None and metres is not None and unitless != metres:
        raise ValueError(f"{axis} is {unitless}, but {axis}_m is {metres}; give one {axis}")
    return metres if unitless is None else unitless


def _degrees(fields: Mapping[str, Any], keys: tuple[str, ...], most: int) -> float | None:
    """Return a latitude or a longitude under the first of its keys. Raises PlacementError."""
    key = next((name for name in keys if fields.get(name) is not None), keys[0])
    if (degrees := read_number(fields, key)) is None:
        return None
    if abs(degrees) > most:
        raise PlacementError(f"{key} is {degrees:g}; give decimal degrees from -{most} to {most}")
    return degrees


def degrees_in(fields: Mapping[str, Any]) -> Point | None:
    """Return the latitude and longitude in a report's fields; None if unreadable, or if both are 0 (no GPS fix)."""
    with suppress(PlacementError):
        lat, lon = _degrees(fields, _LAT_KEYS, 90), _degrees(fields, _LON_KEYS, 180)
        if lat is not None and lon is not None and (lat or lon):
            return lat, lon
    return None


def _warning_about(report: ReportObstacle, text: str) -> InputWarning | None:
    """Return a warning if an ignored field of a report contradicts the obstacle's position or lifetime."""
    fields = report.fields
    is_endless = "Infinity" in text and non_finite_fields(text.encode()).get("ttl_s") == math.inf
    if is_endless or fields.get("ttl_ms") not in (None, report.ttl_ms):
        ignored = "an infinite ttl_s" if is_endless else "ttl_ms"
        return InputWarning(
            f"{ignored} is ignored, so the obstacle lasts {report.ttl_ms / 1000:g} s",
            "give one TTL of up to an hour, as ttl_s",
        )
    for keys, tolerance in _SPELLINGS if fields else ():
        present_keys = [key for key in keys if isinstance(fields.get(key), int | float)]
        for other in present_keys[1:]:
            if abs(fields[other] - fields[present_keys[0]]) > tolerance:
                return InputWarning(
                    f"{present_keys[0]} is {fields[present_keys[0]]}, but {other} is {fields[other]} and is ignored",
                    "give each coordinate once, or rename the field that describes something else",
                )
    if not fields or report.is_geodetic:
        return None
    is_relative = fields.get("relative") is True
    if is_relative or OTHER_UNIT.fullmatch(str(fields.get("units")).lower()):
        return InputWarning(
            f"{'relative' if is_relative else 'units'} is ignored, so x and y count as metres on the map",
            "convert the position, or rename that field if it describes something else",
        )
    return None


def report_payload(
    kind: str,
    x_m: float | None,
    y_m: float | None,
    *,
    ttl_s: float,
    frame: str,
    shared: bool,
    fields: Mapping[str, Any],
) -> dict[str, Any]:
    """Return the payload of an obstacle's report. Without x and y, `fields` must have its latitude and longitude.

    Defaults are left out. They would hide a misspelt key in `fields`.
    """
    report = {**fields, "kind": kind, "x_m": x_m, "y_m": y_m, "frame": frame}
    if ttl_s != OBSTACLE_TTL_S:
        report["ttl_s"] = ttl_s
    if shared:
        report["shared"] = shared
    return report


def obstacle_list(world: Snapshot) -> bytes:
    """Return the merged value: the obstacles of all devices, as JSON."""
    return orjson.dumps(
        [
            {
                **seen.event.further_fields, "device": seen.device, "id": seen.name, "kind": seen.event.kind,
                "x_m": seen.event.x_m, "y_m": seen.event.y_m, "frame": seen.event.frame,
                **({"shared": True} if seen.event.has_fleet_id else {}),
            }
            for seen in world.distinct_obstacles()
        ]
    )  # fmt: skip


_EXAMPLE: Final = (
    '{"kind": "rock", "x": 3, "y": 1} or {"kind": "rock", "lat": 53.54, "lon": 9.98}, '
    'optionally with "ttl_s", "frame" and "shared",'
)
KIND: Final = SharedKind(
    "obstacle",
    {"report": Form(_read_report, _EXAMPLE), "remove": Form(), "dismiss": Form()},
    classes=("obstacle",),
)
