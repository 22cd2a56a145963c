"""Knows which streams exist, and each origin's latest incarnation. `streams.py` orders the bundles of one stream."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import INCARNATION_KNOWN_MAX, STREAMS_MAX
from flockmq_broker.mesh.tables.streams import BestEffortStream, ReliableStream
from flockmq_broker.mesh.wire.bundle import PRIORITIES, START

if TYPE_CHECKING:
    from flockmq_broker.mesh.tables.departures import Departures
    from flockmq_broker.mesh.wire.bundle import Position, Stream


class StreamTable:
    """Holds the streams of all origins, at most STREAMS_MAX."""

    __slots__ = ("_departures", "_device", "best_effort", "incarnations", "names", "reliable")

    def __init__(self, device: str, departures: Departures) -> None:
        self._device = device
        self._departures = departures
        self.reliable: dict[Stream, ReliableStream] = {}
        """Reliable streams (QoS 1 and 2): delivered in order, exactly once."""
        self.best_effort: dict[Stream, BestEffortStream] = {}
        """Best-effort streams (QoS 0)."""
        self.incarnations: dict[str, int] = {}
        """By origin: the highest known incarnation."""
        self.names: dict[Stream, Stream] = {}
        """Interned stream names, shared by the vectors of all neighbours."""

    def count(self) -> int:
        """Return the number of all streams."""
        return len(self.reliable) + len(self.best_effort)

    def has_room(self, stream: Stream) -> bool:
        """Return whether a stream is known, or a new stream would stay within STREAMS_MAX."""
        return (
            stream in self.reliable
            or stream in self.best_effort
            or len(self.reliable) + len(self.best_effort) < STREAMS_MAX
        )

    def add_reliable(
        self, stream: Stream, position: Position = START, *, rebuild: bool = False
    ) -> ReliableStream:
        """Add or replace a reliable stream, and return it. With `rebuild`, its history is still to be fetched."""
        reliable = self.reliable[stream] = ReliableStream(position, rebuild=rebuild)
        return reliable

    def renumber_own(self, stream: Stream, position: Position) -> None:
        """Move an own stream to the position that its last bundle has got in a new incarnation."""
        self.reliable[stream].position = position

    def add_best_effort(self, stream: Stream) -> BestEffortStream:
        """Add a best-effort stream, and return it."""
        best_effort = self.best_effort[stream] = BestEffortStream()
        return best_effort

    def note_incarnation(self, origin: str, incarnation: int) -> None:
        """Record an origin's incarnation. A full table evicts its oldest entry, which stream positions can supply."""
        if incarnation > self.incarnations.get(origin, 0):
            if origin not in self.incarnations and len(self.incarnations) >= STREAMS_MAX:
                del self.incarnations[next(iter(self.incarnations))]
            self.incarnations[origin] = incarnation

    def known_incarnation(self, origin: str) -> int:
        """Return the highest known incarnation of an origin, within the limit of a hello; 0 for none."""
        incarnation = self.incarnations.get(origin, 0)
        for lane in range(2 * PRIORITIES):
            reliable, best_effort = (
                self.reliable.get((origin, lane)),
                self.best_effort.get((origin, lane)),
            )
            incarnation = max(
                incarnation,
                reliable.position[0] if reliable else 0,
                best_effort.incarnation if best_effort else 0,
            )
        return min(incarnation, INCARNATION_KNOWN_MAX)

    def knows_origin(self, origin: str) -> bool:
        """Return whether an origin is known, or is this device."""
        if origin in self.incarnations or origin == self._device:
            return True
        return self.known_incarnation(origin) > 0

    def may_have_forgotten(self, stream: Stream) -> bool:
        """Return whether a reliable stream is unknown here, perhaps only because its origin was forgotten."""
        return stream not in self.reliable and self._departures.may_have_forgotten(stream[0])

    def forget_origin(self, origin: str) -> None:
        """Remove all streams of an origin, and its incarnation."""
        for lane in range(2 * PRIORITIES):
            stream = (origin, lane)
            self.reliable.pop(stream, None)
            self.best_effort.pop(stream, None)
            self.names.pop(stream, None)
        self.incarnations.pop(origin, None)
