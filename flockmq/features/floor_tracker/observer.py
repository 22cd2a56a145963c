"""One observer on the floor: places the sightings of each scan, tracks them, and publishes the report.

Positions travel in track reports, which are best-effort and never touch a disk. Each replaces the one before, so a lost
report costs nothing, and silence means that the observer is dead. Appearing, changing zones and leaving also become
acknowledged obstacle events (`sensors/obstacle_events.py`), for which `follow_up` returns the sightings.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq.features.floor_tracker.event_sightings import EventSightings
from flockmq.features.floor_tracker.held_ids import HeldIds
from flockmq.features.floor_tracker.landmarks import LANDMARKS_MAX, LandmarkKeeper
from flockmq.features.floor_tracker.own_track import KEEP_S
from flockmq.features.floor_tracker.report_pacer import ReportPacer
from flockmq.features.floor_tracker.report_size import tracks_that_fit
from flockmq.features.floor_tracker.scan_placer import ScanPlacer
from flockmq.features.floor_tracker.tracker import FloorTracker, TrackerSettings
from flockmq.features.floor_tracker.unproven_classes import UnprovenClasses
from flockmq_agent.contract.payloads.floor import TRACKS_MAX, kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.own_sensors import own_sensors
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.interfaces.commissioning import camera_setting
from flockmq_agent.sensors.floor.part import START_S
from flockmq_agent.sensors.floor.scan_faults import RecentUnplaced
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Landmark, Track, TrackReport, Unplaced
    from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.sensors.floor.poses import PoseHistory
    from flockmq_agent.world.floor.view import Floor

DETECTOR: Final = (3, 0.3)
"""Detections until a track counts, and the least seconds until it is hidden, for a camera. Its detector sees things
that are not there."""
PROGRAM: Final = (1, 0.8)
"""The same for other sensors and programs. Their first sighting is trusted."""
STANDING_ACCELERATION_MPS2: Final = 0.2
"""The default for the kinds in `remember`, while they are carried."""


class TrackedScan(NamedTuple):
    """A scan whose report is published."""

    placed: PlacedScan
    tracks: tuple[Track, ...] = ()
    floor: Floor | None = None
    """The view of the floor that the tracker used for this scan; None if the scan was blind."""


class FloorObserver:
    """The floor's side of one sensor.

    Args:
        context: The device's services.
        name: The sensor's name; empty if it has none.
        ttl_ms: The sensor's `ttl_ms`.
        poses: The device's poses.
        reject: Called with the kind of a value that is refused, and the reason.
    """

    def __init__(
        self,
        context: PartContext,
        name: str,
        ttl_ms: int,
        poses: PoseHistory,
        reject: Callable[[str, str], None],
    ) -> None:
        self._local_device, self._world = context.local_device, context.world
        self._name, self._reject = name, reject
        self._floor_config = context.config.floor or FloorConfig()
        self._config = self._floor_config.observers.get(name or UNNAMED, ObserverConfig())
        self._standing = {kind_name(kind) for kind in self._floor_config.remember}
        self._poses, self._pose_due_s = poses, time.monotonic() + START_S
        self._placer = ScanPlacer(
            context.config.floor,
            self._config,
            poses,
            self._reject_unless_early,
            self._world.floor_state.hall_of,
        )
        self._tracker: FloorTracker | None = None
        """Created at the first scan, which tells whether the sensor is a camera."""
        self._pacer = ReportPacer(ttl_ms)
        self._landmarks = LandmarkKeeper(self._standing, self._world.floor_state.landmarks)
        observers = own_sensors(context.config, age_max_ms=0).observers
        self._unproven = UnprovenClasses(name or UNNAMED, self._standing, observers)
        self._events = EventSightings(name)
        self._unplaced = RecentUnplaced()
        self._held_ids = HeldIds()

    def see(
        self, sightings: Sequence[Sighting], scan: FloorScan | None, captured_ns: int
    ) -> TrackedScan:
        """Track one scan and publish its report. Pass the result to `follow_up` before the next scan."""
        if scan is not None and camera_setting(self._name) in self._world.unconfirmed:
            scan = scan._replace(is_whole=False)
        placed = self._unproven.applied_to(self._placer.place(sightings, scan, captured_ns))
        self._held_ids.note(placed, self._tracker.tracks.values() if self._tracker else ())
        unplaced = self._unplaced.update(placed.unplaced, time.monotonic_ns())
        if placed.is_blind:  # the last objects expire, but the coverage ends at once
            self._publish_report(
                self._pacer.blind_report(placed.frame, time.monotonic_ns()), unplaced
            )
            return TrackedScan(placed)
        tracker = self._tracker = self._tracker or self._new_tracker(is_camera=placed.is_camera)
        self._world.expire_until(time.monotonic_ns())
        floor = self._world.floor(placed.frame)
        tracker.see(placed.detections, captured_ns, floor, placed.covers)
        if tracker.jumped:
            self._reject(
                "id",
                f"an id jumped further than a {tracker.jumped[0].kind} can move, so its position was used instead; "
                "send ids that stay with their objects, or none",
            )
        tracks = tuple(
            [
                self._held_ids.marked(
                    tracker.reported(track, floor, self._events.obstacle_id(track, placed)), track
                )
                for track in tracker.tracks.values()
            ]
        )
        sent = tracks_that_fit(tracks, placed, unplaced)
        if tracker.skipped or len(sent) < len(tracks):
            self._reject(
                "sighting",
                f"an observer can track at most {TRACKS_MAX} objects; send fewer"
                if tracker.skipped
                else f"only {len(sent)} objects fit into a report; send fewer, or shorter ids and class names",
            )
            placed = self._placer.overflowing(placed)
            unplaced = self._unplaced.update(placed.unplaced, time.monotonic_ns())
            sent = tracks_that_fit(tracks, placed, unplaced)
        self._publish_report(self._pacer.report(placed, sent, time.monotonic_ns()), unplaced)
        return TrackedScan(placed, tracks, floor)

    @property
    def has_unplaced(self) -> bool:
        """Whether the sensor has just detected something that has no usable position."""
        is_recent = self._unplaced.update(None, time.monotonic_ns()) is not None
        return is_recent and not self._placer.unlisted.is_in_last_scan

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield that the sensor reports classes that it does not list."""
        return self._placer.unlisted.problems(self._name or UNNAMED)

    def follow_up(self, scan: TrackedScan) -> list[Sighting]:
        """Publish a scan's landmarks, and return its sightings for obstacle events, in floor coordinates."""
        placed, tracks, floor = scan
        if floor is None or self._tracker is None:
            return placed.sightings
        own = self._tracker.tracks
        if self._standing:
            scan_ms = (
                self._local_device.now_ms() - (time.monotonic_ns() - placed.at_ns) // 1_000_000
            )
            self._publish_landmarks(self._landmarks.changes(placed, scan_ms, tracks, own, floor))
        numbered = (
            track
            for track in tracks
            if not own[track.object].detection.id and track.age_ms <= KEEP_S * 1e3
        )
        return self._events.of(placed, tracks, numbered, floor)

    def _reject_unless_early(self, what: str, reason: str) -> None:
        """Report a refused value, unless its scan has merely overtaken the robot's first pose."""
        is_early = self._poses.own is None and time.monotonic() < self._pose_due_s
        if not (is_early and reason == self._poses.why_unknown()):
            self._reject(what, reason)

    def _new_tracker(self, *, is_camera: bool) -> FloorTracker:
        accelerations = dict.fromkeys(self._standing, STANDING_ACCELERATION_MPS2)
        for kind, acceleration in self._floor_config.accelerations_mps2.items():
            accelerations[kind_name(kind)] = acceleration
        witness = is_camera if self._config.needs_witness is None else self._config.needs_witness
        settings = TrackerSettings(
            *(DETECTOR if is_camera else PROGRAM), witness, accelerations, self._standing
        )
        return FloorTracker(
            self._local_device.device, self._name, settings, self._local_device.node.incarnation
        )

    def _publish_report(self, report: TrackReport | None, unplaced: Unplaced | None) -> None:
        if report is not None:
            if unplaced is not None:
                report = replace(report, unplaced=unplaced)
            local_device, sensor = self._local_device, self._name or UNNAMED
            local_device.publish(
                topic_names.tracks_topic(
                    site=local_device.site, device=local_device.device, sensor=sensor
                ),
                report,
            )

    def _publish_landmarks(self, changes: Sequence[tuple[str, Landmark | None]]) -> None:
        for object_id, landmark in changes:
            topic = topic_names.landmark_topic(site=self._local_device.site, object_id=object_id)
            if landmark is None:
                self._local_device.delete(topic)
            else:
                self._local_device.publish(topic, landmark)
        if self._landmarks.is_full:
            self._reject("landmark", f"the map can remember at most {LANDMARKS_MAX} objects")
