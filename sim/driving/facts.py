"""What the checker is told: the true things, and the scans of sensors."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sim.driving.geometry import Point

__all__ = ["ROBOT", "Detection", "Scan", "Thing"]

ROBOT: Final = "robot"
"""The kind of the things that obey commands."""


class Thing(NamedTuple):
    """A person or a vehicle, where it truly is."""

    name: str
    kind: str
    place: Point
    radius_m: float = 0.25
    """The default is half the width of an adult's shoulders."""


class Detection(NamedTuple):
    """What a sensor has reported."""

    name: str
    """The thing that has caused it; empty for a false detection."""
    kind: str
    place: Point


class Scan(NamedTuple):
    """One measurement of a sensor. The pose that another robot reports is a scan with one detection."""

    sensor: str
    at_s: float
    detections: Sequence[Detection]
    noise_m: float = 0.0
    """The standard deviation of a detection's coordinates."""
    sees: Callable[[Point], bool] | None = None
    """Tells whether a point was in view; None if the scan shows no ground to be empty."""
    kinds: tuple[str, ...] = ()
    """The kinds that the sensor detects; empty for all."""
