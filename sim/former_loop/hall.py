"""Draws the ground truth of a seed: a hall with two lanes between shelves, and who moves in it."""

from __future__ import annotations

import math
from bisect import bisect_right
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.apps.hall.layout import Box

if TYPE_CHECKING:
    from random import Random

    from flockmq_agent.apps.hall.layout import Point

__all__ = ["Hall", "Mover", "draw_hall", "draw_movers", "is_inside"]

HALF_AISLE_M: Final = 0.9


class Hall(NamedTuple):
    """The layout. Lanes run from west to east, and aisles cross them."""

    walls: Box
    shelves: tuple[Box, ...]
    lanes_y: tuple[float, float]
    aisles_x: tuple[float, ...]

    def is_free(self, point: Point, margin_m: float = 0.0) -> bool:
        """Return whether somebody can stand at a point, this far from all walls and shelves."""
        return is_inside(self.walls, point, -margin_m) and not any(
            is_inside(shelf, point, margin_m) for shelf in self.shelves
        )


class Mover(NamedTuple):
    """A person or a vehicle that goes straight from point to point, and ignores the robots."""

    name: str
    kind: str
    times_s: list[float]
    points: list[Point]

    def place(self, at_s: float) -> Point:
        """Return the true position at a time."""
        leg = bisect_right(self.times_s, at_s) - 1
        (x, y), (to_x, to_y) = self.points[leg : leg + 2]
        share = (at_s - self.times_s[leg]) / (self.times_s[leg + 1] - self.times_s[leg])
        return x + share * (to_x - x), y + share * (to_y - y)

    def top_speed_mps(self, from_s: float, to_s: float) -> float:
        """Return the highest speed within a period."""
        times_s, points = self.times_s, self.points
        return max(
            math.dist(points[leg], points[leg + 1]) / (times_s[leg + 1] - times_s[leg])
            for leg in range(max(bisect_right(times_s, from_s) - 1, 0), bisect_right(times_s, to_s))
        )


def is_inside(box: Box, point: Point, margin_m: float = 0.0) -> bool:
    """Return whether a point is in a box that has grown by a margin."""
    return (
        box.west - margin_m <= point[0] <= box.east + margin_m
        and box.south - margin_m <= point[1] <= box.north + margin_m
    )


def draw_hall(random: Random) -> Hall:
    """Return a hall with up to nine shelves."""
    length_m, south_y = random.randint(14, 24), 4.0
    north_y = south_y + random.choice((2.4, 3.0, 4.0))
    aisles_x = tuple(round(length_m * share + random.uniform(-1, 1), 1) for share in (0.33, 0.67))
    density = random.choice((0.0, 0.4, 0.8))
    shelves = tuple(
        Box(west + HALF_AISLE_M, south + HALF_AISLE_M, east - HALF_AISLE_M, north - HALF_AISLE_M)
        for west, east in pairwise((1, *aisles_x, length_m - 1))
        for south, north in pairwise((1, south_y, north_y, north_y + 3))
        if random.random() < density
    )
    return Hall(Box(0, 0, length_m, north_y + 4), shelves, (south_y, north_y), aisles_x)


def draw_movers(random: Random, hall: Hall, seconds: float, focus: Point) -> list[Mover]:
    """Return people who stand at the corner of a shelf, cross the lanes or walk along them, and fast forklifts.

    Most who stand do so near `focus`, so that failures often find a robot waiting for somebody.
    """
    movers: list[Mover] = []
    for number in range(random.choice((0, 1, 1, 1, 2, 2, 3, 4))):
        role = random.choice(("stands", "stands", "crosses", "crosses", "follows", "forklift"))
        x = random.choice(hall.aisles_x) + random.uniform(-0.5, 0.1)
        y = random.choice(hall.lanes_y)
        if role == "stands" and random.random() < 0.7:
            x, y = focus[0] + random.uniform(-0.5, 0.1), focus[1]
        ends, wait_s = [(x, 0.5), (x, hall.walls.north - 0.5)], 0.01
        if role == "follows" or (role == "forklift" and random.random() < 0.5):
            ends = [(0.5, y + 0.7), (hall.walls.east - 1, y + 0.7)]
            start = random.uniform(1, hall.walls.east - 2), y + 0.7
        elif role == "stands":
            start = x, y + random.choice((-1, 1)) * random.uniform(0.3, 1.4)
            wait_s = random.uniform(0.4, 2) * seconds
        else:
            start = x, random.uniform(1, hall.walls.north - 1)
        random.shuffle(ends)
        kind = "forklift" if role == "forklift" else "person"
        speed_mps = random.uniform(3, 6) if role == "forklift" else random.uniform(0.6, 2)
        times_s, points = [-1.0, wait_s], [start, start]
        while times_s[-1] <= seconds + 1:
            ends.reverse()
            arrives_s = times_s[-1] + math.dist(points[-1], ends[0]) / speed_mps
            times_s += arrives_s, arrives_s + random.uniform(1, 4)
            points += ends[0], ends[0]
        movers.append(Mover(f"{kind}-{number}", kind, times_s, points))
        if kind == "person" and random.random() < 0.25:
            apart_m = random.uniform(0.4, 0.7)
            beside = [(x + apart_m, y) for x, y in points]
            movers.append(Mover(f"companion-{number}", kind, times_s, beside))
    return movers
