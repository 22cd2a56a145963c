"""Counts the objects in a camera's zones, and the objects that cross its lines. This module does no I/O.

An object's position is the middle of its box's lower edge: its feet. A single wrong box must not count, so an object
enters or leaves a zone only after FRAMES consecutive frames.

An object has crossed a line if its path went through the line, it then stayed on the other side for FRAMES frames, and
it is clear of the line: a box that jitters on a line crosses it several times a second. Some people leave the image
before that. They count as having crossed if they were last seen clear of the line on the other side, and never went
back over it as jittering boxes do.

Only confirmed objects count, but their paths begin with their first detection. Frames in which an object is not
detected change nothing.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from flockmq_agent.world.floor.geometry import contains, cross_product

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq.features.cameras.geometry.polygons import Point

FRAMES: Final = 3
"""Consecutive frames needed to confirm a zone change or a crossing, as for new objects. Source: SORT."""
AWAY_MIN: Final = 0.1
"""Minimum distance from a line after a crossing, as a fraction of the object's size. The boxes of standing people
jitter by a few percent. An estimate."""
LOWEST: Final = 1 - 1e-6
"""The y of feet that are cut off by the image's edge. A zone that extends to the edge does not contain y = 1 itself."""


class TrackedObject(Protocol):
    """A tracked object in the image."""

    id: str
    kind: str
    box: tuple[float, float, float, float]
    """Top, left, bottom, right."""
    seen_ns: int
    confirmed: bool


class Crossing(NamedTuple):
    """An object's crossing of a line."""

    line: str
    direction: int
    """1 for in, -1 for out."""
    kind: str


@dataclass(slots=True)
class _ObjectState:
    """One object's state in relation to the zones and lines."""

    foot: Point
    kind: str
    zones: dict[str, int] = field(default_factory=dict)
    """By zone: consecutive frames in which the object's position contradicted `within`."""
    within: frozenset[str] = frozenset()
    """The zones that the object counts as being in."""
    unconfirmed: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By line: the net direction of an unconfirmed crossing, and the number of frames on the other side since then."""
    leaving: dict[str, int] = field(default_factory=dict)
    """By line: the crossing (1 for in, -1 for out) to count if the object is not seen again."""
    returned: set[str] = field(default_factory=set)
    """The lines that the object went back over before its crossing was confirmed."""


class Regions:
    """The zones and lines of one camera.

    Args:
        zones: Polygons by name.
        lines: Polylines by name. Looking along a line, an object that crosses it from left to right comes in.
    """

    def __init__(
        self, zones: Mapping[str, Sequence[Point]], lines: Mapping[str, Sequence[Point]]
    ) -> None:
        self._zones = zones
        self._lines = lines
        self._states: dict[str, _ObjectState] = {}

    def redraw(
        self, zones: Mapping[str, Sequence[Point]], lines: Mapping[str, Sequence[Point]]
    ) -> None:
        """Take other shapes. Objects count in their zones at once, and a line that moves past them is not crossed."""
        for key, before in self._states.items():
            state = before if lines == self._lines else _ObjectState(before.foot, before.kind)
            state.within = frozenset(name for name in zones if contains(zones[name], *state.foot))
            state.zones.clear()
            self._states[key] = state
        self._zones, self._lines = zones, lines

    def see(self, tracks: Iterable[TrackedObject], now_ns: int) -> list[Crossing]:
        """Process all objects of a frame, and return the new crossings."""
        states: dict[str, _ObjectState] = {}
        crossed: list[Crossing] = []
        for track in tracks:
            foot = foot_of(track.box)
            state = states[track.id] = self._states.get(track.id) or _ObjectState(foot, track.kind)
            if track.seen_ns != now_ns:
                continue
            self._update_zones(state, foot)
            crossed += [
                Crossing(name, direction, track.kind)
                for name, line in self._lines.items()
                if (direction := _update_crossing(state, name, line, track, foot))
            ]
            state.foot, state.kind = foot, track.kind
        for name in self._states.keys() - states.keys():
            gone = self._states[name]
            crossed += [Crossing(*crossing, gone.kind) for crossing in gone.leaving.items()]
        self._states = states
        return crossed

    def zones_of(self, track: TrackedObject) -> tuple[str, ...]:
        """Return the zones that an object is in."""
        within = self._states[track.id].within
        return tuple(name for name in self._zones if name in within)

    def counts(self, tracks: Iterable[TrackedObject]) -> dict[str, Counter[str]]:
        """Return how many objects of each kind are in each zone."""
        counts: dict[str, Counter[str]] = {name: Counter() for name in self._zones}
        for track in tracks:
            for name in self._states[track.id].within:
                counts[name][track.kind] += 1
        return counts

    def _update_zones(self, state: _ObjectState, foot: Point) -> None:
        for name, zone in self._zones.items():
            if contains(zone, *foot) == (name in state.within):
                state.zones.pop(name, None)
                continue
            frames = state.zones[name] = state.zones.get(name, 0) + 1
            if frames == FRAMES:
                state.within ^= {name}
                del state.zones[name]


def foot_of(box: tuple[float, float, float, float]) -> Point:
    """Return the middle of a box's lower edge."""
    _, left, bottom, right = box
    return (left + right) / 2, min(bottom, LOWEST)


def _update_crossing(
    state: _ObjectState, name: str, line: Sequence[Point], track: TrackedObject, foot: Point
) -> int:
    """Advance an object to its next position. Return 1 or -1 if it has now crossed the line, else 0."""
    before, frames = state.unconfirmed.pop(name, (0, 0))
    state.leaving.pop(name, None)
    net_direction = before + sum(_through(state.foot, foot, a, b) for a, b in pairwise(line))
    if not net_direction:
        if before:
            state.returned.add(name)
        return 0
    top, left, bottom, right = track.box
    distance, is_right = _nearest(foot, line, (right - left, bottom - top))
    if is_right != (net_direction > 0):
        return 0  # the object went back around the end of the line
    direction = 1 if is_right else -1
    is_away = distance >= AWAY_MIN and track.confirmed
    if frames + 1 >= FRAMES and is_away:
        return direction
    if is_away and name not in state.returned:
        state.leaving[name] = direction
    state.unconfirmed[name] = (net_direction, frames + 1)
    return 0


def _through(start: Point, end: Point, a: Point, b: Point) -> int:
    """Return 1 if the step from `start` to `end` crosses segment `a`-`b` rightwards, -1 if leftwards, else 0."""
    before, after = cross_product(a, b, start) > 0, cross_product(a, b, end) > 0
    if before == after or (cross_product(start, end, a) > 0) == (cross_product(start, end, b) > 0):
        return 0
    return 1 if after else -1


def _nearest(foot: Point, line: Sequence[Point], size: tuple[float, float]) -> tuple[float, bool]:
    """Return an object's distance from a line, in units of its own size, and whether it is on the line's right."""
    width, height = size
    nearest = (float("inf"), False)
    for a, b in pairwise(line):
        along = (b[0] - a[0]) / width, (b[1] - a[1]) / height
        away = (foot[0] - a[0]) / width, (foot[1] - a[1]) / height
        part = (along[0] * away[0] + along[1] * away[1]) / (along[0] ** 2 + along[1] ** 2)
        part = min(max(part, 0.0), 1.0)
        distance = ((away[0] - part * along[0]) ** 2 + (away[1] - part * along[1]) ** 2) ** 0.5
        if distance < nearest[0]:
            nearest = (distance, cross_product(a, b, foot) > 0)
    return nearest
