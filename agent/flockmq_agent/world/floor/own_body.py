"""`OwnBody`: tells which tracks are this robot itself, so that it is not its own obstacle. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq_agent.world.floor.cautious import detected_ns, detected_place, from_tracks
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import OwnPose, body_id

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.fusion import ObservedTrack


class OwnBody:
    """The body of this device, as `body` in `[floor]` describes it."""

    def __init__(self, device: str, kind: str, radius_m: float) -> None:
        self._id, self._kind, self.radius_m = body_id(device), kind, radius_m

    def depth_m(self, place: Point, own: OwnPose) -> float:
        """Return how far a point lies inside the robot's circular footprint; 0 if it is outside."""
        return max(self.radius_m - math.dist(own.pose[:2], place), 0.0)

    def is_seen_in(self, observed: ObservedTrack, own: OwnPose) -> bool:
        """Return whether a track shows this robot itself. A detected person never counts as the robot.

        An observer may assign a wrong id, so the position decides: a detection must be within the robot's radius, or
        within twice that radius if it has the robot's id.
        """
        track = observed.track
        if observed.sensor == POSE_REPORT:
            return track.object == self._id
        if track.kind != self._kind or track.kind == "person":
            return False
        limit_m = self.radius_m * (2 if track.object == self._id else 1)
        return math.dist(own.at(detected_ns(observed))[:2], detected_place(track)) < limit_m

    def others(self, objects: Iterable[CautiousObject], own: OwnPose) -> Iterator[CautiousObject]:
        """Yield the given objects, leaving out the tracks that show this robot itself."""
        for cautious in objects:
            if cautious.object.kind != self._kind or cautious.is_lost:
                yield cautious
                continue
            rest = [
                observed
                for observed in cautious.observed_tracks
                if not self.is_seen_in(observed, own)
            ]
            if len(rest) == len(cautious.observed_tracks):
                yield cautious
            else:
                yield from from_tracks(cautious.object.frame, rest, is_id_taken=True)
