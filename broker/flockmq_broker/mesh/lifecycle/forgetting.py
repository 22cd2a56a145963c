"""Removes departed origins from all tables of the mesh. `departures.py` decides which origins those are."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.bundle import PRIORITIES

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState


def forget_departed(state: MeshState, now_ns: int) -> list[str]:
    """Forget the origins that have long been silent, and return their names. Their retained values stay."""
    total, clock = state.streams.count(), state.clock.read(now_ns)
    if not state.departures.is_due(total, clock):
        return []
    streams = Counter(origin for origin, _ in (*state.streams.reliable, *state.streams.best_effort))
    waiting = [name for name, stream in state.streams.reliable.items() if stream.waiting]
    unsettled = [origin for origin, _ in (*waiting, *state.holes.by_stream)]
    for origin in (state.device, *state.peers, *unsettled):
        streams.pop(origin, None)
    origins = state.departures.choose(streams, total, clock)
    if origins:
        state.counters["origins_forgotten"] += len(origins)
        state.departures.forget(origins, state.changes)
        state.log.forget(set(origins))
        for origin in origins:
            _forget_origin(state, origin)
        for peer in state.peers.values():
            peer.progress.send_full_digest()  # no other digest can remove a stream
    return origins


def _forget_origin(state: MeshState, origin: str) -> None:
    for lane in range(2 * PRIORITIES):
        stream = (origin, lane)
        state.vector.forget(stream)
        state.repair.forget(stream)
        state.forks.forget(stream)
        state.loss_counts.forget(stream)
    state.streams.forget_origin(origin)
    state.routes.forget(origin)
    state.origin_clocks.forget(origin)
    state.former_peers.forget(origin)
