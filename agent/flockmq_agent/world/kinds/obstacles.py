"""Obstacles: events with a lifetime on `obstacle/{device}/{id}`, which each device reports under ids of its own.

This kind has no `Merge`. Its events are the most urgent messages, so the reducer applies them on a path of their own,
and the floor makes objects of them, which `floor/` paths read. The merged value is one list for all names.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final, NamedTuple

import msgspec
import orjson
from msgspec import Meta

from flockmq_agent.contract.geodetic import Latitude, Longitude
from flockmq_agent.contract.limits import OBSTACLE_TTL_S
from flockmq_agent.contract.operations import Form, read_free_form, read_typed
from flockmq_agent.contract.payloads import floor
from flockmq_agent.contract.payloads.floor import OWN_FRAME, Coordinate, Point
from flockmq_agent.contract.position_keys import read_frame
from flockmq_agent.world.kinds.base import Kind
from flockmq_agent.world.snapshot import Snapshot
from flockmq_broker.api.topics import TTL_MS_MAX


class ReportObstacle(NamedTuple):
    """An obstacle has appeared, has moved, or is still there."""

    kind: str
    position: Point
    """x and y in metres; with `is_geodetic`, latitude and longitude."""
    frame: str
    """Empty for the frame of the device's `[floor]`."""
    ttl_ms: int
    is_geodetic: bool = False
    is_shared: bool = False
    """Whether the name means the same obstacle on all devices."""
    fields: Mapping[str, Any] = {}
    """The report's further fields."""


class _Report(msgspec.Struct):
    kind: floor.Kind
    x: Coordinate | None = None
    y: Coordinate | None = None
    x_m: Coordinate | None = None
    y_m: Coordinate | None = None
    frame: str = ""
    ttl_s: Annotated[float, Meta(ge=0.001, le=TTL_MS_MAX // 1000)] = OBSTACLE_TTL_S
    shared: bool = False


class _Geodetic(msgspec.Struct):
    lat: Latitude
    lon: Longitude


def _read_report(text: str) -> ReportObstacle:
    report, given = read_typed(text, _Report), read_free_form(text, "ttl_s", "shared")
    if given.get("state") == "gone":  # as in a raw event
        raise ValueError("a report says that the obstacle is there; to end it, use the verb remove")
    frame = read_frame(given, "sighting")
    if frame == OWN_FRAME:
        raise ValueError("its position must be on the map; only a scan may be relative")
    if len(frame) > 32:
        raise ValueError("its frame has more than 32 characters")
    xs = {each for each in (report.x, report.x_m) if each is not None}
    ys = {each for each in (report.y, report.y_m) if each is not None}
    is_geodetic = not (xs or ys) and "lat" in given
    if is_geodetic:
        place = read_typed(text, _Geodetic)
        xs, ys = {place.lat}, {place.lon}
    if len(xs) != 1 or len(ys) != 1:
        raise ValueError("it needs one x and one y in metres, or lat and lon")
    fields = {key: each for key, each in given.items() if key not in _Report.__struct_fields__}
    position, ttl_ms = (xs.pop(), ys.pop()), round(report.ttl_s * 1000)
    return ReportObstacle(report.kind, position, frame, ttl_ms, is_geodetic, report.shared, fields)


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
    """Return the report of an obstacle. Without x and y, `fields` must have its latitude and longitude.

    Defaults are left out. They would hide a near miss among the fields, and release 0.9.0 refuses the key `shared`.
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


_EXAMPLE: Final = '{"kind": "rock", "x": 3, "y": 1}, optionally with "ttl_s", "frame" and "shared",'
KIND: Final = Kind(
    "obstacle", {"report": Form(_read_report, _EXAMPLE), "remove": Form()}, classes=("obstacle",)
)
