"""Answers how far replication has come: what this device has received, and how that compares with its neighbours.

Features outside the mesh wait for these answers. For example, a program does not leave before a neighbour has all its
messages, and a migrating session records the positions up to which it has been served.

What a neighbour has is known from its last digest, which may be old. So some questions also request a new digest, and
their caller asks again later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.delivery.last_arrival import last_arrivals
from flockmq_broker.mesh.lifecycle.catch_up import caught_up_with
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.delivery.delivery import BundleDelivery
    from flockmq_broker.mesh.delivery.last_arrival import Arrival
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Position, Span, Stream


class ReplicationProgress:
    """A view of this device's positions in the reliable streams, and of its neighbours' digests."""

    def __init__(self, state: MeshState, delivery: BundleDelivery) -> None:
        self._state = state
        self._delivery = delivery

    def positions(self) -> dict[tuple[str, int], tuple[int, int]]:
        """Return the position in each reliable stream."""
        return {
            stream: reliable.position for stream, reliable in self._state.streams.reliable.items()
        }

    def holes(self) -> dict[Stream, list[Span]]:
        """Return the ranges below `positions` whose bundles are missing, and are delivered if they turn up."""
        holes = self._state.holes
        return {stream: holes.spans(stream) for stream in holes.by_stream}

    def has_hole(self, stream: Stream, after: Position, upto: Position) -> bool:
        """Return whether a bundle in the range (after, upto] of a stream is missing."""
        return self._state.holes.overlaps(stream, after, upto)

    def history_positions(self) -> dict[tuple[str, int], tuple[int, int]]:
        """Return the position up to which each stream is history, which a device that has just joined skips."""
        return {
            stream: reliable.rebuild_upto
            for stream, reliable in self._state.streams.reliable.items()
        }

    def may_have_forgotten(self, origin: str) -> bool:
        """Return whether an origin may be absent from `positions` although its messages were delivered."""
        return self._state.departures.may_have_forgotten(origin)

    def last_arrivals(self, topic: str) -> Iterator[Arrival | None]:
        """Search for the last messages on a topic that have reached this device; see `delivery/last_arrival.py`."""
        return last_arrivals(self._state, self._delivery, topic)

    def has_values_of(self, name: str, now_ns: int) -> bool:
        """Return whether a neighbour's last digest showed the same retained values. If not, request a new digest."""
        peer = self._state.peers.get(name)
        if peer is None or not peer.progress.digests_received:
            return False
        if peer.exchange.difference:
            peer.request_digest(now_ns)
        return not peer.exchange.difference

    def caught_up_with(self, names: list[str], now_ns: int) -> list[str]:
        """Return those of the named neighbours whose retained values and urgent events this device has."""
        return caught_up_with(self._state, names, now_ns)

    def lags_behind_neighbours(self) -> bool:
        """Return whether a neighbour's digest shows that it holds the next bundle of a stream."""
        state, positions = self._state, self.positions()
        return any(
            position[1] > 0
            and low_water <= positions.get(stream, START) < position
            and not state.streams.may_have_forgotten(stream)
            for peer in state.peers.values()
            for stream, (position, low_water) in peer.progress.entries.items()
        )

    def is_replicated(self, now_ns: int) -> bool:
        """Return whether some neighbour has everything that this device has published.

        Requests a digest from the neighbours that may have caught up since their last one.
        """
        state = self._state
        own = [entry for entry in state.streams.reliable.items() if entry[0][0] == state.device]
        for peer in state.peers.values():
            if peer.established and not peer.outbox.count:
                if all(
                    peer.progress.position(stream) >= reliable.position for stream, reliable in own
                ):
                    return True
                peer.request_digest(now_ns)
        return False
