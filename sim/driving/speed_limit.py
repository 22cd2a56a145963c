"""The speed that a robot's file allows, as the user who wrote it understands it."""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from sim.driving.facts import ROBOT
from sim.driving.geometry import Box, relative, way_on_foot_m

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sim.driving.facts import Thing
    from sim.driving.geometry import Point, Pose

__all__ = ["SpeedLimit"]


@dataclass(frozen=True, slots=True)
class SpeedLimit:
    """The keys of a device.toml that say how fast its robot may drive."""

    curve: Sequence[tuple[float, float]]
    """Distances and speeds, both rising."""
    kinds: frozenset[str]
    view_deg: float
    fallback_mps: float
    age_max_s: float
    shelves: Sequence[Box] = ()
    zone: Box | None = None
    """The robot must stand while a person is in here."""
    robot_radius_m: float = 0.0
    """The distance to another robot ends at its edge. All robots of a hall have the same file."""
    watched_kinds: frozenset[str] = frozenset()
    """The robot must crawl where no sensor detects these."""

    @classmethod
    def from_tables(cls, tables: Mapping[str, Any]) -> SpeedLimit:
        """Read the first command of a file. If the file has a zone, a second command stops for people in it."""
        command, floor = tables["command"][0], tables["floor"]
        return cls(
            [(distance_m, speed_mps) for distance_m, speed_mps in command["curve"]],
            frozenset(command["input"]["nearest"]),
            command["input"].get("view_deg", 360),
            command["fallback"],
            command["age_max_ms"] / 1_000,
            [_box(each) for each in floor.get("solid", ())],
            next(map(_box, floor.get("zones", {}).values()), None),
            floor.get("body", {}).get("radius_m", 0.0),
            frozenset(command.get("watched", {}).get("kinds", ())),
        )

    @property
    def top_mps(self) -> float:
        """The speed on an empty floor."""
        return self.curve[-1][1]

    def at_distance(self, distance_m: float) -> float:
        """Return the curve's speed."""
        for (near_m, slow_mps), (far_m, fast_mps) in pairwise(self.curve):
            if distance_m < far_m:
                share = max(distance_m - near_m, 0) / (far_m - near_m)
                return slow_mps + share * (fast_mps - slow_mps)
        return self.top_mps

    def for_place(self, pose: Pose, kind: str, place: Point, slack_m: float = 0.0) -> float:
        """Return the speed that one thing allows, if it is moved by `slack_m` in the robot's favour."""
        if kind == "person" and self.zone and self.zone.contains(place, -slack_m):
            return 0.0
        added_m = slack_m - (self.robot_radius_m if kind == ROBOT else 0.0)
        range_m = self.curve[-1][0] - added_m
        straight_m = math.hypot(place[0] - pose[0], place[1] - pose[1])
        if kind not in self.kinds or straight_m >= range_m:
            return self.top_mps
        if self.view_deg < 360:
            ahead_m, left_m = relative(pose, place)
            inside_rad = math.radians(self.view_deg / 2) - abs(math.atan2(left_m, ahead_m))
            if straight_m * math.sin(min(max(inside_rad, -math.pi / 2), math.pi / 2)) < slack_m:
                return self.top_mps
        return self.at_distance(way_on_foot_m(pose[:2], place, self.shelves, range_m) + added_m)

    def among(self, pose: Pose, things: Iterable[Thing]) -> float:
        """Return the speed of a robot that knows the truth."""
        speeds = (self.for_place(pose, each.kind, each.place) for each in things)
        return min(speeds, default=self.top_mps)


def _box(polygon: Sequence[Sequence[float]]) -> Box:
    xs, ys = zip(*polygon, strict=True)
    return Box(min(xs), min(ys), max(xs), max(ys))
