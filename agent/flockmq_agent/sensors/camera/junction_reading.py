"""Compatibility: a camera's second reading, which counts per approach in the format of a road junction.

Cameras of releases up to 0.4.0 publish this reading, and the shipped forecaster (`apps/traffic`) takes it as input. A
camera publishes it if it has no name, or if it has exactly the four approaches of a junction.

Direction and distance from the camera give a position in metres (`tracking/lens.py`). Speed is measured against the
position of half a second to a second earlier, since the boxes of standing objects jitter.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.junction import APPROACHES, JunctionReading
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.sensors.camera.detection.detections import Box, Detection
    from flockmq_agent.sensors.camera.tracking.lens import Lens
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["FREE_MPS", "ApproachCounter"]

APPROACHES_NAME: Final = "approaches"
"""The name of the reading, for a named camera."""
FREE_MPS: Final = 13.9
"""The free-flow speed, reported for an approach without vehicles: 50 km/h, as in the shipped forecaster's training
data."""
STANDING_MPS: Final = 1.0
"""Speed below which a vehicle counts as standing, given a camera's accuracy. An estimate."""
GAP_NS: Final = 500_000_000


class ApproachCounter:
    """Counts the objects on each approach of one camera."""

    def __init__(self) -> None:
        self._speeds = _SpeedMeter()
        self._speed_mps: tuple[float, ...] = ()
        self._began_ns = time.monotonic_ns()

    def track(self, tracks: Iterable[Track], lens: Lens, aspect: float) -> None:
        """Measure the speeds of all tracked objects. Called for every frame."""
        is_junction = lens.strips == APPROACHES
        self._speed_mps = self._speeds.see(tracks, lens, aspect) if is_junction else ()

    def readings(
        self,
        camera: str,
        detections: Iterable[Detection],
        confirmed: Iterable[Track],
        lens: Lens,
        captured_ns: int,
    ) -> dict[str, JunctionReading]:
        """Return the frame's reading by its name, or nothing if this camera does not publish one.

        Args:
            camera: The name of the sensor in device.toml; empty if it has none.
            detections: The model's detections, which all count as vehicles in view.
            confirmed: The confirmed objects, which count as standing unless they move.
            lens: The camera's geometry.
            captured_ns: When the frame was captured.
        """
        if camera and lens.strips != APPROACHES:
            return {}
        standing = (track.box for track in confirmed if track.id not in self._speeds.moving)
        reading = JunctionReading(
            tick_s=max(0.0, (captured_ns - self._began_ns) / 1e9),
            phase=0,  # a camera does not know the signal's phase
            standing=_count_per_strip(lens, standing),
            vehicles=_count_per_strip(lens, (detection.box for detection in detections)),
            speed_mps=self._speed_mps,
            at_ms=time.time_ns() // 1_000_000,
        )
        return {APPROACHES_NAME if camera else SENSOR_NAME: reading}


def _count_per_strip(lens: Lens, boxes: Iterable[Box]) -> tuple[int, ...]:
    counts = [0] * lens.strips
    for box in boxes:
        counts[lens.strip(box)] += 1
    return tuple(counts)


class _Position(NamedTuple):
    """An object's position at one time."""

    at_ns: int
    right_m: float
    ahead_m: float


class _SpeedMeter:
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
