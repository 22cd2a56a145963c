"""Decides when an observer writes or deletes a landmark: the retained record of an object that stands still.

A landmark is written when its object stands at a new place. It is deleted when the object is carried off, or an
observer of its kind has looked at its place for `ABSENT_S` and nobody has seen it. Landmarks belong to no device, so
they outlast the observer that wrote them, and any observer can correct them. This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_agent.world.floor.geometry import covers_point, depth_in
from flockmq_agent.world.floor.index import Circle

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Coverage, Track
    from flockmq_agent.world.floor.view import Floor

LANDMARKS_MAX: Final = 12_000
"""Maximum landmarks in a frame. They take 12,000 of the 20,000 retained topics that a fleet's programs share."""
MOVED_M: Final = 0.5
"""How far an object must be from its landmark for a new write. Observers disagree by less than that."""
STANDING_MPS: Final = 0.2
"""The speed below which an object stands."""
ABSENT_S: Final = 2.0
"""How long a landmark's place must look empty. Somebody who walks by hides it for less."""
EDGE_M: Final = 0.3
"""How far inside the view a landmark's place must be: detectors miss what the edge cuts off."""
REWRITE_S: Final = 5.0
"""Minimum time between two writes of one observer to one landmark, which bounds the writes to disk."""


class LandmarkKeeper:
    """The landmarks as one observer maintains them.

    Args:
        kinds: The kinds that stand still. The observer leaves landmarks of other kinds alone.
    """

    def __init__(self, kinds: Collection[str]) -> None:
        self._kinds = kinds
        self._absent_since: dict[str, int] = {}
        self._written_ns: dict[str, int] = {}
        self.is_full = False
        """Whether the last scan had an object that could not be remembered."""

    def changes(
        self, tracks: Collection[Track], covers: Coverage | None, floor: Floor, at_ns: int
    ) -> list[tuple[str, Landmark | None]]:
        """Return the landmarks to write after a scan, by object id; None deletes one."""
        self._written_ns = {
            object_id: written_ns
            for object_id, written_ns in self._written_ns.items()
            if at_ns - written_ns < REWRITE_S * 1e9
        }
        changes = [*self._writes(tracks, floor), *self._deletions(tracks, covers, floor, at_ns)]
        self._written_ns.update((object_id, at_ns) for object_id, _ in changes)
        return changes

    def _may_change(self, object_id: str, kind: str) -> bool:
        return kind in self._kinds and object_id not in self._written_ns

    def _writes(self, tracks: Iterable[Track], floor: Floor) -> Iterator[tuple[str, Landmark]]:
        room = LANDMARKS_MAX - len(floor.landmarks)
        self.is_full = False
        for track in tracks:
            if not self._may_change(track.object, track.kind) or not _stands(track, floor):
                continue
            stored = floor.landmarks.get(track.object)
            if stored and math.dist(stored[0].position, track.position) < MOVED_M:
                continue
            room -= stored is None
            if stored is None and room < 0:
                self.is_full = True
                continue
            error_m = min(round(math.sqrt(max(track.variance[0], track.variance[2])), 2), 100.0)
            yield track.object, Landmark(floor.frame, track.kind, track.position, error_m)

    def _deletions(
        self, tracks: Iterable[Track], covers: Coverage | None, floor: Floor, at_ns: int
    ) -> Iterator[tuple[str, None]]:
        """Yield the landmarks whose places look empty, and those whose objects are seen on their way elsewhere."""
        own = {track.object: track for track in tracks if track.state != "hidden"}
        absent: dict[str, int] = {}
        near = floor.landmark_index.touching(Circle.around(covers.outline if covers else ()))
        for object_id in sorted(near.union(own_id for own_id in own if own_id in floor.landmarks)):
            landmark = floor.landmarks[object_id][0]
            if not self._may_change(object_id, landmark.kind):
                continue
            if object_id in own:
                track = own[object_id]
                has_left = math.dist(landmark.position, track.position) > MOVED_M
                if has_left and math.hypot(*track.velocity) >= STANDING_MPS:
                    yield object_id, None
            elif _is_in_view(landmark, covers) and not _is_seen(object_id, floor):
                absent[object_id] = self._absent_since.get(object_id, at_ns)
                if at_ns - absent[object_id] >= ABSENT_S * 1e9:
                    yield object_id, None
        self._absent_since = absent


def _stands(track: Track, floor: Floor) -> bool:
    """Return whether a track is that of an object which is in sight and stands still."""
    counts = track.state == "seen" or (
        track.state == "doubted" and bool(floor.mapped(track.object))
    )
    return counts and math.hypot(*track.velocity) < STANDING_MPS


def _is_in_view(landmark: Landmark, covers: Coverage | None) -> bool:
    x, y = landmark.position
    if covers is None or not covers_point(covers, x, y, landmark.kind):
        return False
    return depth_in(covers.outline, x, y) > EDGE_M


def _is_seen(object_id: str, floor: Floor) -> bool:
    return any(
        observed.track.state != "hidden"
        for observed in floor.track_index.observed_tracks(object_id)
    )
