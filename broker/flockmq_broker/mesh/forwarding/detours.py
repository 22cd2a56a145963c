"""Finds the links of a large fleet that need not announce reliable bundles, because other links repair a tree as fast.

A *detour* of a link is a common neighbour of its ends, with a smaller id than both and a short link to each. A link
with two detours is *redundant*. Each end names its candidates, so both decide alike and need no map of the mesh.

Order the links by their greater id, and then by their smaller one. A detour's links come before the link itself, so by
induction two links that are not redundant cross each cut that a redundant one does. In any graph, the devices behind a
silent link or device therefore still hear of what they miss promptly. A complete graph of n devices keeps 2n - 3 such
links, and a graph without triangles keeps all. If several links fail at once, announcements of heartbeats and digests
remain, which cross all links.

Source of the idea: Toussaint, The Relative Neighbourhood Graph of a Finite Planar Set (1980).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.forwarding.uplink_plan import DETOUR_MS
from flockmq_broker.mesh.wire.control import DETOURS_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.link_role import LinkRole
    from flockmq_broker.mesh.link.peer import Peer

DETOURS_NEEDED: Final = 2
"""The number of two-hop alternative paths (detours) that make a link redundant. One is not enough: its failure may be
the reason why a bundle is missing, and another must then announce that bundle."""


def near_names(device: str, peers: list[Peer]) -> list[str]:
    """Return the sorted ids of the neighbours that have a short link, and a smaller id than this device."""
    return sorted([peer.name for peer in peers if peer.name < device and is_short(peer)])


def candidates_for(name: str, near: list[str]) -> tuple[str, ...]:
    """Return the devices in `near` that may offer a two-hop path to the neighbour `name`; none if there are too few."""
    names = [other for other in near[:DETOURS_MAX] if other < name]
    return tuple(names) if len(names) >= DETOURS_NEEDED else ()


def is_redundant(role: LinkRole) -> bool:
    """Return whether both ends of a link have named enough common neighbours as detours."""
    return len(set(role.sent.detours).intersection(role.received.detours)) >= DETOURS_NEEDED


def is_short(peer: Peer) -> bool:
    """Return whether a link is direct, and quick enough to replace another."""
    rtt_ms = peer.role.rtt_ms
    return peer.window.is_paced and rtt_ms is not None and rtt_ms <= DETOUR_MS
