"""The forks of streams that a device knows of. `forks.py` spreads them, and repairs what they have hidden."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import STREAMS_MAX
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Position, Stream

__all__ = ["KnownForks"]


class KnownForks:
    """The latest fork of each stream, and the positions from which this device has entered its incarnations."""

    __slots__ = ("entered_from", "latest")

    def __init__(self) -> None:
        self.latest: dict[Stream, tuple[int, Position]] = {}
        """By stream: the incarnation that has abandoned a branch, and the end of that branch."""
        self.entered_from: dict[Stream, dict[int, Position]] = {}
        """By stream and recent incarnation: up to where earlier bundles were delivered or are in a hole."""

    def forget(self, stream: Stream) -> None:
        """Drop what is known of a forgotten stream."""
        self.latest.pop(stream, None)
        self.entered_from.pop(stream, None)

    def learn(self, stream: Stream, incarnation: int, end: Position) -> bool:
        """Record a fork. Returns whether it is later or longer than the known one."""
        has_room = stream in self.latest or len(self.latest) < STREAMS_MAX
        if not has_room or (incarnation, end) <= self.latest.get(stream, (0, START)):
            return False
        self.latest[stream] = (incarnation, end)
        return True
