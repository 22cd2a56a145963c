"""Decides whether this device has what a neighbour had when their link came up: retained values and urgent events.

It uses only digests and reconciliation, so it works with neighbours of every release. Other reliable messages are left
out: their backlog may take minutes on a slow link, and the world does not depend on it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.bundle import RELIABLE, START, URGENT_PRIORITY

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState

_URGENT_LANE: Final = URGENT_PRIORITY << 1 | RELIABLE


def caught_up_with(state: MeshState, names: list[str], now_ns: int) -> list[str]:
    """Return those of the named neighbours with which this device has caught up.

    One of the others is asked for a new digest. Asking all would burden a large fleet while it boots.
    """
    peers = [state.peers[name] for name in names if name in state.peers]
    idle = [p for p in peers if p.established and p.digest_request_ns is None]
    if differing := [peer for peer in idle if not peer.exchange.has_converged]:
        min(differing, key=lambda peer: peer.progress.digests_received).request_digest(now_ns)
    return [
        p.name for p in peers if p.exchange.has_converged and not _lacks_events(state, p, now_ns)
    ]


def _lacks_events(state: MeshState, peer: Peer, now_ns: int) -> bool:
    """Return whether a neighbour's digests show urgent bundles that this device is going to fetch."""
    for stream, (position, low_water) in peer.progress.entries.items():
        if stream[1] != _URGENT_LANE or low_water >= position or not position[1]:
            continue
        mine = state.streams.reliable.get(stream)
        if (START if mine is None else mine.position) < position:
            if state.streams.has_room(stream) and not state.streams.may_have_forgotten(stream):
                return True
        elif state.rebuild.is_active and state.rebuild.awaits(stream, peer, now_ns):
            return True
    return False
