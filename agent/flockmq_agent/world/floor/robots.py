"""`Robots`: tells which detections show a robot that reports its own body. This module does no I/O.

Trackers expect objects to move like people. They lose a robot that turns or brakes sharply, and start another track
while the first one drifts on. So ids do not decide here: a detection shows a robot if that robot was there at the time.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.bodies import body_radius_m
from flockmq_agent.world.floor.cautious import detected_ns, detected_place, predicted_place
from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.fusion import ObservedTrack
    from flockmq_agent.world.floor.index import Patch, Trail

BEYOND_EDGE_M: Final = 0.25
"""How far outside a robot's footprint a detection of it may be: twice the combined error of a pose and a sensor."""
TIMING_NS: Final = 150_000_000
"""By how much the times of a scan and a pose may be off, since few programs state their ages (an estimate)."""


class Robot(NamedTuple):
    """A robot's body as it has last reported it, and where it has been."""

    body: ObservedTrack
    trail: Trail

    def distance_m(self, observed: ObservedTrack) -> float:
        """Return how far a track's last detection is from where the robot was at about that time."""
        at_ns, place = detected_ns(observed), detected_place(observed.track)
        places = [then for then_ns, then in self.trail if abs(then_ns - at_ns) <= TIMING_NS]
        if at_ns + TIMING_NS >= self.body.at_ns:
            places += self.body.track.position, predicted_place(self.body, at_ns)
        return min((math.dist(place, then) for then in places), default=math.inf)

    def fits(self, observed: ObservedTrack) -> bool:
        """Return whether a track's last detection may be of this robot."""
        return self.distance_m(observed) <= body_radius_m(self.body.track) + BEYOND_EDGE_M


class Robots:
    """The robots with a body on one floor, given its `pose_patches` and `patch_of`."""

    def __init__(
        self, pose_patches: Iterable[Patch], patch_of: Callable[[str, str], Patch | None]
    ) -> None:
        self._patch_of = patch_of
        self._seen: dict[tuple[str, str, str], ObservedTrack | None] = {}
        """The result of `_detected_by` for each track. A search asks once for each place of an object."""
        self._by_kind: dict[str, list[Robot]] = {}
        for patch in pose_patches:
            for body in patch.observed_tracks.values():
                if body.track.kind != "person":  # a detected person always counts
                    self._by_kind.setdefault(body.track.kind, []).append(Robot(body, patch.trail))

    def seen_in(self, cautious: CautiousObject) -> ObservedTrack | None:
        """Return the body of the robot that an object is, if all its detections agree with robots' poses."""
        if cautious.is_lost or cautious.object.kind not in self._by_kind:
            return None
        bodies = []
        for observed in cautious.observed_tracks:
            if observed.sensor != POSE_REPORT:
                key = observed.device, observed.sensor, observed.track.object
                if key not in self._seen:
                    self._seen[key] = self._detected_by(observed)
                bodies.append(self._seen[key])
        return None if None in bodies else cautious.body or next(iter(bodies), None)

    def may_show(self, device: str, observed: ObservedTrack) -> bool:
        """Return whether a detection of any class fits a device's robot, and is the nearest of its scan to it."""
        own = self._patch_of(device, POSE_REPORT)
        patch = self._patch_of(observed.device, observed.sensor)
        body = next(iter(own.observed_tracks.values()), None) if own else None
        if own is None or body is None or patch is None:
            return False
        robot = Robot(body, own.trail)
        distance_m = robot.distance_m(observed)
        return robot.fits(observed) and not any(
            other.track.age_ms == observed.track.age_ms and robot.distance_m(other) < distance_m
            for other in patch.observed_tracks.values()
        )

    def _detected_by(self, observed: ObservedTrack) -> ObservedTrack | None:
        patch = self._patch_of(observed.device, observed.sensor)
        robots = self._by_kind.get(observed.track.kind)
        if patch is None or not robots or observed.obstacle:  # a report is no detection
            return None
        fitting = [robot for robot in robots if robot.fits(observed)]
        if not fitting:
            return None
        # Each robot explains one detection of a scan. Any further one is of something else.
        track, distance_m = observed.track, _distance_m(fitting, observed)
        nearer = sum(
            (other.track.kind, other.track.age_ms) == (track.kind, track.age_ms)
            and _distance_m(fitting, other) < distance_m
            for other in patch.observed_tracks.values()
        )
        if nearer >= len(fitting):
            return None
        return min(fitting, key=lambda robot: robot.distance_m(observed)).body


def _distance_m(robots: list[Robot], observed: ObservedTrack) -> float:
    return min(robot.distance_m(observed) for robot in robots)
