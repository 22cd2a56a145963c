"""The sizes of robots' bodies, so that decisions measure distances to their edges. This module does no I/O.

A pose report states its body's radius through the variance of its track.
"""

from __future__ import annotations

import math
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import TRACK_REPORTS_MAX

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq_agent.contract.payloads.floor import Track
    from flockmq_agent.world.floor.cautious import CautiousObject

POSE_VARIANCE: Final = 0.01
"""The error of a robot's localisation, 0.1 m, squared (an estimate)."""
RADIUS_M_MAX: Final = 10.0
"""The limit of `radius_m` in `body`."""


def body_variance(radius_m: float) -> float:
    """Return a robot's position variance, widened by its radius so that detections of its near side still match."""
    return round(POSE_VARIANCE + (radius_m / 2) ** 2, 4)


def body_radius_m(track: Track) -> float:
    """Return a robot's radius, which its pose report encodes in the variance of its track."""
    return min(round(2 * math.sqrt(max(track.variance[0] - POSE_VARIANCE, 0)), 2), RADIUS_M_MAX)


class Bodies:
    """The kind and radius of each robot that a device has heard of, by object id. An instance is immutable.

    A size is kept after the robot's reports have expired, since a robot that has failed is still in the way.
    """

    def __init__(self, by_id: Mapping[str, tuple[str, float]] = MappingProxyType({})) -> None:
        self._by_id, self._largest_m = by_id, dict(sorted(by_id.values()))

    def with_body(self, object_id: str, kind: str, radius_m: float) -> Bodies:
        """Return a copy with a robot's size added; a full table evicts its oldest. People get no size."""
        if kind == "person" or self._by_id.get(object_id) == (kind, radius_m):
            return self
        by_id = {**self._by_id, object_id: (kind, radius_m)}
        return Bodies(dict(list(by_id.items())[-TRACK_REPORTS_MAX:]))

    def widest_m(self, kinds: Collection[str]) -> float:
        """Return the radius of the largest body of these kinds, or of all; 0 if there is none."""
        return max(
            (self._largest_m.get(kind, 0.0) for kind in kinds or self._largest_m), default=0.0
        )

    def radius_m(self, cautious: CautiousObject) -> float:
        """Return an object's radius. An unidentified object gets the largest radius that is known for its kind."""
        body = (
            self._by_id.get(cautious.observed_tracks[0].track.object)
            if cautious.observed_tracks
            else None
        )
        return body[1] if body else self._largest_m.get(cautious.object.kind, 0.0)


NO_BODIES: Final = Bodies()
