"""Finds the detections that simply continue a track, and so need no global assignment. This module does no I/O."""

from __future__ import annotations

import math
from bisect import bisect_left
from operator import itemgetter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq_agent.core.interfaces.sensor import FloorDetection

RIVAL_M: Final = 0.8
"""A detection and a track that are nearer than this may belong together, even if another fits better."""
_x: Final = itemgetter(0)


def continued_tracks(
    detections: Sequence[FloorDetection], tracks: Iterable[OwnTrack], seconds: float
) -> dict[int, OwnTrack]:
    """Return, by a detection's index, the established track on whose course it is, if neither of them has a rival.

    Args:
        detections: Those of a scan.
        tracks: The tracks after the scan before.
        seconds: The time between both scans.
    """
    predicted = sorted([(track.place_after(seconds), track) for track in tracks], key=_x)
    xs = [place[0] for place, _ in predicted]
    continued: dict[int, OwnTrack] = {}
    candidate_counts: dict[str, int] = {}
    """By object id: how many detections may belong to its track."""
    for index, detection in enumerate(detections):
        x, place = detection.x_m, (detection.x_m, detection.y_m)
        near = []
        for at, track in predicted[bisect_left(xs, x - RIVAL_M) : bisect_left(xs, x + RIVAL_M)]:
            if (off_m := math.dist(at, place)) < RIVAL_M and _may_belong(detection, track):
                candidate_counts[track.object] = candidate_counts.get(track.object, 0) + 1
                near.append((off_m, track))
        if len(near) == 1 and not (detection.is_weak or detection.other):
            off_m, track = near[0]
            if track.is_established and track.is_on_course(detection, off_m):
                continued[index] = track
    return {
        index: track for index, track in continued.items() if candidate_counts[track.object] == 1
    }


def _may_belong(detection: FloorDetection, track: OwnTrack) -> bool:
    """Return whether the kinds agree, and the ids too if the sensor tracks its objects itself."""
    return detection.kind == track.kind and (
        not detection.is_tracked or detection.id == track.detection.id
    )
