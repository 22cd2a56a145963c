"""Vectors, which say how far a device has come in the streams of the mesh, and marks that tie them to a count.

Devices deliver the messages of different origins in different orders. So a count or a position in the log means nothing
to another device, but a vector does. No clock is involved, and there is no I/O.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple, TypeAlias

from flockmq_broker.server.migration.limits import MARKS_PARTS

__all__ = ["Mark", "Marks", "Vector", "covers"]

Vector: TypeAlias = dict[tuple[str, int], tuple[int, int]]
"""By origin and lane: incarnation and sequence of the last bundle that was delivered."""


def covers(vector: Vector, other: Vector) -> bool:
    """Return whether a vector includes all bundles of another one. Sequence 0 stands for none."""
    return all(vector.get(stream, (0, 0)) >= at for stream, at in other.items() if at[1])


class Mark(NamedTuple):
    """All messages up to the vector have numbers up to `number`, and all others higher ones."""

    number: int
    vector: Vector
    at_s: float


class Marks:
    """The marks in a backlog, the oldest first. They are sparser the longer it is."""

    def __init__(self) -> None:
        self.all: deque[Mark] = deque()

    def add(self, mark: Mark) -> None:
        """Add the newest mark, in place of the last one if that is close to the one before it."""
        marks = self.all
        if marks and mark.number == marks[-1].number:
            return
        if len(marks) > 1:
            apart = marks[-1].number - marks[-2].number
            if apart * MARKS_PARTS < mark.number - marks[0].number:
                marks.pop()
        marks.append(mark)

    def take_upto(self, number: int) -> Mark | None:
        """Remove the marks up to a number, and return the last of them."""
        last = None
        while self.all and self.all[0].number <= number:
            last = self.all.popleft()
        return last

    def take_covered(self, vector: Vector) -> Mark | None:
        """Remove the marks that a vector covers, and return the last of them."""
        last = None
        while self.all and covers(vector, self.all[0].vector):
            last = self.all.popleft()
        return last
