"""Finds the unsearched places that are nearest to a robot. The time that it takes depends on how far away they are."""

from __future__ import annotations

import math
from bisect import insort
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.world.floor.places import CORNER_M, PLACE_M, centre_of, place_named
from flockmq_agent.world.search.grid import Block

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.claims import RobotClaim
    from flockmq_agent.world.floor.places import PlaceQuery
    from flockmq_agent.world.search.grid import Times
    from flockmq_agent.world.search.ground import SearchedGround

FIRST_RADIUS: Final = 4
"""The radius, in places, within which the lookup begins. It doubles until enough places are found."""
RUN_UP_M: Final = 0.7
"""How far into the robot's view a new point must lie: the way that it drives at 1 m/s while it aims and scans."""
HALF_DIAGONAL_M: Final = 0.75 * PLACE_M
"""No cell of a place is farther from its centre."""


class Place(NamedTuple):
    """A place that needs a search. The order is that of a model's rows."""

    is_too_near: bool
    """Whether all that is left of it is too near for the robot's sensor. The robot sees it once it has driven away."""
    distance_m: float
    square: tuple[int, int]
    """Its column and row."""
    point: Point
    """The unsearched cell at which the robot should aim. A new one is in the middle of those that it can see."""
    is_mine: bool
    is_taken: bool


class Claimed(NamedTuple):
    """The places that robots hold. Each holder also gets the ground that it will see from there."""

    own: tuple[int, int] | None
    others: Sequence[Point]
    """The centres of the places of other robots."""
    apart_m: float

    @classmethod
    def among(
        cls, claims: Sequence[RobotClaim], holders: Mapping[str, str], device: str, apart_m: float
    ) -> Claimed:
        """Rank the claims that hold. Of two that are too close, the one whose robot was nearer to its place wins."""
        ranked = sorted(
            (robot.claim.distance_m, robot.device, square)
            for robot in claims
            if holders.get(robot.claim.object) == robot.device
            and (square := place_named(robot.claim.object))
        )
        own, centres = None, dict[str, "Point"]()
        for _, holder, square in ranked:
            centre = centre_of(*square)
            if all(math.dist(centre, other) > apart_m for other in centres.values()):
                centres[holder], own = centre, square if holder == device else own
        return cls(own, [centre for holder, centre in centres.items() if holder != device], apart_m)

    def is_taken(self, square: tuple[int, int]) -> bool:
        """Return whether another robot is about to search a place."""
        centre = centre_of(*square)
        return any(math.dist(centre, other) <= self.apart_m for other in self.others)


class Lookup(NamedTuple):
    """What a robot knows when it chooses places."""

    ground: SearchedGround
    retry_at_s: Times
    claimed: Claimed
    origin: Point
    near_m: float
    """The distance within which the robot's sensors see no ground."""
    now_s: float
    aims: Mapping[tuple[int, int], Point] = MappingProxyType({})
    """The points that some places had in the last rows. They stay, since a robot cannot aim at one that jumps."""

    def nearest(self, query: PlaceQuery) -> list[Place]:
        """Return the places for the rows of an input. The robot's own is among them until it has been searched."""
        since_s, places = self.now_s - query.unsearched_s, list[Place]()
        for least_m, square in self._outward(since_s):
            last = places[query.rows - 1] if len(places) >= query.rows else None
            if least_m > (last.distance_m if last and not last.is_too_near else query.range_m):
                break
            if not (query.skips_taken and self.claimed.is_taken(square)):
                place = self._place(square, since_s)
                if place.distance_m <= query.range_m:
                    insort(places, place)
        del places[query.rows :]
        own = self.claimed.own
        if own and own not in [place.square for place in places] and self._is_left(own, since_s):
            place = self._place(own, since_s)
            if place.distance_m <= query.range_m and not place.is_too_near:
                places[-1:] = [place]
        return places

    def _is_left(self, square: tuple[int, int], since_s: float) -> bool:
        block = Block(*square, 1, 1).common(self.ground.places)
        return block is not None and bool(self._left_in(block, since_s).any())

    def _left_in(self, block: Block, since_s: float) -> np.ndarray:
        index = block.within(self.ground.places)
        return (self.ground.oldest_s[index] < since_s) & (self.retry_at_s[index] <= self.now_s)

    def _outward(self, since_s: float) -> Iterator[tuple[float, tuple[int, int]]]:
        """Yield the places that are left, each with a lower bound of its distance and of those of all later ones."""
        east, north = ((metres - CORNER_M) / PLACE_M - 0.5 for metres in self.origin)
        places, radius, done = self.ground.places, FIRST_RADIUS, -1.0
        while done < math.inf:
            window = Block(round(east) - radius, round(north) - radius, *[2 * radius + 1] * 2)
            block = window.common(places)
            reach = math.inf if block == places else radius - 0.5
            if block is not None:
                rows, columns = self._left_in(block, since_s).nonzero()
                rows, columns = rows + block.row, columns + block.column
                distances = np.hypot(columns - east, rows - north)
                ring = np.flatnonzero((distances > done) & (distances <= reach))
                for at in ring[distances[ring].argsort(kind="stable")]:
                    least_m = float(distances[at]) * PLACE_M - HALF_DIAGONAL_M
                    yield least_m, (int(columns[at]), int(rows[at]))
            done, radius = reach, 2 * radius

    def _place(self, square: tuple[int, int], since_s: float) -> Place:
        cells = self.ground.unsearched_in(*square, since_s)
        point, is_too_near = self.aims.get(square), False
        if point is None or point not in cells or math.dist(point, self.origin) <= self.near_m:
            far = [cell for cell in cells if math.dist(cell, self.origin) > self.near_m + RUN_UP_M]
            cells, is_too_near = far or cells, not far
            middle = [sum(values) / len(cells) for values in zip(*cells, strict=True)]
            point = min(cells, key=lambda cell: math.dist(cell, middle))
        is_mine, is_taken = square == self.claimed.own, self.claimed.is_taken(square)
        return Place(is_too_near, math.dist(point, self.origin), square, point, is_mine, is_taken)
