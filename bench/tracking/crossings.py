"""Finds the true crossings of lines in labelled tracks, and compares a camera's crossings with them."""

from __future__ import annotations

from collections import defaultdict
from itertools import groupby, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.tracking.assignment import assign
from flockmq_agent.world.floor.geometry import cross_product

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq.features.cameras.geometry.polygons import Point

__all__ = ["Crossing", "count_right", "true_crossings"]

STAY_FRAMES: Final = 3
"""As in the definition of a crossing in docs/features/counting.md."""
EARLY_S: Final = 1.0
"""How long before the true crossing a camera may report it, since detected and labelled boxes differ."""
LATE_S: Final = 3.0
"""How long after the true crossing a camera may report it. It waits up to 2 s for a person who has left the image."""


class Crossing(NamedTuple):
    """One crossing of a line."""

    time_s: float
    line: str
    direction: int
    """1 from the line's left to its right, else -1."""


def true_crossings(
    feet: Iterable[tuple[float, str, Point]], lines: Mapping[str, tuple[Point, Point]]
) -> list[Crossing]:
    """Return the crossings in rows of (time, id, position), of straight lines that span the image.

    Who returns after fewer than STAY_FRAMES frames on the other side has not crossed.
    """
    paths: defaultdict[str, list[tuple[float, Point]]] = defaultdict(list)
    for time_s, person, foot in sorted(feet):
        paths[person].append((time_s, foot))
    crossings = []
    for path in paths.values():
        for name, (a, b) in lines.items():
            sides = [(time_s, 1 if cross_product(a, b, foot) > 0 else -1) for time_s, foot in path]
            stays = [list(stay) for _, stay in groupby(sides, key=lambda step: step[1])]
            arrivals = [
                stay[0]
                for stay in stays
                if len(stay) >= STAY_FRAMES or stay in (stays[0], stays[-1])
            ]
            crossings += [
                Crossing(time_s, name, side)
                for (_, before), (time_s, side) in pairwise(arrivals)
                if side != before
            ]
    return crossings


def count_right(truth: Sequence[Crossing], reported: Sequence[Crossing]) -> int:
    """Return how many true crossings have a reported one of their own, with the same line and direction, in time."""
    options = [
        [
            (0.0, column)
            for column, each in enumerate(reported)
            if (each.line, each.direction) == (true.line, true.direction)
            and -EARLY_S <= each.time_s - true.time_s <= LATE_S
        ]
        for true in truth
    ]
    return len(assign(options, miss_cost=1))
