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
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.fusion import ObservedTrack
    from flockmq_agent.world.floor.index import Patch, Trail
    from flockmq_agent.world.floor.view import Floor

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


class Robots:
    """The robots with a body on one floor."""

    def __init__(self, floor: Floor) -> None:
        self._floor = floor
        self._by_kind: dict[str, list[Robot]] = {}
        for patch in floor.pose_patches:
            for body in patch.observed_tracks.values():
                if body.track.kind != "person":  # a detected person always counts
                    self._by_kind.setdefault(body.track.kind, []).append(Robot(body, patch.trail))

    def seen_in(self, cautious: CautiousObject) -> ObservedTrack | None:
        """Return the body of the robot that an object is, if all its detections agree with robots' poses."""
        if cautious.is_lost or cautious.object.kind not in self._by_kind:
            return None
        bodies = [
            self._detected_by(observed)
            for observed in cautious.observed_tracks
            if observed.sensor != POSE_REPORT
        ]
        return None if None in bodies else cautious.body or next(iter(bodies), None)

    def _detected_by(self, observed: ObservedTrack) -> ObservedTrack | None:
        patch = self._floor.patch_of(observed.device, observed.sensor)
        robots = self._by_kind.get(observed.track.kind)
        if patch is None or not robots or observed.obstacle:  # a report is no detection
            return None
        robot = min(robots, key=lambda robot: robot.distance_m(observed))
        distance_m = robot.distance_m(observed)
        if distance_m > body_radius_m(robot.body.track) + BEYOND_EDGE_M:
            return None
        return None if _has_nearer(patch, observed, robot, distance_m) else robot.body


def _has_nearer(patch: Patch, observed: ObservedTrack, robot: Robot, distance_m: float) -> bool:
    """Return whether the same scan has a detection that fits a robot better, so that this one is of something else."""
    track = observed.track
    return any(
        (other.track.kind, other.track.age_ms) == (track.kind, track.age_ms)
        and robot.distance_m(other) < distance_m
        for other in patch.observed_tracks.values()
    )
