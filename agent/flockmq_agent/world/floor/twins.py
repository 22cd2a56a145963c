"""Decides which landmarks are one object. This module does no I/O.

Two sides of a split network remember the same object under different ids, and so may two robots whose poses disagree.
Distance alone cannot tell such *twins* from two objects that lie close together. So a landmark lists those that its
observer has seen beside it, and near landmarks are twins unless one lists the other. The map shows the senior twin. The
others stay stored, so that their ids keep their meaning, and every device derives the same map from the same landmarks.
"""

from __future__ import annotations

import math
from itertools import product
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.objects import SAME_PLACE_M, seniority

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from flockmq_agent.contract.payloads.floor import Landmark, Point

    Cell = tuple[str, str, float, float]

TWIN_M: Final = 0.6
"""By how much two observers may differ about one place: each pose is off by 0.2 m, and by 3 degrees at 2 m."""
APART_M: Final = 0.2
"""What one observer sees nearer together than this is taken for one object, such as two boxes around it."""
CELL_M: Final = 2 * TWIN_M
"""The side of a cell of `LandmarkGrid`, so that a query reads four cells."""
CROWD_MAX: Final = 32
"""Maximum landmarks of one class in a cell that are compared in pairs. Those of a fuller cell have no twins."""


class LandmarkGrid:
    """Landmarks by their ids, indexed by frame, class and place."""

    def __init__(self) -> None:
        self.cells: dict[Cell, dict[str, Landmark]] = {}

    def add(self, object_id: str, landmark: Landmark) -> None:
        """Add a landmark."""
        self.cells.setdefault(cell_of(landmark), {})[object_id] = landmark

    def remove(self, object_id: str, landmark: Landmark) -> None:
        """Remove a landmark that the grid has."""
        del self.cells[cell := cell_of(landmark)][object_id]
        if not self.cells[cell]:
            del self.cells[cell]

    def near(self, frame: str, kind: str, place: Point) -> Iterator[tuple[str, Landmark]]:
        """Yield the landmarks of a class within `TWIN_M` of a place, except those of crowded cells."""
        columns, rows = ({(at_m - TWIN_M) // CELL_M, (at_m + TWIN_M) // CELL_M} for at_m in place)
        for column, row in product(columns, rows):
            members = self.cells.get((frame, kind, column, row), {})
            for object_id, landmark in members.items() if len(members) <= CROWD_MAX else ():
                if math.dist(place, landmark.position) <= TWIN_M:
                    yield object_id, landmark

    def around(self, cells: Iterable[Cell]) -> dict[str, Landmark]:
        """Return the landmarks in some cells and in those next to them."""
        wider = {
            (frame, kind, column + i, row + j)
            for frame, kind, column, row in cells
            for i, j in product((-1, 0, 1), repeat=2)
        }
        return {
            key: one for cell in wider & self.cells.keys() for key, one in self.cells[cell].items()
        }

    def twins_of(self, object_id: str, landmark: Landmark) -> dict[str, Landmark]:
        """Return the other landmarks that may be the same object as this one."""
        if len(self.cells.get(cell_of(landmark), ())) > CROWD_MAX:
            return {}
        return {
            key: other
            for key, other in self.near(landmark.frame, landmark.kind, landmark.position)
            if are_twins((object_id, landmark), (key, other))
        }


def cell_of(landmark: Landmark) -> Cell:
    """Return a landmark's cell in a `LandmarkGrid`."""
    x, y = landmark.position
    return landmark.frame, landmark.kind, x // CELL_M, y // CELL_M


def are_twins(one: tuple[str, Landmark], other: tuple[str, Landmark]) -> bool:
    """Return whether two landmarks of one class, each with its id, may be the same object."""
    (one_id, first), (other_id, second) = one, other
    # Releases up to 0.16.0 have stored no neighbours, so only a short distance shows that two of theirs are one.
    limit_m = SAME_PLACE_M if first.beside is None and second.beside is None else TWIN_M
    return (
        one_id != other_id
        and math.dist(first.position, second.position) <= limit_m
        and one_id not in (second.beside or ())
        and other_id not in (first.beside or ())
    )


def objects_among(seeds: Mapping[str, Landmark], *grids: LandmarkGrid) -> list[list[str]]:
    """Group some landmarks, and all that a chain of twins leads to, into objects. Each begins with its senior id.

    All landmarks of an object are twins of each other. Those with the fewest twins choose first, and then the nearest,
    so two pairs that a pose's error has shifted against each other make two objects, and not three.
    """
    landmarks, twins, queue = dict(seeds), dict[str, set[str]](), list(seeds)
    for object_id in queue:
        found = {
            key: twin
            for grid in grids
            for key, twin in grid.twins_of(object_id, landmarks[object_id]).items()
        }
        twins[object_id] = set(found)
        queue += found.keys() - landmarks.keys()
        landmarks |= found
    pairs = sorted(
        (
            min(len(twins[one]), len(twins[other])),
            round(math.dist(landmarks[one].position, landmarks[other].position), 2),
            seniority(one), seniority(other), one, other,
        )
        for one in twins
        for other in twins[one]
        if seniority(one) < seniority(other)
    )  # fmt: skip
    objects = {object_id: [object_id] for object_id in twins}
    for *_, one, other in pairs:
        if all(twins[member].issuperset(objects[other]) for member in objects[one]):
            joined = sorted(objects[one] + objects[other], key=seniority)
            objects |= dict.fromkeys(joined, joined)
    return [members for object_id, members in objects.items() if members[0] == object_id]
