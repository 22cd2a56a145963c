"""Makes any program an observer: each message on `local/flockmq/scan/{name}` is one scan of the sensor `{name}`.

    [{"kind": "person", "x": 12.5, "y": 7.5}, {"id": "Pallet_7", "kind": "pallet", "x": 3, "y": 4}]

A scan may also be an object with the list in `objects`, and with `frame`, `pose` and `covers`. What cannot be
read is passed on with its reason, by the rule in `scan_faults.py`. An empty payload ends the observer.
docs/reference/robot-topics.md has all fields.
"""

from __future__ import annotations

import asyncio
import json
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.payloads.floor import OWN_FRAME, TRACKS_MAX
from flockmq_agent.contract.position_keys import (
    MEANING_KEYS,
    SIGHTING_AGE_KEYS,
    PlacementError,
    read_age_ms,
    read_frame,
    read_timestamp,
)
from flockmq_agent.core.interfaces.sensor import AmbiguousKey, FloorScan, Observation, Sighting
from flockmq_agent.sensors.floor.ambiguous_keys import (
    ambiguous_in,
    ambiguous_in_pose,
    ambiguous_in_sighting,
    ambiguous_timestamps,
    with_documented_keys,
)
from flockmq_agent.sensors.floor.placement import check_polygon
from flockmq_agent.sensors.floor.poses import PoseReader
from flockmq_agent.sensors.floor.repetitions import Repetitions
from flockmq_agent.sensors.floor.scan_faults import ANY_KIND, UNREADABLE, ScanFaults
from flockmq_agent.sensors.floor.sightings import EXAMPLE, kind_of, read_sighting
from flockmq_agent.world.floor.geometry import from_pose, opened
from flockmq_broker.api.runtime import wait_for_event

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from flockmq_agent.contract.payloads.floor import Polygon, Pose
    from flockmq_agent.core.config.tables.floor import FloorConfig

FORGET_S: Final = 3_600.0
"""How long a program that has fallen silent is a problem. After that its observer ends, unless `[floor]` names it."""
SCAN_BYTES_MAX: Final = 256 * 1024
"""A kilobyte for each of the most objects that an observer follows."""
AGE_SPREAD_MS: Final = 200
"""By how much the ages within one scan may differ: a turn of a slow LiDAR, in which a walker moves 0.3 m."""
FROZEN: Final = "it is repeated with the same timestamp; check the sensor and its driver"
_SCAN_KEYS: Final = frozenset({"objects", "frame", "pose", "covers", "age_ms"})
_ALLOWED_KEYS: Final = (
    _SCAN_KEYS | MEANING_KEYS | {"seq", "sequence", "headerId", "stamp", "time", "ts"}
)
"""Any other key of a scan may be a misspelling."""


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
            if not await wait_for_event(self._arrived, self._patience_s):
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
                yield Observation(
                    arrived_ns, None, floor=FloorScan(is_whole=False, unplaced=(UNREADABLE,))
                )


def read_scan(
    payload: bytes,
    arrived_ns: int,
    config: FloorConfig,
    reject: Callable[[str, str], None],
    poses: PoseReader | None = None,
    repetitions: Repetitions | None = None,
) -> Observation:
    """Return a published scan as an observation; see `scan_of`."""
    return scan_of(_decoded(payload), arrived_ns, config, ScanFaults(reject), poses, repetitions)


def scan_of(
    scan: Mapping[str, Any],
    arrived_ns: int,
    config: FloorConfig,
    faults: ScanFaults,
    poses: PoseReader | None,
    repetitions: Repetitions | None,
) -> Observation:
    """Return a scan as an observation, with every entry that has a usable position.

    The scan is as old as its oldest sighting. `poses` and `repetitions` know the observer's earlier scans.

    Raises:
        PlacementError: It has no list of objects.
        RepeatedScanError: It is the same measurement as the one before.
    """
    entries = scan.get("objects")
    if not isinstance(entries, list):
        raise PlacementError(f"it has no list of objects; send {EXAMPLE}, or [] for an empty view")
    if others := scan.keys() - _ALLOWED_KEYS:
        scan = with_documented_keys(scan, sorted(others), config.frame)
    if unknown := sorted(scan.keys() - _ALLOWED_KEYS):
        valid_keys = ", ".join(sorted(_SCAN_KEYS))
        faults.end_coverage(f"it has the unknown key {unknown[0]!r:.40}; use {valid_keys}", "scan")
    age_ms = faults.optional(read_age_ms, scan) or 0.0
    try:
        frame = read_frame(scan, "scan") or config.frame
    except PlacementError as error:
        faults.end_coverage(error, "scan")
        for entry in entries:
            faults.unplace(kind_of(entry))
        return Observation(arrived_ns, None, floor=faults.added_to(FloorScan()))
    of_scan = [key for key in ambiguous_in(scan, frame, age_ms) if key not in unknown]
    pose, no_pose = None, ""
    if scan.get("pose") is not None:
        poses, pose_frame = (
            poses or PoseReader(config.extent_m),
            config.frame if frame == OWN_FRAME else frame,
        )
        try:
            pose = _pose(scan["pose"], poses, pose_frame, arrived_ns, age_ms)
            if isinstance(scan["pose"], dict):
                of_scan += ambiguous_in_pose(scan["pose"], pose_frame, age_ms + AGE_SPREAD_MS)
        except PlacementError as error:
            faults.end_coverage(no_pose := str(error), "scan")
    read, age_ms = _sightings(entries, frame, pose, no_pose, age_ms, faults)
    sightings = [sighting for _, sighting in read]
    places = [(sighting.kind, sighting.x_m, sighting.y_m) for sighting in sightings]
    if repetitions and repetitions.is_repeated(
        (len(entries), places), read_timestamp(scan), arrived_ns
    ):
        raise RepeatedScanError
    if repetitions:
        of_scan += repetitions.ambiguous(places, ambiguous_timestamps(scan), arrived_ns)
    ambiguous = [AmbiguousKey(key, tuple(each.kind for each in sightings)) for key in of_scan]
    for entry, sighting in read:
        keys = ambiguous_in_sighting(entry, sighting, age_ms)
        ambiguous += (AmbiguousKey(key, (sighting.kind,)) for key in keys)
    covers = faults.optional(_covers, scan.get("covers"), frame, pose, config.extent_m)
    floor = faults.added_to(
        FloorScan(frame=frame, pose=pose, covers=covers, ambiguous=tuple(ambiguous))
    )
    # A scan of which nothing is left does not show that the observer's obstacles have gone.
    in_sight = tuple(sightings) if sightings or floor.is_whole else None
    return Observation(arrived_ns - int(age_ms * 1e6), None, in_sight, floor=floor)


def _decoded(payload: bytes) -> dict[str, Any]:
    if len(payload) > SCAN_BYTES_MAX:
        raise PlacementError(f"it has {len(payload)} bytes; send at most {SCAN_BYTES_MAX}")
    try:
        # Python's own parser reads NaN, which Python programs write, so that the message can name the entry.
        scan = json.loads(payload)
    except (ValueError, RecursionError) as error:
        raise PlacementError(f"it is not JSON ({error}); send {EXAMPLE}") from None
    return scan if isinstance(scan, dict) else {"objects": scan}


def _sightings(
    entries: list[Any],
    frame: str,
    pose: Pose | None,
    no_pose: str,
    age_ms: float,
    faults: ScanFaults,
) -> tuple[list[tuple[Any, Sighting]], float]:
    """Return each usable entry with its sighting, and their age. `no_pose` says why the scan's pose is refused."""
    if len(entries) > TRACKS_MAX:
        faults.unplace(ANY_KIND, f"the scan has {len(entries)} objects; send at most {TRACKS_MAX}")
    sightings, ages_ms = [], []
    for entry in entries[:TRACKS_MAX]:
        try:
            sighting = read_sighting(entry, frame, pose, faults)
        except PlacementError as error:
            faults.unplace(kind_of(entry), error)
            continue
        if no_pose and sighting.frame == OWN_FRAME:
            faults.unplace(sighting.kind, no_pose)
        else:
            sightings.append((entry, sighting))
            ages_ms.append(max(faults.optional(read_age_ms, entry, SIGHTING_AGE_KEYS) or 0, age_ms))
    limit_ms = min(ages_ms, default=age_ms) + AGE_SPREAD_MS
    if max(ages_ms, default=age_ms) > limit_ms:
        faults.end_coverage(
            f"the sightings of one scan differ in age_ms by over {AGE_SPREAD_MS}; list only what this scan has detected"
        )
    return sightings, max((age for age in ages_ms if age <= limit_ms), default=age_ms)


def _pose(value: object, poses: PoseReader, frame: str, at_ns: int, age_ms: float) -> Pose:
    if isinstance(value, list) and len(value) == 3:
        value = dict(zip(("x_m", "y_m", "heading_rad"), value, strict=True))
    if not isinstance(value, dict):
        raise PlacementError(
            f"the pose is {value!r:.40}; give [x, y, heading] in metres and radians"
        )
    pose, meaning = poses.read(value, frame, at_ns)
    if meaning.age_ms > age_ms + AGE_SPREAD_MS:
        raise PlacementError(
            f"the pose has age_ms {meaning.age_ms:g}, but the scan has {age_ms:g}; give the pose during the scan"
        )
    return pose


def _covers(value: Any, frame: str, pose: Pose | None, extent_m: float) -> Polygon | None:
    if value is None:
        return None
    try:
        points = opened(tuple((float(x), float(y)) for x, y in value))
    except (TypeError, ValueError, OverflowError):
        raise PlacementError(
            "`covers` is not a list of points; give [[x, y], ...] in metres"
        ) from None
    check_polygon("covers", points, extent_m)
    if frame != OWN_FRAME:
        return points
    if pose is None:
        raise PlacementError(f'`covers` in the frame "{OWN_FRAME}" needs the pose in the same scan')
    return tuple(from_pose(pose, *point) for point in points)
