"""Chooses between the two places of an ambiguous detection, by what is already known. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq.features.floor_tracker.own_track import BIAS_M
from flockmq.features.tracking.kalman import mahalanobis
from flockmq_agent.core.interfaces.sensor import FloorPlace

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from flockmq.features.floor_tracker.gating import Expected
    from flockmq_agent.core.interfaces.sensor import FloorDetection

SUPPORT_GATE: Final = 6.0
"""The squared Mahalanobis distance within which an object supports a place, as it does 95 % of its own detections."""


def resolved(
    detections: Sequence[FloorDetection], objects: Collection[Expected]
) -> list[FloorDetection]:
    """Return the detections, each at that of its places where more observers follow an object.

    So somebody who walks behind a shelf stays on their course. The other place stays in the cautious view, until
    two observers agree on the first.
    """
    chosen = list(detections)
    for index, detection in enumerate(detections):
        if (other := detection.other) is not None:
            first = FloorPlace(detection.x_m, detection.y_m, detection.covariance)
            alike = [expected for expected in objects if expected.kind == detection.kind]
            if _support(other, alike) > _support(first, alike):
                chosen[index] = detection._replace(
                    x_m=other.x_m, y_m=other.y_m, covariance=other.covariance, other=first
                )
                first = other
            if _support(first, [expected for expected in alike if len(expected.in_sight_of) >= 2]):
                chosen[index] = chosen[index]._replace(other=None)
    return chosen


def _support(place: FloorPlace, objects: Sequence[Expected]) -> float:
    """Return the likelihood of a place under the object that fits it best, times that object's observers."""
    (x, y, (xx, xy, yy)), best = place, 0.0
    for expected in objects:
        (a, b, c), spread = expected.estimate.covariance, expected.spread + BIAS_M**2
        a, b, c = xx + a + spread, xy + b, yy + c + spread
        distance = mahalanobis(x - expected.estimate.x, y - expected.estimate.y, (a, b, c))
        if distance < SUPPORT_GATE:
            best = max(
                best,
                len(expected.observed_tracks) * math.exp(-distance / 2) / math.sqrt(a * c - b * b),
            )
    return best
