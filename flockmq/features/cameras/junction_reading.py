"""A camera's second reading, which counts per approach in the format of a road junction.

The shipped forecaster (`features/junctions`) takes it as
input. A camera publishes it if it has no name, or if it has exactly the four approaches of a junction.

Direction and distance from the camera give a position in metres (`tracking/lens.py`). The distance follows from the
box's height, whose jitter looks like metres of motion. A Kalman filter therefore estimates the speed, and trusts the
distance far less than the direction.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final

from flockmq.features.cameras.tracking.motion import SIZE_ERROR
from flockmq.features.tracking.kalman import ConstantVelocityFilter
from flockmq_agent.contract.payloads.junction import APPROACHES, JunctionReading
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.cameras.tracking.lens import Lens
    from flockmq.features.cameras.tracking.tracker import Track
    from flockmq.features.tracking.kalman import Covariance

APPROACHES_NAME: Final = "approaches"
"""The name of the reading, for a named camera."""
FREE_MPS: Final = 13.9
"""The free-flow speed, reported for an approach without vehicles: 50 km/h, as in the shipped forecaster's training
data."""
STANDING_MPS: Final = 1.0
"""Speed below which a vehicle counts as standing, given a camera's accuracy. An estimate."""
MEASURED_NS: Final = 500_000_000
"""How long an object is followed before it has a speed."""
FIRST_MPS: Final = 7.0
"""Standard deviation of a new object's velocity: half the free-flow speed."""
CHANGE_MPS: Final = 1.5
"""Standard deviation of the change of velocity within a second, as in town traffic. An estimate."""
BEARING_ERROR: Final = 0.01
"""Standard deviation of an object's direction in radians: a few pixels of a model's input."""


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


class _Motion:
    """An object's motion in metres, from its position to the right of the camera and ahead of it."""

    def __init__(self, right_m: float, ahead_m: float, now_ns: int) -> None:
        error = _error_of(right_m, ahead_m)
        self._filter = ConstantVelocityFilter(right_m, ahead_m, error, 0.0, 0.0, FIRST_MPS**2)
        self._first_ns = self._last_ns = now_ns

    @property
    def speed_mps(self) -> float | None:
        """The speed; None until the object has been followed for MEASURED_NS."""
        is_known = self._last_ns - self._first_ns >= MEASURED_NS
        return math.hypot(self._filter.vx, self._filter.vy) if is_known else None

    def move(self, right_m: float, ahead_m: float, now_ns: int) -> None:
        """Add a position, unless it is already known."""
        if now_ns > self._last_ns:
            self._filter.predict((now_ns - self._last_ns) / 1e9, CHANGE_MPS**2)
            self._filter.update(right_m, ahead_m, _error_of(right_m, ahead_m))
            self._last_ns = now_ns


def _error_of(x: float, y: float) -> Covariance:
    """Return the error of a position: an ellipse along the line of sight."""
    along, across = SIZE_ERROR**2, BEARING_ERROR**2
    return along * x * x + across * y * y, (along - across) * x * y, along * y * y + across * x * x


class _SpeedMeter:
    """Measures the mean speed on each approach."""

    def __init__(self) -> None:
        self._motions: dict[tuple[str, str], _Motion] = {}
        """By track id and kind, since another kind has another height and therefore another distance."""
        self.moving: set[str] = set()
        """The ids of the tracks that were moving in the last frame."""

    def see(self, tracks: Iterable[Track], lens: Lens, aspect: float) -> tuple[float, ...]:
        """Process the objects of a frame, and return the mean speed on each approach.

        Args:
            tracks: All tracked objects.
            lens: The camera's geometry.
            aspect: Aspect ratio (width / height) of the camera's frames.
        """
        earlier, self._motions = self._motions, {}
        speeds: dict[int, list[float]] = {}
        self.moving.clear()
        for track in tracks:
            key, place = (track.id, track.kind), lens.place_m(track.kind, track.box, aspect)
            motion = self._motions[key] = earlier.get(key) or _Motion(*place, track.seen_ns)
            motion.move(*place, track.seen_ns)
            speed = motion.speed_mps
            if speed is not None and not track.lost:
                speeds.setdefault(lens.strip(track.box), []).append(speed)
                if speed >= STANDING_MPS:
                    self.moving.add(track.id)
        return tuple(
            sum(measured) / len(measured) if (measured := speeds.get(strip)) else FREE_MPS
            for strip in range(lens.strips)
        )
