"""The true paths of the people in a scene."""

from __future__ import annotations

import math
from collections import defaultdict
from typing import TYPE_CHECKING

from sim.loop.motion import Mover

if TYPE_CHECKING:
    from collections.abc import Iterable

    from bench.tracking.floor_recording import Row
    from sim.driving.facts import Thing

__all__ = ["People"]


class People:
    """Interpolates rows of time, id and position. A person exists from their first row to their last."""

    def __init__(self, rows: Iterable[Row]) -> None:
        movers: dict[str, Mover] = {}
        for at_s, name, place in sorted(rows):
            mover = movers.setdefault(name, Mover(f"person-{name}", "person", [], []))
            mover.times_s.append(at_s)
            mover.points.append(place)
        self._by_second: defaultdict[int, list[Mover]] = defaultdict(list)
        for mover in movers.values():
            for second in range(math.floor(mover.times_s[0]), math.ceil(mover.times_s[-1])):
                self._by_second[second].append(mover)
        self.end_s = max(each.times_s[-1] for each in movers.values())

    def at(self, at_s: float) -> list[Thing]:
        """Return everybody who is there."""
        movers = self._by_second.get(math.floor(at_s), ())
        return [each.at(at_s) for each in movers if each.times_s[0] <= at_s < each.times_s[-1]]
