"""`Scatter`: a fixed list of things on the floor that finds those near a circle. This module does no I/O."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.index import Circle

T = TypeVar("T")


class Scatter(Generic[T]):
    """An immutable spatial index of items with bounding circles. They are sorted by x, so a query scans one strip."""

    def __init__(self, things: Iterable[tuple[Circle, T]] = ()) -> None:
        self._things = list(things)
        self._by_x = sorted([(*circle, index) for index, (circle, _) in enumerate(self._things)])
        self._xs = [at[0] for at, _, _ in self._by_x]
        self._widest_m = max([radius_m for _, radius_m, _ in self._by_x], default=0.0)

    def __getitem__(self, index: int) -> tuple[Circle, T]:
        """Return a thing with its circle."""
        return self._things[index]

    def __iter__(self) -> Iterator[tuple[Circle, T]]:
        """Yield all things with their circles."""
        return iter(self._things)

    def __len__(self) -> int:
        """Return the number of things."""
        return len(self._things)

    def touching(self, centre: Point, radius_m: float) -> list[T]:
        """Return the things whose circles touch a circle, in their given order."""
        x, half_m = centre[0], radius_m + self._widest_m
        strip = self._by_x[bisect_left(self._xs, x - half_m) : bisect_right(self._xs, x + half_m)]
        indices = [index for at, own_m, index in strip if math.dist(centre, at) <= radius_m + own_m]
        return [self._things[index][1] for index in sorted(indices)]
