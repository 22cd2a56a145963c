"""Counts objects in the zones of a picture, and those that cross its lines. Pure.

An object is where the middle of its lower edge is: its feet. A single wrong box must not count, so it enters or leaves
a zone after FRAMES frames in a row. It has crossed a line if its way went through it, it then stays on the other side
for as many frames, and is away from the line: a box that trembles on a line crosses it several times a second. Some
people leave the picture before. They have crossed, too, if they were last seen away from the line, on the other side,
and never went back over it, as trembling boxes do.

Only confirmed objects count, but their ways begin with their first detection. Frames in which an object is not detected
change nothing.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Final, Protocol

from flockmq_agent.sensors.camera.geometry.polygons import closed, has, turn

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.sensors.camera.geometry.polygons import Point

__all__ = ["FRAMES", "Regions", "foot_of"]

FRAMES: Final = 3
"""Frames in a row that decide, as for new objects. Source: SORT."""
AWAY_MIN: Final = 0.1
"""How far an object must be from a line after a crossing, as a share of its own size. The boxes of standing people
tremble by a few percent. Guess."""
LOWEST: Final = 1 - 1e-6
"""Where feet are that the picture cuts off. A zone that ends with the picture does not have 1 itself."""


class Tracked(Protocol):
    """An object in the picture."""

    id: str
    kind: str
    box: tuple[float, float, float, float]
    """Top, left, bottom, right."""
    seen_ns: int
    confirmed: bool


@dataclass(slots=True)
class _Way:
    """The way of one object."""

    foot: Point
    zones: dict[str, int] = field(default_factory=dict)
    """Zone to the number of frames in a row in which the object was on the other side of its edge."""
    within: frozenset[str] = frozenset()
    """The zones that it is in."""
    passed: dict[str, tuple[int, int]] = field(default_factory=dict)
    """Line to how it was passed, and the number of frames on the other side since then."""
    leaving: dict[str, int] = field(default_factory=dict)
    """Line to 1 for in or -1 for out, if the object will have crossed it unless it is seen again."""
    returned: set[str] = field(default_factory=set)
    """Lines that it went back over before it had crossed them."""


class Regions:
    """The zones and lines of one camera.

    Args:
        zones: Name to polygon.
        lines: Name to points. Who passes from the left of the way along them to its right comes in.
    """

    def __init__(
        self, zones: Mapping[str, Sequence[Point]], lines: Mapping[str, Sequence[Point]]
    ) -> None:
        self._zones = {name: closed(zone) for name, zone in zones.items()}
        self._lines = lines
        self._ways: dict[str, _Way] = {}

    def see(self, tracks: Iterable[Tracked], now_ns: int) -> list[tuple[str, int]]:
        """Take in all objects at a moment. Return who crossed a line now: its name, and 1 for in or -1 for out."""
        ways: dict[str, _Way] = {}
        crossed: list[tuple[str, int]] = []
        for track in tracks:
            foot = foot_of(track.box)
            way = ways[track.id] = self._ways.get(track.id) or _Way(foot)
            if track.seen_ns != now_ns:
                continue
            self._enter(way, foot)
            crossed += [
                (name, direction)
                for name, line in self._lines.items()
                if (direction := _pass(way, name, line, track, foot))
            ]
            way.foot = foot
        for name in self._ways.keys() - ways.keys():
            crossed += self._ways[name].leaving.items()
        self._ways = ways
        return crossed

    def zones_of(self, track: Tracked) -> tuple[str, ...]:
        """Return the zones that an object is in."""
        within = self._ways[track.id].within
        return tuple(name for name in self._zones if name in within)

    def counts(self, tracks: Iterable[Tracked]) -> dict[str, Counter[str]]:
        """Return how many objects of each kind are in each zone."""
        counts: dict[str, Counter[str]] = {name: Counter() for name in self._zones}
        for track in tracks:
            for name in self._ways[track.id].within:
                counts[name][track.kind] += 1
        return counts

    def _enter(self, way: _Way, foot: Point) -> None:
        for name, zone in self._zones.items():
            if has(zone, foot) == (name in way.within):
                way.zones.pop(name, None)
                continue
            frames = way.zones[name] = way.zones.get(name, 0) + 1
            if frames == FRAMES:
                way.within ^= {name}
                del way.zones[name]


def foot_of(box: tuple[float, float, float, float]) -> Point:
    """Return the middle of a box's lower edge."""
    _, left, bottom, right = box
    return (left + right) / 2, min(bottom, LOWEST)


def _pass(way: _Way, name: str, line: Sequence[Point], track: Tracked, foot: Point) -> int:
    """Follow an object to its next place. Return 1 or -1 if it has now crossed a line, else 0."""
    before, frames = way.passed.pop(name, (0, 0))
    way.leaving.pop(name, None)
    passed = before + sum(_through(way.foot, foot, a, b) for a, b in pairwise(line))
    if not passed:
        if before:
            way.returned.add(name)
        return 0
    top, left, bottom, right = track.box
    distance, is_right = _nearest(foot, line, (right - left, bottom - top))
    if is_right != (passed > 0):
        return 0  # it went back around the end of the line
    direction = 1 if is_right else -1
    is_away = distance >= AWAY_MIN and track.confirmed
    if frames + 1 >= FRAMES and is_away:
        return direction
    if is_away and name not in way.returned:
        way.leaving[name] = direction
    way.passed[name] = (passed, frames + 1)
    return 0


def _through(start: Point, end: Point, a: Point, b: Point) -> int:
    """Return 1 if the way from `start` to `end` goes through a side to its right, -1 to its left, else 0."""
    before, after = turn(a, b, start) > 0, turn(a, b, end) > 0
    if before == after or (turn(start, end, a) > 0) == (turn(start, end, b) > 0):
        return 0
    return 1 if after else -1


def _nearest(foot: Point, line: Sequence[Point], size: tuple[float, float]) -> tuple[float, bool]:
    """Return how far a line is from an object, in sizes of the object, and whether the object is on its right."""
    width, height = size
    nearest = (float("inf"), False)
    for a, b in pairwise(line):
        along = (b[0] - a[0]) / width, (b[1] - a[1]) / height
        away = (foot[0] - a[0]) / width, (foot[1] - a[1]) / height
        part = (along[0] * away[0] + along[1] * away[1]) / (along[0] ** 2 + along[1] ** 2)
        part = min(max(part, 0.0), 1.0)
        distance = ((away[0] - part * along[0]) ** 2 + (away[1] - part * along[1]) ** 2) ** 0.5
        if distance < nearest[0]:
            nearest = (distance, turn(a, b, foot) > 0)
    return nearest
