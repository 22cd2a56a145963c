"""Corrects the ids of standing objects that the error of a pose has shifted by one. This module does no I/O.

Two cans lie 0.4 m apart, and a robot's pose is off by nearly as much. Its first detection of the left can then takes
the id of the right one. The right can gets a new id, and the left id is spare: three objects in place of two. No single
scan's assignment undoes that, since each detection fits its track. So the tracks are also matched to the landmarks, by
the augmenting paths of bipartite matching.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq.features.floor_tracker.own_track import MISSES_MAX, VELOCITY_HITS
from flockmq.features.floor_tracker.rest import STANDING_MPS
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.objects import seniority
from flockmq_agent.world.floor.twins import TWIN_M

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq_agent.contract.payloads.floor import Coverage
    from flockmq_agent.world.floor.view import Floor

STILL_M: Final = 0.4
"""How far noise may put a first detection from a standing object."""
PATH_MAX: Final = 3
"""Maximum tracks that are shifted together. A longer row is as likely to have one more object."""


def shifted_ids(
    own: Mapping[str, OwnTrack], kinds: Collection[str], floor: Floor
) -> dict[str, str]:
    """Return new ids by old ones, with which an observer's tracks of these kinds use up a spare landmark."""
    tracks = [track for track in own.values() if track.kind in kinds and _is_steady(track)]
    ground = Circle.around([track.place_after(0) for track in tracks], TWIN_M)
    spare = floor.landmark_index.touching(ground, kinds).difference(own) if tracks else ()
    for landmark_id in sorted(spare, key=seniority):
        if path := _path_from(landmark_id, tracks, floor):
            return dict(zip(path[1:], path, strict=False))
    return {}


def is_elsewhere(track: OwnTrack, landmark_id: str, floor: Floor) -> bool:
    """Return whether a track has always stood too far from a landmark to be its object."""
    stored = floor.landmarks.get(landmark_id)
    if (
        stored is None
        or track.rest is None
        or math.dist(track.rest.began_at, track.place_after(0)) > STILL_M
    ):
        return False
    error_m = math.sqrt(max(track.filter.covariance) + stored[0].error_m ** 2)
    return math.hypot(track.filter.vx, track.filter.vy) < STANDING_MPS and math.dist(
        track.place_after(0), stored[0].position
    ) > max(TWIN_M, 3 * error_m)


def mistaken_ids(own: Mapping[str, OwnTrack], covers: Coverage | None, floor: Floor) -> list[str]:
    """Return the ids of landmarks that their tracks must give up, so that a better track can take them.

    Such a track stands elsewhere, or keeps being missed in full view while another, without a landmark, is near.
    """
    unnamed = [
        track
        for track in own.values()
        if track.rest and track.object not in floor.landmarks and _is_steady(track)
    ]
    mistaken = []
    for object_id in own.keys() & floor.landmarks.keys():
        track, place = own[object_id], floor.landmarks[object_id][0].position
        if track.misses <= MISSES_MAX:
            is_mistaken = _is_steady(track) and is_elsewhere(track, object_id, floor)
        else:
            is_mistaken = any(
                other.kind == track.kind and math.dist(other.place_after(0), place) <= TWIN_M
                for other in unnamed
            ) and (
                track.hits < VELOCITY_HITS
                or bool(covers and covers_point(covers, *track.place_after(0)))
            )
        if is_mistaken:
            mistaken.append(object_id)
    return sorted(mistaken)


def _is_steady(track: OwnTrack) -> bool:
    return track.hits >= VELOCITY_HITS and track.misses <= MISSES_MAX


def _path_from(spare: str, tracks: Sequence[OwnTrack], floor: Floor) -> list[str]:
    """Return the shortest chain from a spare landmark to a needless id. Each id's track is near the one before."""
    paths, reached = [[spare]], set[str]()
    for path in paths:
        landmark = floor.landmarks[path[-1]][0]
        for track in tracks:
            is_near = math.dist(track.place_after(0), landmark.position) <= TWIN_M
            if is_near and track.kind == landmark.kind and track.object not in reached:
                if _is_needless(track.object, spare, floor):
                    return [*path, track.object]
                reached.add(track.object)
                if len(path) < PATH_MAX and track.object in floor.landmarks:
                    paths.append([*path, track.object])
    return []


def _is_needless(object_id: str, spare: str, floor: Floor) -> bool:
    """Return whether an id is not remembered, or duplicates the spare one, which another observer tracks."""
    if object_id not in floor.landmarks:
        return not object_id.startswith("0-")  # an agent has reported that one
    observers = {observed.observer for observed in floor.track_index.observed_tracks(object_id)}
    of_spare = {observed.observer for observed in floor.track_index.observed_tracks(spare)}
    return (
        bool(of_spare)
        and observers.isdisjoint(of_spare)
        and seniority(spare) < seniority(object_id)
        and spare not in (floor.landmarks[object_id][0].beside or ())
        and object_id not in (floor.landmarks[spare][0].beside or ())
    )
