"""Makes any program an observer: each message on `local/flockmq/scan/{name}` is one scan of the sensor `{name}`.

    [{"kind": "person", "x": 12.5, "y": 7.5}, {"id": "Pallet_7", "kind": "pallet", "x": 3, "y": 4}]

A scan may also be an object with the list in `objects`, and with `frame`, `pose` and `covers`. An entry that cannot be
read is refused with its reason, and the others count. An empty payload ends the observer. docs/floor.md has all fields.
"""

from __future__ import annotations

import asyncio
import codecs
import json
import math
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME, TRACKS_MAX
from flockmq_agent.core.interfaces.sensor import FloorScan, Observation, Sighting
from flockmq_agent.sensors.floor.placement import check_polygon, event_distance_m
from flockmq_agent.sensors.floor.poses import PlacementError, read_pose
from flockmq_agent.world.floor.geometry import from_pose

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from flockmq_agent.contract.payloads.floor import Polygon, Pose
    from flockmq_agent.core.config.tables.floor import FloorConfig

__all__ = ["ScanSensor", "read_scan"]

FORGET_S: Final = 3_600.0
"""How long a program that has fallen silent is a problem. After that its observer ends, unless `[floor]` names it."""
SCAN_BYTES_MAX: Final = 256 * 1024
"""A kilobyte for each of the most objects that an observer follows."""
AGE_MS_MAX: Final = 5_000
"""The oldest scan that is still worth tracking."""
_EXAMPLE: Final = '[{"kind": "person", "x": 1.5, "y": 2}]'
_SCAN_KEYS: Final = frozenset({"objects", "frame", "pose", "covers", "age_ms"})


class ScanSensor:
    """The sensor of one scan topic. If scans come faster than they are tracked, only the newest counts.

    Args:
        config: The device's `[floor]`.
        is_expected: Whether `[floor]` names this observer, so that its silence stays a problem.
    """

    ttl_ms = 10_000

    def __init__(self, config: FloorConfig, *, is_expected: bool) -> None:
        self._config = config
        self._patience_s = None if is_expected else FORGET_S
        self._newest: tuple[bytes, int] | None = None
        self._arrived = asyncio.Event()
        self.reject: Callable[[str, str], None] = lambda _what, _reason: None
        """Called with what was refused and why. The device sets it."""

    def put(self, payload: bytes) -> None:
        """Take one message."""
        self._newest = payload, time.monotonic_ns()
        self._arrived.set()

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield each scan, until the program signs off or has been silent for long."""
        while True:
            try:
                async with asyncio.timeout(self._patience_s):
                    await self._arrived.wait()
            except TimeoutError:
                return
            self._arrived.clear()
            assert self._newest is not None, "it has arrived"
            payload, arrived_ns = self._newest
            if not payload:
                yield Observation(arrived_ns, None, (), floor=FloorScan(is_whole=False))
                if self._patience_s is not None and not self._arrived.is_set():
                    return
                continue
            try:
                yield read_scan(payload, arrived_ns, self._config, self.reject)
            except PlacementError as error:
                self.reject("scan", str(error))


def read_scan(
    payload: bytes, arrived_ns: int, config: FloorConfig, reject: Callable[[str, str], None]
) -> Observation:
    """Return a scan as an observation, without the entries that are passed to `reject`.

    Raises:
        PlacementError: The scan as a whole cannot be read.
    """
    scan = _decoded(payload)
    entries = scan.get("objects")
    if not isinstance(entries, list):
        raise PlacementError(f"it has no list of objects; send {_EXAMPLE}, or [] for an empty view")
    if unknown := sorted(scan.keys() - _SCAN_KEYS):
        raise PlacementError(
            f"it has the unknown key {unknown[0]!r:.40}; use {', '.join(sorted(_SCAN_KEYS))}"
        )
    if len(entries) > TRACKS_MAX:
        raise PlacementError(f"it has {len(entries)} objects; send at most {TRACKS_MAX}")
    frame = _text(scan, "frame") or config.frame
    pose = _pose(scan["pose"], config.extent_m) if scan.get("pose") is not None else None
    age_ms = _number(scan, "age_ms") or 0.0
    if not 0 <= age_ms <= AGE_MS_MAX:
        raise PlacementError(
            f"age_ms is {age_ms:g}; give the milliseconds since the scan, up to {AGE_MS_MAX}"
        )
    sightings = []
    for entry in entries:
        try:
            sightings.append(_sighting(entry, frame, pose))
        except PlacementError as error:
            reject("sighting", str(error))
    covers = _covers(scan.get("covers"), frame, pose, config.extent_m)
    floor = FloorScan(
        frame=frame, pose=pose, covers=covers, is_whole=len(sightings) == len(entries)
    )
    return Observation(arrived_ns - int(age_ms * 1e6), None, tuple(sightings), floor=floor)


def _decoded(payload: bytes) -> dict[str, Any]:
    if len(payload) > SCAN_BYTES_MAX:
        raise PlacementError(f"it has {len(payload)} bytes; send at most {SCAN_BYTES_MAX}")
    try:
        # Python's own parser reads NaN, which Python programs write, so that the message can name the entry.
        scan = json.loads(payload.removeprefix(codecs.BOM_UTF8))
    except (ValueError, RecursionError) as error:
        raise PlacementError(f"it is not JSON ({error}); send {_EXAMPLE}") from None
    return scan if isinstance(scan, dict) else {"objects": scan}


def _sighting(entry: object, frame: str, pose: Pose | None) -> Sighting:
    if not isinstance(entry, dict):
        raise PlacementError(f"{entry!r:.40} is not a JSON object; send {_EXAMPLE}")
    kind = _text(entry, "kind")
    if not kind:
        raise PlacementError(f"an entry has no kind, but {_keys(entry)}; send {_EXAMPLE}")
    x, y = _number(entry, "x", "x_m"), _number(entry, "y", "y_m")
    frame, distance_m = _text(entry, "frame") or frame, _number(entry, "range_m")
    bearing, degrees = _number(entry, "bearing_rad"), _number(entry, "bearing_deg")
    bearing = bearing if degrees is None else math.radians(degrees % 360)
    if x is None and y is None and distance_m is not None and bearing is not None:
        if abs(bearing) > math.tau + 0.01:
            raise PlacementError(
                f"bearing_rad is {bearing:g}, more than a full turn; use bearing_deg"
            )
        if distance_m < 0:
            raise PlacementError(f"range_m is {distance_m:g}; leave out what has no known position")
        x, y, frame = distance_m * math.cos(bearing), distance_m * math.sin(bearing), OWN_FRAME
    if x is None or y is None:
        raise PlacementError(
            f"a {kind[:32]} has no position, only {_keys(entry)}; give x and y in metres, or range_m and bearing_rad"
        )
    distance_m = event_distance_m((0.0, 0.0, 0.0) if frame == OWN_FRAME else pose, (x, y))
    score = _number(entry, "score")
    if score is not None and not 0 <= score <= 1:
        raise PlacementError(f"score is {score:g}; give a number from 0 to 1")
    return Sighting(
        _text(entry, "id"),
        kind[:32],
        "",
        distance_m,
        x,
        y,
        frame=frame,
        score=score,
        error_m=_number(entry, "error_m"),
    )


def _pose(given: object, extent_m: float) -> Pose:
    if isinstance(given, list) and len(given) == 3:
        given = dict(zip(("x_m", "y_m", "heading_rad"), given, strict=True))
    if not isinstance(given, dict):
        raise PlacementError(
            f"the pose is {given!r:.40}; give [x, y, heading] in metres and radians"
        )
    return read_pose(given, extent_m)


def _covers(given: Any, frame: str, pose: Pose | None, extent_m: float) -> Polygon | None:
    if given is None:
        return None
    try:
        points = tuple((float(x), float(y)) for x, y in given)
    except (TypeError, ValueError, OverflowError):
        raise PlacementError(
            "covers is not a list of points; give [[x, y], ...] in metres"
        ) from None
    check_polygon("covers", points, extent_m)
    if frame != OWN_FRAME:
        return points
    if pose is None:
        raise PlacementError(f'covers in the frame "{OWN_FRAME}" needs the pose in the same scan')
    return tuple(from_pose(pose, *point) for point in points)


def _text(fields: Mapping[str, Any], key: str) -> str:
    """Return a name, which may be written as a number; empty if there is none."""
    value = fields.get(key)
    if value is None:
        return ""
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise PlacementError(f"{key} is {value!r:.40}; give text")
    return str(value).strip().encode(errors="replace").decode()


def _number(fields: Mapping[str, Any], *keys: str) -> float | None:
    """Return the finite number under the first of these keys that is there; it may be written as text."""
    for key in keys:
        if (value := fields.get(key)) is not None:
            try:
                number = math.nan if isinstance(value, bool) else float(value)
            except (TypeError, ValueError, OverflowError):
                number = math.nan
            if not math.isfinite(number):
                raise PlacementError(
                    f"{key} is {value!r:.40}; give a number, or leave the entry out"
                )
            return number
    return None


def _keys(entry: Mapping[str, Any]) -> str:
    """Return the keys that have a value. Many programs write null for what they do not know."""
    keys = [key for key, value in entry.items() if value is not None]
    return ", ".join(keys[:6])[:80] or "nothing"
