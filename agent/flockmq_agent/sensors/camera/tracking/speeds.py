"""Estimates how fast tracked objects move.

Direction and distance from the camera give a place in metres (`lens.py`). The speed is the way since a place of half a
second to a second before, since the boxes of standing objects tremble. Pure.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.sensors.camera.tracking.lens import Lens
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["FREE_MPS", "SpeedMeter"]

FREE_MPS: Final = 13.9
"""The speed on an approach without vehicles: 50 km/h, as in the traffic that the shipped forecaster learned from."""
STANDING_MPS: Final = 1.0
"""Slower vehicles stand, as far as a camera can tell. Guess."""
GAP_NS: Final = 500_000_000


class _Place(NamedTuple):
    """Where an object was."""

    at_ns: int
    right_m: float
    ahead_m: float


class SpeedMeter:
    """Measures the mean speed on each approach."""

    def __init__(self) -> None:
        self._places: dict[str, tuple[_Place, _Place]] = {}
        """Track to two former places, which are GAP_NS apart."""
        self.moving: set[str] = set()
        """The ids of those tracks in the last frame that do not stand."""

    def see(self, tracks: Iterable[Track], lens: Lens, aspect: float) -> tuple[float, ...]:
        """Take in the objects of a frame, and return the mean speed on each approach.

        Args:
            tracks: All tracked objects.
            lens: The camera's geometry.
            aspect: Width of the camera's picture as a share of its height.
        """
        places: dict[str, tuple[_Place, _Place]] = {}
        speeds: dict[int, list[float]] = {}
        self.moving.clear()
        for track in tracks:
            now = _Place(track.seen_ns, *lens.place_m(track.kind, track.box, aspect))
            before, later = self._places.get(track.id, (now, now))
            if now.at_ns - later.at_ns >= GAP_NS:
                before, later = later, now
            places[track.id] = before, later
            if now.at_ns - before.at_ns >= GAP_NS:
                way_m = math.hypot(now.right_m - before.right_m, now.ahead_m - before.ahead_m)
                speed = way_m * 1e9 / (now.at_ns - before.at_ns)
                speeds.setdefault(lens.strip(track.box), []).append(speed)
                if speed >= STANDING_MPS:
                    self.moving.add(track.id)
        self._places = places
        return tuple(
            sum(found) / len(found) if (found := speeds.get(strip)) else FREE_MPS
            for strip in range(lens.strips)
        )
