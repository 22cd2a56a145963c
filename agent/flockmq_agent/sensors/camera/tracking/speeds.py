"""Estimates how fast tracked objects move.

Direction and distance from the camera give a position in metres (`lens.py`). Speed is measured against the position of
half a second to a second earlier, since the boxes of standing objects jitter. This module does no I/O.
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
"""The free-flow speed, reported for an approach without vehicles: 50 km/h, as in the shipped forecaster's training
data."""
STANDING_MPS: Final = 1.0
"""Speed below which a vehicle counts as standing, given a camera's accuracy. An estimate."""
GAP_NS: Final = 500_000_000


class _Position(NamedTuple):
    """An object's position at one time."""

    at_ns: int
    right_m: float
    ahead_m: float


class SpeedMeter:
    """Measures the mean speed on each approach."""

    def __init__(self) -> None:
        self._positions: dict[str, tuple[_Position, _Position]] = {}
        """By track id: two earlier positions, at least GAP_NS apart."""
        self.moving: set[str] = set()
        """The ids of the tracks that were moving in the last frame."""

    def see(self, tracks: Iterable[Track], lens: Lens, aspect: float) -> tuple[float, ...]:
        """Process the objects of a frame, and return the mean speed on each approach.

        Args:
            tracks: All tracked objects.
            lens: The camera's geometry.
            aspect: Aspect ratio (width / height) of the camera's frames.
        """
        positions: dict[str, tuple[_Position, _Position]] = {}
        speeds: dict[int, list[float]] = {}
        self.moving.clear()
        for track in tracks:
            now = _Position(track.seen_ns, *lens.place_m(track.kind, track.box, aspect))
            before, later = self._positions.get(track.id, (now, now))
            if now.at_ns - later.at_ns >= GAP_NS:
                before, later = later, now
            positions[track.id] = before, later
            if now.at_ns - before.at_ns >= GAP_NS:
                distance_m = math.hypot(now.right_m - before.right_m, now.ahead_m - before.ahead_m)
                speed = distance_m * 1e9 / (now.at_ns - before.at_ns)
                speeds.setdefault(lens.strip(track.box), []).append(speed)
                if speed >= STANDING_MPS:
                    self.moving.add(track.id)
        self._positions = positions
        return tuple(
            sum(measured) / len(measured) if (measured := speeds.get(strip)) else FREE_MPS
            for strip in range(lens.strips)
        )
