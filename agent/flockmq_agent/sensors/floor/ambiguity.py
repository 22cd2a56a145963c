"""Chooses between the two places of an ambiguous detection, by what is already known. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.sensor import FloorPlace
from flockmq_agent.sensors.floor.own_track import BIAS_M
from flockmq_agent.sensors.tracking.kalman import mahalanobis

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from flockmq_agent.core.interfaces.sensor import FloorDetection
    from flockmq_agent.sensors.floor.gating import Expected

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
    for index, each in enumerate(detections):
        if (other := each.other) is not None:
            first = FloorPlace(each.x_m, each.y_m, each.covariance)
            alike = [known for known in objects if known.kind == each.kind]
            if _support(other, alike) > _support(first, alike):
                chosen[index] = each._replace(
                    x_m=other.x_m, y_m=other.y_m, covariance=other.covariance, other=first
                )
                first = other
            if _support(first, [known for known in alike if len(known.in_sight_of) >= 2]):
                chosen[index] = chosen[index]._replace(other=None)
    return chosen


def _support(place: FloorPlace, objects: Sequence[Expected]) -> float:
    """Return the likelihood of a place under the object that fits it best, times that object's observers."""
    (x, y, (xx, xy, yy)), best = place, 0.0
    for each in objects:
        (a, b, c), spread = each.estimate.covariance, each.spread + BIAS_M**2
        a, b, c = xx + a + spread, xy + b, yy + c + spread
        distance = mahalanobis(x - each.estimate.x, y - each.estimate.y, (a, b, c))
        if distance < SUPPORT_GATE:
            best = max(best, len(each.members) * math.exp(-distance / 2) / math.sqrt(a * c - b * b))
    return best
