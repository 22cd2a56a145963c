"""How everybody truly moves: people along their paths, and obedient vehicles along their routes."""

from __future__ import annotations

import math
from bisect import bisect_right
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.driving.facts import Thing
from sim.driving.geometry import absolute

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.driving.geometry import Point, Pose

__all__ = ["BRAKING_MPS2", "STEP_S", "Circuit", "Mover", "Vehicle"]

STEP_S: Final = 0.1
ACCELERATION_MPS2: Final = 0.8
BRAKING_MPS2: Final = 1.5
"""Both are usual for a loaded transport robot."""


class Mover(NamedTuple):
    """A person or a forklift that goes straight from point to point, and ignores the robots."""

    name: str
    kind: str
    times_s: list[float]
    points: list[Point]

    def at(self, at_s: float) -> Thing:
        """Return the truth at a time from the first point's on, and before the last one's."""
        leg = bisect_right(self.times_s, at_s) - 1
        (x, y), (to_x, to_y) = self.points[leg], self.points[leg + 1]
        share = (at_s - self.times_s[leg]) / (self.times_s[leg + 1] - self.times_s[leg])
        return Thing(self.name, self.kind, (x + share * (to_x - x), y + share * (to_y - y)))


class Circuit(NamedTuple):
    """A route in the shape of a rectangle with round corners."""

    centre: Pose
    """The heading is that of the first side."""
    length_m: float
    width_m: float
    radius_m: float
    is_clockwise: bool = False

    def pose(self, way_m: float) -> Pose:
        """Return the pose after some metres."""
        radius_m = self.radius_m
        along_m, across_m = self.length_m - 2 * radius_m, self.width_m - 2 * radius_m
        corner_m = radius_m * math.pi / 2
        halves, way_m = divmod(way_m, along_m + across_m + 2 * corner_m)
        side_rad = math.pi * halves
        if way_m > along_m + corner_m:
            way_m, side_rad = way_m - along_m - corner_m, side_rad + math.pi / 2
            along_m, across_m = across_m, along_m
        turn_rad = max(way_m - along_m, 0) / radius_m
        x, y = absolute(
            (0, 0, side_rad),
            min(way_m, along_m) - along_m / 2 + radius_m * math.sin(turn_rad),
            -across_m / 2 - radius_m * math.cos(turn_rad),
        )
        sign = -1 if self.is_clockwise else 1
        heading = self.centre[2] + sign * (side_rad + turn_rad)
        return *absolute(self.centre, x, sign * y), math.remainder(heading, math.tau)


class Vehicle:
    """A robot's body and drive. It follows its route at the commanded speed, as closely as its inertia permits."""

    def __init__(
        self, name: str, radius_m: float, route: Callable[[float], Pose], start_m: float
    ) -> None:
        self.name, self.radius_m, self._route, self._start_m = name, radius_m, route, start_m
        self.command_mps = self.speed_mps = self.driven_m = self._stepped_s = 0.0
        self.pose = route(start_m)
        """The pose at the last step."""

    def step(self, at_s: float) -> None:
        """Move on, and choose the speed until the next step."""
        self.pose = self.pose_at(at_s)
        self.driven_m += self.speed_mps * (at_s - self._stepped_s)
        change = self.command_mps - self.speed_mps
        self.speed_mps += min(max(change, -BRAKING_MPS2 * STEP_S), ACCELERATION_MPS2 * STEP_S)
        self._stepped_s = at_s

    def pose_at(self, at_s: float) -> Pose:
        """Return the pose at a time between the last step and the next."""
        way_m = self.speed_mps * (at_s - self._stepped_s)
        return self._route(self._start_m + self.driven_m + way_m) if way_m else self.pose

    def at(self, at_s: float) -> Thing:
        """Return what the robot is to others."""
        return Thing(self.name, "robot", self.pose_at(at_s)[:2], self.radius_m)
