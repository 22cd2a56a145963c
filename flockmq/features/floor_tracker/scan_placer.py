"""Puts a whole scan on the floor: finds its frame and pose, and sorts out the sightings that have no place there.

All scans pass through this module, whether from a camera, a mapping or a program. It decides which ground they cover,
by the rule in `scan_faults.py`. It does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.floor_tracker.last_view import LastView
from flockmq.features.floor_tracker.unlisted_classes import UnlistedClasses
from flockmq_agent.contract.payloads.floor import KINDS_MAX, OWN_FRAME, Unplaced, kind_name
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.config.tables.floor import FloorConfig, position_problem
from flockmq_agent.core.interfaces.sensor import FloorScan
from flockmq_agent.sensors.floor.ambiguous_keys import remedy_for
from flockmq_agent.sensors.floor.placement import (
    carried,
    coverage_of,
    detection_of,
    mounted,
    pixel_problem,
    with_invertible_error,
    with_pose_error,
)
from flockmq_agent.sensors.floor.poses import PoseReader
from flockmq_agent.sensors.floor.scan_faults import ANY_KIND, UNREADABLE, ScanFaults
from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.hall import NO_HALL
from flockmq_agent.world.floor.visibility import Occluders

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Pose
    from flockmq_agent.core.config.tables.floor import ObserverConfig
    from flockmq_agent.core.interfaces.sensor import FloorDetection, Sighting
    from flockmq_agent.sensors.floor.poses import PoseHistory
    from flockmq_agent.world.floor.hall import Hall

HELD_RELATIVE_MS: Final = 200
"""How long a value may be held and still be placed with the present pose: a robot drives about 0.3 m."""
FRAME_CHARACTERS_MAX: Final = 32
"""The limit of `Frame`."""
EXTENT_M_MAX: Final = 1e8
"""The limit of `Coordinate`."""


class PlacedScan(NamedTuple):
    """A scan in floor coordinates."""

    frame: str
    at_ns: int
    pose: Pose | None
    covers: Coverage | None
    detections: Sequence[FloorDetection]
    """The placed detections, which are the tracker's input."""
    sightings: list[Sighting]
    """The sightings that become obstacle events: the placed ones that have an id, and those that are not on this
    floor."""
    is_camera: bool
    is_partial: bool
    """Whether the scan has a fault, or it is unknown where the observer has looked."""
    kinds: tuple[str, ...] = ()
    """The kinds that the observer detects; empty: all."""
    held_ms: float = 0.0
    """See `FloorScan.held_ms`."""
    unplaced: Unplaced | None = None
    gone: tuple[str, ...] | None = None
    """See `FloorScan.gone`."""

    @property
    def is_blind(self) -> bool:
        """Whether the scan has a fault, and has no placed detection."""
        return self.is_partial and not self.detections


class _Viewpoint(NamedTuple):
    """Where an observer was during a scan."""

    pose: Pose | None
    gap_s: float = 0.0
    """The time between the scan and the nearest pose that the robot has given."""
    problem: str = ""
    """Why a robot has no pose."""
    last_pose: Pose | None = None
    """The last pose of a robot that has none now. Its own detections are placed from there, so that they stop it."""


class ScanPlacer:
    """Places the scans of one observer.

    Args:
        floor: The device's `[floor]`. Without it, the frame is the first that the sensor names.
        config: The observer's settings.
        poses: The device's poses.
        reject: Called with the kind of a value that is refused, and the reason.
        hall_of: Returns the hall that is in force for a frame.
    """

    def __init__(
        self,
        floor: FloorConfig | None,
        config: ObserverConfig,
        poses: PoseHistory,
        reject: Callable[[str, str], None],
        hall_of: Callable[[str], Hall] = lambda _: NO_HALL,
    ) -> None:
        self._config, self._poses, self._reject = config, poses, reject
        self._is_configured = floor is not None
        self._floor = floor or FloorConfig()
        self._frame = floor.frame if floor else ""
        self._scan_poses = PoseReader(self._floor.extent_m)
        self._hall_of, self._occluders = hall_of, Occluders(NO_HALL)
        self._view = LastView(config, poses if self._floor.pose_reading else None)
        self._renames = config.renames
        self.unlisted = UnlistedClasses(config)

    def place(
        self, sightings: Sequence[Sighting], scan: FloorScan | None, at_ns: int
    ) -> PlacedScan:
        """Return a scan on the floor. What cannot be placed is passed to `reject`."""
        # A sensor that knows nothing of floors, on a device without one, may use any frames and any extent.
        is_strict = self._is_configured or scan is not None
        scan = scan or FloorScan()
        if self.unlisted.note(sightings, scan):
            scan = scan._replace(unplaced=(*scan.unplaced, ANY_KIND))
        sightings, scan = self._in_fleet_words(sightings, scan)
        self._frame = self._frame or self._first_frame(sightings, scan)
        if scan.moves_with_device and self._floor.pose_reading:
            sightings, scan, viewpoint = self._from_robot(sightings, scan, at_ns)
        else:
            viewpoint = self._viewpoint(scan, at_ns)
        covers, is_view_known = self._coverage(scan, viewpoint)
        faults, events = ScanFaults(self._reject), []
        self._check_keys(scan, faults)
        if scan.detections is not None:  # a camera has placed both itself
            detections = [
                detection
                for detection in scan.detections
                if self._is_within_extent(detection, faults)
            ]
            placed = [
                sighting if sighting.x_m is None else self._on_floor(sighting)
                for sighting in sightings
            ]
        else:
            detections, placed = self._place_all(
                sightings, viewpoint, covers, faults, is_strict=is_strict
            )
            events = [sighting.kind for sighting in placed if not sighting.tracked]
        if problem := self._frame_problem(scan.frame):
            faults.end_coverage(problem, "scan")
        self._view.note(None if problem else covers, viewpoint.pose)
        scan = faults.added_to(scan)
        own = self._poses.own
        is_whole = scan.is_whole and is_view_known and not (own and own.is_suspect(at_ns))
        return PlacedScan(
            self._frame,
            at_ns,
            viewpoint.pose,
            covers if is_whole else None,
            [with_invertible_error(detection) for detection in detections],
            placed,
            scan.detections is not None,
            not is_whole,
            scan.kinds,
            scan.held_ms,
            self._unplaced(scan.unplaced, events) if scan.unplaced or events else None,
            scan.gone,
        )

    def _check_keys(self, scan: FloorScan, faults: ScanFaults) -> None:
        """Record a fault for each ambiguous key that `[floor]` does not ignore."""
        for key, kinds in dict.fromkeys(scan.ambiguous):
            if not self._floor.ignores(key):
                faults.end_coverage(f"it has the ambiguous key {key}; {remedy_for(key)}", "scan")
                for kind in kinds:
                    faults.unplace(kind)

    def overflowing(self, scan: PlacedScan) -> PlacedScan:
        """Return the last scan as it counts if not all of its detections fit into a report."""
        unplaced = self._unplaced([ANY_KIND])
        return scan._replace(covers=None, is_partial=True, unplaced=unplaced)

    def _unplaced(self, kinds: Sequence[str], events: Sequence[str] = ()) -> Unplaced | None:
        """Return where the last scan's unplaced detections may be; None if nothing puts them on this floor.

        `events` are the kinds of its plain obstacle events, which never claimed a place here. Like an unreadable
        message, they count only if the observer's ground is known.
        """
        ground = self._view.ground()
        kinds = [*kinds, *events] if ground else [kind for kind in kinds if kind != UNREADABLE]
        if not kinds or not self._view.is_on_floor:
            return None
        is_any = ANY_KIND in kinds or UNREADABLE in kinds
        names = () if is_any else {kind_name(self._renamed(str(kind))) for kind in kinds}
        return Unplaced(ground, tuple(sorted(names)))

    def _from_robot(
        self, sightings: Sequence[Sighting], scan: FloorScan, at_ns: int
    ) -> tuple[Sequence[Sighting], FloorScan, _Viewpoint]:
        """Move what a robot's camera has placed onto the floor. If it never had a pose, nothing has a place."""
        mount, moved = self._viewpoint(FloorScan(), at_ns), []
        pose = mount.pose or mount.last_pose
        for sighting in sightings:
            x_m = y_m = None
            if pose and sighting.x_m is not None and sighting.y_m is not None:
                x_m, y_m = from_pose(pose, sighting.x_m, sighting.y_m)
            moved.append(sighting._replace(x_m=x_m, y_m=y_m))
        if mount.pose is None:
            kinds = (detection.kind for detection in scan.detections or () if not detection.is_weak)
            scan = scan._replace(unplaced=(*scan.unplaced, *kinds))
        if pose is None:
            return moved, scan._replace(detections=()), mount
        scan = carried(scan, pose, mount.gap_s)
        return moved, scan, mount._replace(pose=mount.pose and scan.pose)

    def _in_fleet_words(
        self, sightings: Sequence[Sighting], scan: FloorScan
    ) -> tuple[Sequence[Sighting], FloorScan]:
        """Return a scan with the `kinds` of the settings, and with all kinds renamed."""
        kinds, detections = self._config.kinds or scan.kinds, scan.detections
        if self._renames:
            kinds = tuple(map(self._renamed, kinds))
            sightings = [
                sighting._replace(kind=self._renamed(sighting.kind)) for sighting in sightings
            ]
            if detections:
                detections = tuple(
                    detection._replace(kind=self._renamed(detection.kind))
                    for detection in detections
                )
        kinds = tuple(sorted(set(map(kind_name, kinds)))[:KINDS_MAX])
        if scan.small_kinds:
            small = {kind_name(self._renamed(kind)) for kind in scan.small_kinds}
            scan = scan._replace(small_kinds=tuple(sorted(small)[:KINDS_MAX]))
        return sightings, scan._replace(kinds=kinds, detections=detections)

    def _renamed(self, kind: str) -> str:
        # A user's sensor may give the number of a class.
        return self._renames.get(kind_name(str(kind)), kind)

    def _first_frame(self, sightings: Iterable[Sighting], scan: FloorScan) -> str:
        frames: list[object] = [scan.frame]
        frames += [sighting.frame for sighting in sightings if sighting.x_m is not None]
        named = (
            frame for frame in frames if isinstance(frame, str) and frame not in {"", OWN_FRAME}
        )
        return next(named, self._floor.frame)[:FRAME_CHARACTERS_MAX]

    def _viewpoint(self, scan: FloorScan, at_ns: int) -> _Viewpoint:
        if scan.pose is not None and (problem := self._frame_problem(scan.frame)):
            return _Viewpoint(None, problem=problem)
        if scan.pose is None and self._floor.pose_reading and scan.held_ms > HELD_RELATIVE_MS:
            problem = "values kept by `hold` cannot be placed, since the observer moves; send whole scans instead"
            return _Viewpoint(None, problem=problem)
        # A scan's pose comes from the same localisation as the robot's.
        stated = None if self._poses.is_off_map else scan.pose
        try:
            if stated is not None:
                return _Viewpoint(self._scan_poses.checked(stated, at_ns))
            pose, own = mounted(self._poses.at(at_ns), self._config.mount), self._poses.own
        except PlacementError as error:
            last = self._poses.last_known(at_ns) if stated is None else None
            return _Viewpoint(None, 0.0, str(error), last and mounted(last, self._config.mount))
        return _Viewpoint(pose, own.gap_ns(at_ns) / 1e9 if own else 0.0)

    def _coverage(self, scan: FloorScan, viewpoint: _Viewpoint) -> tuple[Coverage | None, bool]:
        """Return a scan's coverage if it has one, and False if that was refused or a needed pose is missing."""
        pose, is_relative = viewpoint.pose, scan.frame == OWN_FRAME
        if pose is None and (
            is_relative or scan.pose is not None or self._config.range_m is not None
        ):
            user = f'the frame "{OWN_FRAME}"' if is_relative else "range_m"
            self._reject(
                "pose",
                viewpoint.problem or f"{user} needs the observer's pose; set pose in [floor]",
            )
            return None, False
        hall, height_m = self._hall_of(self._frame), self._config.height_m or scan.height_m
        if (hall, height_m) != (self._occluders.hall, self._occluders.height_m):
            self._occluders = Occluders(hall, height_m)
        try:
            return coverage_of(
                self._config, scan, pose, self._floor.extent_m, self._occluders
            ), True
        except PlacementError as error:
            self._reject("coverage", str(error))
            return None, False

    def _is_within_extent(self, detection: FloorDetection, faults: ScanFaults) -> bool:
        if problem := position_problem(detection.x_m, detection.y_m, self._floor.extent_m):
            faults.unplace(detection.kind, f"a {detection.kind} {problem}")
        return not problem

    def _place_all(
        self,
        sightings: Iterable[Sighting],
        viewpoint: _Viewpoint,
        covers: Coverage | None,
        faults: ScanFaults,
        *,
        is_strict: bool,
    ) -> tuple[list[FloorDetection], list[Sighting]]:
        """Return the `detections` and `sightings` of a `PlacedScan`."""
        extent_m = self._floor.extent_m if is_strict else EXTENT_M_MAX
        detections, placed = [], []
        for sighting in sightings:
            has_place = sighting.x_m is not None and sighting.y_m is not None
            if not has_place or not (is_strict or sighting.frame == self._frame):
                placed.append(sighting)
                continue
            try:
                detection = self._lenient_detection(sighting, viewpoint, covers, extent_m, faults)
            except PlacementError as error:
                faults.unplace(sighting.kind, error)
                if sighting.id and sighting.frame not in ("", self._frame):
                    placed.append(sighting)  # the sighting is an obstacle in its own frame
                continue
            if sighting.frame == OWN_FRAME and viewpoint.pose is None:
                faults.unplace(sighting.kind, viewpoint.problem)  # its place is only a guess
            detections.append(detection)
            if detection.id:
                x_m, y_m = detection.x_m, detection.y_m
                placed.append(sighting._replace(x_m=x_m, y_m=y_m, frame=self._frame, tracked=True))
        return detections, placed

    def _lenient_detection(
        self,
        sighting: Sighting,
        viewpoint: _Viewpoint,
        covers: Coverage | None,
        extent_m: float,
        faults: ScanFaults,
    ) -> FloorDetection:
        """Return a sighting's detection, if need be from its kind and position alone. Raises PlacementError."""
        try:
            return self._detection(sighting, viewpoint, covers, extent_m)
        except PlacementError as error:
            bare = sighting._replace(id="", error_m=None, other_m=None)
            detection = self._detection(bare, viewpoint, covers, extent_m)
            faults.end_coverage(error)
            return detection

    def _detection(
        self, sighting: Sighting, viewpoint: _Viewpoint, covers: Coverage | None, extent_m: float
    ) -> FloorDetection:
        pose, is_relative = viewpoint.pose or viewpoint.last_pose, sighting.frame == OWN_FRAME
        no_pose = "" if pose else viewpoint.problem
        if problem := no_pose if is_relative else self._frame_problem(sighting.frame):
            raise PlacementError(problem)
        detection = detection_of(sighting, pose, self._config, extent_m)
        if covers and (problem := pixel_problem(detection, covers, self._config.range_m)):
            raise PlacementError(problem)
        if not (is_relative and pose):
            return detection
        return with_pose_error(detection, pose, viewpoint.gap_s)

    def _frame_problem(self, frame: object) -> str:
        if frame in ("", OWN_FRAME, self._frame, f"/{self._frame}"):  # ROS 1 writes the slash
            return ""
        return (
            f'its frame {frame!r:.40} is unknown; use "{self._frame}", or "{OWN_FRAME}" for '
            "coordinates relative to the observer, or set frame in [floor]"
        )

    def _on_floor(self, sighting: Sighting) -> Sighting:
        return sighting._replace(frame=self._frame, tracked=True)
