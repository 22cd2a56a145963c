"""One observer on the floor: places the sightings of each scan, tracks them, and publishes the report.

Positions travel in track reports, which are best-effort and never touch a disk. Each replaces the one before, so a lost
report costs nothing, and silence means that the observer is dead. Appearing, changing zones and leaving also become
acknowledged obstacle events (`sensors/obstacle_events.py`), for which `see` returns the sightings.

A scan of which anything was refused claims no coverage: the observer cannot say that the rest of its view is empty.
"""

from __future__ import annotations

import math
import time
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import TRACKS_MAX, ZONES_MAX, TrackReport
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.interfaces.sensor import FloorScan, Sighting
from flockmq_agent.sensors.floor.landmarks import LANDMARKS_MAX, LandmarkKeeper
from flockmq_agent.sensors.floor.placement import coverage_of, detection_of, mounted
from flockmq_agent.sensors.floor.poses import PlacementError
from flockmq_agent.sensors.floor.tracker import FloorTracker, TrackerSettings
from flockmq_agent.world.floor.geometry import contains, depth_in
from flockmq_agent.world.floor.state import OWN_FRAME, UNNAMED_OBSERVER, kind_name
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Pose, Track
    from flockmq_agent.core.interfaces.sensor import FloorDetection
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.sensors.floor.poses import PoseHistory
    from flockmq_agent.sensors.floor.tracker import OwnTrack
    from flockmq_agent.world.floor.view import Floor

__all__ = ["FloorObserver"]

DETECTOR: Final = (3, 0.3)
"""Scans until a track counts, and seconds until it is hidden, for a camera. Its detector sees things that are not
there, and rarely misses the same object twice."""
PROGRAM: Final = (1, 0.8)
"""The same for other sensors and programs, whose word is taken at once."""
REPORT_S: Final = 0.2
"""A report that would say nothing new is left out, but never for longer than this."""
NEWS_M: Final = 0.05
"""A track is news if it is this far from where its last report predicts it."""
TTL_MS: Final = 2_500
"""The least lifetime of a report. A slow observer's is three of its periods, up to its sensor's `ttl_ms`."""
PERIODS: Final = 8
"""Recent times between reports, of which the longest is the observer's period."""
ZONE_MARGIN_M: Final = 0.2
"""How far an obstacle must be outside a zone to have left it. Somebody on the edge then causes no stream of events."""
STANDING_ACCELERATION_MPS2: Final = 0.2
"""The default for the kinds in `remember`, which move only when they are carried."""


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
        self._here, self._world = context.here, context.world
        self._name, self._ttl_ms, self._poses, self._reject = name, ttl_ms, poses, reject
        self._is_configured = context.config.floor is not None
        self._floor = context.config.floor or FloorConfig()
        self._config = self._floor.observers.get(name or UNNAMED_OBSERVER, ObserverConfig())
        self._frame = self._floor.frame if self._is_configured else ""
        """Without `[floor]`, the first frame that the sensor names."""
        self._tracker: FloorTracker | None = None
        self._landmarks: LandmarkKeeper | None = None
        self._zones: dict[str, tuple[str, ...]] = {}
        """By obstacle id: the floor's zones that it was in at the last scan."""
        self._sent: tuple[TrackReport, int] | None = None
        """The last report, and the time of its scan."""
        self._periods_ms: deque[float] = deque(maxlen=PERIODS)

    def see(
        self, sightings: Sequence[Sighting], scan: FloorScan | None, captured_ns: int
    ) -> list[Sighting]:
        """Track one scan and publish its report. Return the sightings for obstacle events, in floor coordinates."""
        scan = scan or FloorScan()
        self._frame = self._frame or self._first_frame(sightings, scan)
        pose, pose_problem = self._pose(scan, captured_ns)
        detections, placed, is_whole = self._place(sightings, scan, pose, pose_problem)
        if not is_whole and not detections:
            return placed  # the last report expires, and the observer no longer counts as living
        tracker = self._tracker = self._tracker or self._new_tracker(scan)
        self._world.expire_until(time.monotonic_ns())
        floor = self._world.floor(self._frame)
        tracker.see(detections, captured_ns, floor)
        if tracker.skipped:
            self._reject(
                "sighting", f"an observer follows at most {TRACKS_MAX} objects; send fewer"
            )
        if pose is None and self._config.range_m is not None:
            self._reject(
                "pose", pose_problem or "range_m needs the observer's pose; set pose in [floor]"
            )
        covers = coverage_of(self._config, scan, pose) if is_whole and not tracker.skipped else None
        ids = {each.object: self._obstacle_id(each, scan) for each in tracker.tracks.values()}
        tracks = [
            tracker.reported(each, floor, ids[each.object]) for each in tracker.tracks.values()
        ]
        self._publish_report(tuple(tracks), pose, covers, captured_ns)
        self._publish_landmarks(tracks, covers, floor, captured_ns)
        return self._for_events(placed, tracks, pose, floor)

    def _first_frame(self, sightings: Iterable[Sighting], scan: FloorScan) -> str:
        frames = (scan.frame, *(each.frame for each in sightings if each.x_m is not None))
        named = (each for each in frames if isinstance(each, str) and each not in {"", OWN_FRAME})  # type: ignore[redundant-expr]  # a user's value
        return next(named, self._floor.frame)[:32]

    def _new_tracker(self, scan: FloorScan) -> FloorTracker:
        is_camera, floor = scan.detections is not None, self._floor
        standing = {kind_name(each) for each in floor.remember}
        if standing:
            self._landmarks = LandmarkKeeper(self._frame, standing)
        accelerations = dict.fromkeys(standing, STANDING_ACCELERATION_MPS2)
        accelerations |= {kind_name(kind): each for kind, each in floor.accelerations_mps2.items()}
        witness = is_camera if self._config.needs_witness is None else self._config.needs_witness
        settings = TrackerSettings(*(DETECTOR if is_camera else PROGRAM), witness, accelerations)
        return FloorTracker(self._here.device, self._name, settings, self._here.node.incarnation)

    def _pose(self, scan: FloorScan, captured_ns: int) -> tuple[Pose | None, str]:
        """Return the observer's pose during a scan, or None and the reason why a robot has none."""
        if scan.pose is not None:
            return scan.pose, ""
        try:
            return mounted(self._poses.at(captured_ns), self._config.mount), ""
        except PlacementError as error:
            return None, str(error)

    def _place(
        self, sightings: Sequence[Sighting], scan: FloorScan, pose: Pose | None, pose_problem: str
    ) -> tuple[list[FloorDetection], list[Sighting], bool]:
        """Return a scan's detections, its sightings in floor coordinates, and whether nothing was refused."""
        if scan.detections is not None:  # a camera has placed both itself
            frame = self._frame
            placed = [
                each if each.x_m is None else each._replace(frame=frame, tracked=True)
                for each in sightings
            ]
            return list(scan.detections), placed, True
        detections, placed, is_whole = [], [], scan.is_whole
        for sighting in sightings:
            is_elsewhere = sighting.frame != self._frame and not self._is_strict(scan)
            if is_elsewhere or sighting.x_m is None or sighting.y_m is None:
                placed.append(sighting)
                is_whole = False
                continue
            try:
                self._check_frame(sighting, pose_problem)
                detection = detection_of(
                    sighting,
                    pose,
                    self._config,
                    self._floor.extent_m if self._is_strict(scan) else 1e8,
                )
            except PlacementError as error:
                self._reject("sighting", str(error))
                is_whole = False
                if sighting.id and sighting.frame not in {"", self._frame}:
                    placed.append(sighting)  # it is still an obstacle, in its own frame
                continue
            detections.append(detection)
            if sighting.id:
                x_m, y_m = detection.x_m, detection.y_m
                placed.append(sighting._replace(x_m=x_m, y_m=y_m, frame=self._frame, tracked=True))
        return detections, placed, is_whole

    def _is_strict(self, scan: FloorScan) -> bool:
        """Return whether frame and extent are checked. Without `[floor]`, a sensor may use any of them."""
        return self._is_configured or scan != FloorScan()

    def _check_frame(self, sighting: Sighting, pose_problem: str) -> None:
        if sighting.frame == OWN_FRAME and pose_problem:
            raise PlacementError(pose_problem)
        if sighting.frame not in ("", OWN_FRAME, self._frame):
            raise PlacementError(
                f'its frame {sighting.frame!r:.40} is unknown; use "{self._frame}", or "{OWN_FRAME}" for '
                "coordinates relative to the observer, or set frame in [floor]"
            )

    def _obstacle_id(self, track: OwnTrack, scan: FloorScan) -> str | None:
        """Return the id of a track's obstacle events. A detection without an id gets the track's number."""
        assert self._tracker is not None, "it has the track"
        if track.detection.id or scan.detections is not None:
            return track.detection.id or None
        prefix = f"{self._name}-" if self._name else ""
        return f"{prefix}track-{track.number}" if track.is_confirmed else None

    def _publish_report(
        self,
        tracks: tuple[Track, ...],
        pose: Pose | None,
        covers: Coverage | None,
        captured_ns: int,
    ) -> None:
        if self._sent is not None:
            sent, sent_ns = self._sent
            passed_s = max(captured_ns - sent_ns, 0) / 1e9
            is_same = bool(covers) == bool(sent.covers) and not _is_news(
                sent.tracks, tracks, passed_s
            )
            if passed_s < REPORT_S * 0.9 and is_same:
                return
            self._periods_ms.append(max(passed_s, REPORT_S) * 1_000)
        period_ms = min(round(max(self._periods_ms, default=self._ttl_ms / 3)), self._ttl_ms)
        report = TrackReport(
            frame=self._frame,
            ttl_ms=min(max(TTL_MS, math.ceil(3 * period_ms / 500) * 500), self._ttl_ms),
            period_ms=period_ms,
            tracks=tracks,
            delay_ms=min(round((time.monotonic_ns() - captured_ns) / 1e6, 1), self._ttl_ms),
            pose=pose and (round(pose[0], 2), round(pose[1], 2), round(pose[2], 3)),
            covers=covers,
        )
        here, sensor = self._here, self._name or UNNAMED_OBSERVER
        if here.publish(
            topic_names.tracks_topic(site=here.site, device=here.device, sensor=sensor), report
        ):
            self._sent = report, captured_ns

    def _publish_landmarks(
        self, tracks: list[Track], covers: Coverage | None, floor: Floor, captured_ns: int
    ) -> None:
        if self._landmarks is None:
            return
        for object_id, landmark in self._landmarks.changes(tracks, covers, floor, captured_ns):
            topic = topic_names.landmark_topic(site=self._here.site, object_id=object_id)
            if landmark is None:
                self._here.delete(topic)
            else:
                self._here.publish(topic, landmark)
        if self._landmarks.is_full:
            self._reject("landmark", f"a floor remembers at most {LANDMARKS_MAX} objects")

    def _for_events(
        self, placed: list[Sighting], tracks: list[Track], pose: Pose | None, floor: Floor
    ) -> list[Sighting]:
        """Add the sightings of tracks that have only a number, and give all their velocities and the floor's zones."""
        assert self._tracker is not None, "it has made the tracks"
        by_id = {each.obstacle: each for each in tracks if each.obstacle}
        for own, track in zip(self._tracker.tracks.values(), tracks, strict=True):
            # These stay while they are hidden, so that a missed detection causes no two events.
            if track.obstacle and not own.detection.id:
                x, y = track.position
                distance_m = min(round(math.dist(pose[:2], (x, y)), 2), 10_000.0) if pose else 0.0
                placed.append(
                    Sighting(
                        track.obstacle,
                        track.kind,
                        "",
                        distance_m,
                        x,
                        y,
                        None,
                        self._frame,
                        tracked=True,
                    )
                )
        before, self._zones = self._zones, {}
        for index, sighting in enumerate(placed):
            if not sighting.tracked or sighting.x_m is None or sighting.y_m is None:
                continue
            own_track = by_id.get(sighting.id)
            x, y = own_track.position if own_track else (sighting.x_m, sighting.y_m)
            was_in = before.get(sighting.id, ())
            zones = self._zones[sighting.id] = tuple(
                name
                for name, outline in floor.outlines.items()
                if contains(outline, x, y)
                or (name in was_in and depth_in(outline, x, y) > -ZONE_MARGIN_M)
            )
            if zones:
                zones = tuple(dict.fromkeys((*sighting.zones, *zones)))[:ZONES_MAX]
            velocity = sighting.velocity_mps or (own_track.velocity if own_track else None)
            placed[index] = sighting._replace(zones=zones or sighting.zones, velocity_mps=velocity)
        return placed


def _is_news(sent: Sequence[Track], tracks: Sequence[Track], passed_s: float) -> bool:
    """Return whether tracks differ from what readers predict from the last report."""
    if len(sent) != len(tracks):
        return True
    for old, new in zip(sent, tracks, strict=True):
        (x, y), (vx, vy) = old.position, old.velocity
        if (old.object, old.state) != (new.object, new.state):
            return True
        if math.dist((x + vx * passed_s, y + vy * passed_s), new.position) > NEWS_M:
            return True
    return False
