"""Version vectors over the mesh's streams, and checkpoints that map them to local sequence numbers.

Devices deliver the messages of different origins in different orders. So a message count or a log position means
nothing to another device, but a version vector does. This module reads no clock and does no I/O.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from flockmq_broker.optional.migration.limits import CHECKPOINT_DIVISOR

if TYPE_CHECKING:
    from collections.abc import Callable

VersionVector: TypeAlias = dict[tuple[str, int], tuple[int, int]]
"""Version vector. By origin and lane: the incarnation and sequence number of the last delivered bundle."""


def covers(vector: VersionVector, other: VersionVector) -> bool:
    """Return whether `vector` includes all bundles of `other`. Sequence number 0 means no bundle."""
    return all(vector.get(stream, (0, 0)) >= at for stream, at in other.items() if at[1])


class Checkpoint(NamedTuple):
    """Checkpoint that maps a version vector to a local sequence number.

    Exactly the messages that `vector` covers have sequence numbers up to `number`.
    """

    number: int
    vector: VersionVector
    at_s: float


class Checkpoints:
    """The checkpoints of one backlog, oldest first. The longer the backlog, the further apart they are."""

    def __init__(self) -> None:
        self.all: deque[Checkpoint] = deque()

    def add(self, mark: Checkpoint) -> None:
        """Append a checkpoint. It replaces the previous one if that is too close to its own predecessor."""
        marks = self.all
        if marks and mark.number == marks[-1].number:
            return
        if len(marks) > 1:
            distance = marks[-1].number - marks[-2].number
            if distance * CHECKPOINT_DIVISOR < mark.number - marks[0].number:
                marks.pop()
        marks.append(mark)

    def take_upto(self, number: int) -> Checkpoint | None:
        """Remove the checkpoints up to a sequence number, and return the newest of them."""
        last = None
        while self.all and self.all[0].number <= number:
            last = self.all.popleft()
        return last

    def take_covered(self, is_covered: Callable[[VersionVector], bool]) -> Checkpoint | None:
        """Remove the leading checkpoints whose vectors are covered, and return the newest of them."""
        last = None
        while self.all and is_covered(self.all[0].vector):
            last = self.all.popleft()
        return last
