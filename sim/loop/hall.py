"""Draws the ground truth of a seed: a grid of aisles between shelves, the robots' routes, and who walks there."""

from __future__ import annotations

import math
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from sim.driving.geometry import Box, absolute
from sim.loop.motion import Circuit, Mover

if TYPE_CHECKING:
    from random import Random

    from sim.driving.geometry import Point

__all__ = ["Hall", "draw_hall", "draw_lane_worker", "draw_passer_by", "draw_route"]

KEEP_RIGHT_M: Final = 0.85
"""How far from an aisle's middle robots drive. Two that meet pass each other slowly."""
CORNER_M: Final = 0.8
ELBOW_M: Final = 0.35
"""How near to a shelf or a wall the middle of a person comes."""
STOPS_S: Final = 1, 3, 8, 15, 30


class Hall(NamedTuple):
    """The layout."""

    walls: Box
    shelves: tuple[Box, ...]
    aisles_x: tuple[float, ...]
    aisles_y: tuple[float, ...]
    half_aisle_m: float

    def draw_junction(self, random: Random, half_m: float) -> Box:
        """Return a square around the middle of a junction."""
        x, y = random.choice(self.aisles_x), random.choice(self.aisles_y)
        return Box(x - half_m, y - half_m, x + half_m, y + half_m)


def draw_hall(random: Random) -> Hall:
    """Return a hall with three aisles in each direction, and up to four shelves."""
    half_m = random.choice((1.5, 1.7, 2.2))

    def aisles(*shelves_m: float) -> tuple[float, ...]:
        spacings = (2 * half_m + random.choice(shelves_m) for _ in range(2))
        return tuple(round(each, 1) for each in accumulate(spacings, initial=half_m))

    xs, ys, density = aisles(4, 8, 16), aisles(0.6, 1.2, 2, 3), random.choice((0, 0.6, 1, 1))
    shelves = tuple(
        Box(*(round(each, 1) for each in (west + half_m, south + half_m, east - half_m, north - half_m)))
        for west, east in pairwise(xs)
        for south, north in pairwise(ys)
        if random.random() < density
    )  # fmt: skip
    return Hall(Box(0, 0, xs[-1] + half_m, ys[-1] + half_m), shelves, xs, ys, half_m)


def draw_route(random: Random, hall: Hall) -> Circuit:
    """Return a route around some shelves. On different routes, robots follow, cross and meet each other."""
    (west, east), (south, north) = (
        sorted(random.sample(each, 2)) for each in (hall.aisles_x, hall.aisles_y)
    )
    is_clockwise = random.random() < 0.5
    wider_m = 2 * KEEP_RIGHT_M * (-1 if is_clockwise else 1)
    centre = (west + east) / 2, (south + north) / 2, 0.0
    return Circuit(centre, east - west + wider_m, north - south + wider_m, CORNER_M, is_clockwise)


def draw_passer_by(random: Random, hall: Hall, name: str, kind: str, seconds: float) -> Mover:
    """Return somebody who goes from junction to junction, and now and then stops dead on the way."""
    column, row = random.randrange(3), random.randrange(3)

    def spot() -> Point:
        room_m = hall.half_aisle_m - ELBOW_M
        return (
            hall.aisles_x[column] + random.uniform(-room_m, room_m),
            hall.aisles_y[row] + random.uniform(-room_m, room_m),
        )

    mover, stop_share = Mover(name, kind, [-1.0], [spot()]), random.choice((0.2, 0.5, 0.9))
    while mover.times_s[-1] <= seconds + 1:
        if random.random() < 0.5:
            column = random.choice((0, 2)) if column == 1 else 1
        else:
            row = random.choice((0, 2)) if row == 1 else 1
        (x, y), goal, share = mover.points[-1], spot(), random.random()
        speed_mps = random.uniform(2, 5) if kind == "forklift" else random.uniform(0.6, 2)
        if random.random() < stop_share:
            _go(mover, (x + share * (goal[0] - x), y + share * (goal[1] - y)), speed_mps)
            _stand(mover, random)
        _go(mover, goal, speed_mps)
    return mover


def draw_lane_worker(random: Random, name: str, route: Circuit, seconds: float) -> Mover:
    """Return somebody who works in a robot's very lane. They mostly walk towards the robot, and stand often."""
    way_m = random.uniform(0, 100)
    mover = Mover(name, "person", [-1.0], [route.pose(way_m)[:2]])
    while mover.times_s[-1] <= seconds + 1:
        stride_m, speed_mps = random.choice((-1, -1, -1, 1)), random.uniform(0.6, 2)
        left_m = random.uniform(-0.3, 0.3)
        for _ in range(random.randint(3, 20)):
            way_m += stride_m
            _go(mover, absolute(route.pose(way_m), 0, left_m), speed_mps)
        _stand(mover, random)
    return mover


def _go(mover: Mover, goal: Point, speed_mps: float) -> None:
    lasts_s = math.dist(mover.points[-1], goal) / speed_mps
    mover.times_s.append(mover.times_s[-1] + max(lasts_s, 0.01))
    mover.points.append(goal)


def _stand(mover: Mover, random: Random) -> None:
    mover.times_s.append(mover.times_s[-1] + random.choice(STOPS_S) * random.uniform(0.7, 1.3))
    mover.points.append(mover.points[-1])
