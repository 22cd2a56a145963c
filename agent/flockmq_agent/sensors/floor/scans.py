"""Makes any program an observer: each message on `local/flockmq/scan/{name}` is one scan of the sensor `{name}`.

    [{"kind": "person", "x": 12.5, "y": 7.5}, {"id": "Pallet_7", "kind": "pallet", "x": 3, "y": 4}]

A scan may also be an object with the list in `objects`, and with `frame`, `pose` and `covers`. An entry that cannot be
read is refused with its reason, and the others count. A scan that cannot be read ends the observer's coverage. An empty
payload ends the observer. docs/floor.md has all fields.
"""

from __future__ import annotations

import asyncio
import codecs
import json
import math
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME, TRACKS_MAX
from flockmq_agent.core.config.tables.floor import HEADING_RAD_MAX
from flockmq_agent.core.interfaces.sensor import FloorScan, Observation, Sighting
from flockmq_agent.sensors.floor.placement import check_polygon, event_distance_m
from flockmq_agent.sensors.floor.poses import PoseReader, check_same_angle
from flockmq_agent.sensors.floor.position_keys import (
    PlacementError,
    is_common_key,
    read_meaning,
    read_number,
    read_text,
)
from flockmq_agent.sensors.floor.repetitions import Repetitions
from flockmq_agent.world.floor.geometry import from_pose, opened

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from flockmq_agent.contract.payloads.floor import Polygon, Pose
    from flockmq_agent.core.config.tables.floor import FloorConfig

__all__ = ["FROZEN", "RepeatedScanError", "ScanSensor", "read_scan", "scan_of"]

FORGET_S: Final = 3_600.0
"""How long a program that has fallen silent is a problem. After that its observer ends, unless `[floor]` names it."""
SCAN_BYTES_MAX: Final = 256 * 1024
"""A kilobyte for each of the most objects that an observer follows."""
AGE_SPREAD_MS: Final = 200
"""By how much the ages within one scan may differ: a turn of a slow LiDAR, in which a walker moves 0.3 m."""
SAME_M: Final = 0.06
"""By how much `x` and `x_m` may differ, if one is rounded to one decimal."""
FROZEN: Final = "it is repeated with the same time stamp; check the sensor and its driver"
_EXAMPLE: Final = '[{"kind": "person", "x": 1.5, "y": 2}]'
_SCAN_KEYS: Final = frozenset({"objects", "frame", "pose", "covers", "age_ms"})


class RepeatedScanError(Exception):
    """A scan is the same measurement as the one before, and so renews nothing."""


class ScanSensor:
    """The sensor of one scan topic. If scans come faster than they are tracked, only the newest counts.

    Args:
        config: The device's `[floor]`.
        is_expected: Whether `[floor]` names this observer, so that its silence stays a problem.
    """

    ttl_ms = 10_000

    def __init__(self, config: FloorConfig, *, is_expected: bool) -> None:
        self._config = config
        self._poses = PoseReader(config.extent_m)
        self._repetitions = Repetitions()
        self._patience_s = None if is_expected else FORGET_S
        self._newest: tuple[bytes, int] | None = None
        self._arrived = asyncio.Event()
        self.reject: Callable[[str, str], None] = lambda _what, _reason: None
        """Called with what was refused and why. The device sets it."""

    def put(self, payload: bytes, waited_ms: int = 0) -> None:
        """Take one message, which this device has read `waited_ms` ago."""
        self._newest = payload, time.monotonic_ns() - waited_ms * 1_000_000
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
                yield read_scan(
                    payload, arrived_ns, self._config, self.reject, self._poses, self._repetitions
                )
            except RepeatedScanError:
                if self._repetitions.is_frozen:
                    self.reject("scan", FROZEN)
            except PlacementError as error:
                self.reject("scan", str(error))
                yield Observation(arrived_ns, None, floor=FloorScan(is_whole=False))


def read_scan(
    payload: bytes,
    arrived_ns: int,
    config: FloorConfig,
    reject: Callable[[str, str], None],
    poses: PoseReader | None = None,
    repetitions: Repetitions | None = None,
) -> Observation:
    """Return a published scan as an observation; see `scan_of`."""
    return scan_of(_decoded(payload), arrived_ns, config, reject, poses, repetitions)


def scan_of(
    scan: Mapping[str, Any],
    arrived_ns: int,
    config: FloorConfig,
    reject: Callable[[str, str], None],
    poses: PoseReader | None,
    repetitions: Repetitions | None,
) -> Observation:
    """Return a scan as an observation, without the entries that are passed to `reject`.

    The scan is as old as its oldest sighting. `poses` and `repetitions` know the observer's earlier scans.

    Raises:
        PlacementError: The scan as a whole cannot be read.
        RepeatedScanError: It is the same measurement as the one before.
    """
    entries = scan.get("objects")
    if not isinstance(entries, list):
        raise PlacementError(f"it has no list of objects; send {_EXAMPLE}, or [] for an empty view")
    if unknown := sorted(key for key in scan.keys() - _SCAN_KEYS if not is_common_key(key)):
        raise PlacementError(
            f"it has the unknown key {unknown[0]!r:.40}; use {', '.join(sorted(_SCAN_KEYS))}"
        )
    if len(entries) > TRACKS_MAX:
        raise PlacementError(f"it has {len(entries)} objects; send at most {TRACKS_MAX}")
    frame, age_ms, stamps = read_meaning(scan, may_count_images=True)
    frame, pose = frame or config.frame, None
    if scan.get("pose") is not None:
        pose, meaning = (poses or PoseReader(config.extent_m)).read(
            _pose_fields(scan["pose"]), config.frame if frame == OWN_FRAME else frame, arrived_ns
        )
        if meaning.age_ms > age_ms + AGE_SPREAD_MS:
            raise PlacementError(
                f"the pose has age_ms {meaning.age_ms:g}, but the scan {age_ms:g}; give the pose during the scan"
            )
    aged = []
    for entry in entries:
        try:
            sighting, own_ms = _sighting(entry, frame, pose)
            aged.append((sighting, max(own_ms, age_ms)))
        except PlacementError as error:
            reject("sighting", str(error))
    sightings, age_ms = _of_one_moment(aged, reject) if aged else ([], age_ms)
    places = [(each.kind, each.x_m, each.y_m) for each in sightings]
    if repetitions and repetitions.is_repeated((len(entries), places), stamps, arrived_ns):
        raise RepeatedScanError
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


def _of_one_moment(
    aged: list[tuple[Sighting, float]], reject: Callable[[str, str], None]
) -> tuple[list[Sighting], float]:
    """Return the sightings that are about as young as the youngest, and the age of the oldest of them."""
    limit_ms = min(age_ms for _, age_ms in aged) + AGE_SPREAD_MS
    kept, oldest_ms = [], 0.0
    for sighting, age_ms in aged:
        if age_ms <= limit_ms:
            kept.append(sighting)
            oldest_ms = max(oldest_ms, age_ms)
        else:
            reject(
                "sighting",
                f"age_ms of a {sighting.kind} exceeds that of another sighting by over {AGE_SPREAD_MS}; "
                "list only what this scan has detected",
            )
    return kept, oldest_ms


def _sighting(entry: object, frame: str, pose: Pose | None) -> tuple[Sighting, float]:
    """Return an entry as a sighting, and the age that it states."""
    if not isinstance(entry, dict):
        raise PlacementError(f"{entry!r:.40} is not a JSON object; send {_EXAMPLE}")
    kind = read_text(entry, "kind")
    if not kind:
        raise PlacementError(f"an entry has no kind, but {_keys(entry)}; send {_EXAMPLE}")
    x, y = _coordinate(entry, "x"), _coordinate(entry, "y")
    meaning = read_meaning(entry, may_count_images=True)
    frame, distance_m = meaning.frame or frame, read_number(entry, "range_m")
    if (
        x is None
        and y is None
        and distance_m is not None
        and (bearing := _bearing(entry)) is not None
    ):
        if distance_m < 0:
            raise PlacementError(f"range_m is {distance_m:g}; leave out what has no known position")
        x, y, frame = distance_m * math.cos(bearing), distance_m * math.sin(bearing), OWN_FRAME
    if x is None or y is None:
        raise PlacementError(
            f"a {kind[:32]} has no position, only {_keys(entry)}; give x and y in metres, or range_m and bearing_rad"
        )
    if frame == OWN_FRAME and _is_pose(entry.get("pose")):
        raise PlacementError(
            f"a {kind[:32]} has a pose; give the observer's pose in the scan, beside objects"
        )
    distance_m = event_distance_m((0.0, 0.0, 0.0) if frame == OWN_FRAME else pose, (x, y))
    score = read_number(entry, "score")
    if score is not None and not 0 <= score <= 1:
        raise PlacementError(f"score is {score:g}; give a number from 0 to 1")
    return Sighting(
        read_text(entry, "id"),
        kind[:32],
        "",
        distance_m,
        x,
        y,
        frame=frame,
        score=score,
        error_m=read_number(entry, "error_m"),
    ), meaning.age_ms


def _coordinate(entry: Mapping[str, Any], axis: str) -> float | None:
    plain, metres = read_number(entry, axis), read_number(entry, f"{axis}_m")
    if plain is not None and metres is not None and abs(plain - metres) > SAME_M:
        raise PlacementError(
            f"{axis} is {plain:g}, but {axis}_m is {metres:g}; give one, in metres"
        )
    return metres if plain is None else plain


def _bearing(entry: Mapping[str, Any]) -> float | None:
    radians, degrees = read_number(entry, "bearing_rad"), read_number(entry, "bearing_deg")
    if degrees is not None:
        if radians is not None:
            check_same_angle("bearing", radians, degrees)
        return math.radians(degrees % 360)
    if radians is not None and abs(radians) > HEADING_RAD_MAX:
        raise PlacementError(f"bearing_rad is {radians:g}, more than two turns; use bearing_deg")
    return radians


def _is_pose(given: object) -> bool:
    """Return whether a value has the form of an observer's pose, unlike a posture or the joints of a person."""
    return (isinstance(given, list) and len(given) == 3) or (
        isinstance(given, dict) and "x_m" in given
    )


def _pose_fields(given: object) -> dict[str, Any]:
    if isinstance(given, list) and len(given) == 3:
        given = dict(zip(("x_m", "y_m", "heading_rad"), given, strict=True))
    if not isinstance(given, dict):
        raise PlacementError(
            f"the pose is {given!r:.40}; give [x, y, heading] in metres and radians"
        )
    return given


def _covers(given: Any, frame: str, pose: Pose | None, extent_m: float) -> Polygon | None:
    if given is None:
        return None
    try:
        points = opened(tuple((float(x), float(y)) for x, y in given))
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


def _keys(entry: Mapping[str, Any]) -> str:
    """Return the keys that have a value. Many programs write null for what they do not know."""
    keys = [key for key, value in entry.items() if value is not None]
    return ", ".join(keys[:6])[:80] or "nothing"
