"""Chooses the one relay that backs up a flood's direct copy, while the links of a small fleet lose no packets.

Each device tells its neighbours which of its links are *clean*. A device that has got a flood straight from its origin
leaves a lazy link out if another relay is the *backup* for it: one with a smaller id, and with clean links to the
origin and to that neighbour, whose own link to the origin is clean too. Of all such relays, the one with the smallest
id finds no other, and sends. So the neighbour gets two copies over separate paths, and no single silent link or device
delays it. A complete graph of n devices carries 2n - 2 copies instead of (n - 1)², and one without triangles keeps all.

A relay that may be quicker than the direct link must not leave its copy out. Two links are quicker than one only if one
of them takes less than half its time, and the end that both share sees that. So a device does not tell a neighbour of
links that take more than twice as long as the neighbour's own.

A device that notices trouble on any link names no clean ones. It then gets a copy from every neighbour, and sends one
to each.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.forwarding.detours import is_short
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.control import DETOURS_MAX

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from flockmq_broker.mesh.link.peer import Peer

UNBEATABLE_RTT_MS: Final = 2
"""The round trip up to which no relay is quicker than a link. Such round trips differ by chance, and a relay needs
about as long to pass a bundle on as it could gain. An estimate."""


def clean_links(peers: Collection[Peer], now_ns: int) -> tuple[str, ...]:
    """Return the sorted ids of the neighbours that have a short, ordinary link; none if any link is in trouble."""
    if any(now_ns < p.loss.until_ns or p.suspended or p.lateness.is_late for p in peers):
        return ()
    return tuple(sorted(p.name for p in peers if not p.role.use and is_short(p))[:DETOURS_MAX])


def unbeaten_links(
    clean: Collection[str], relay: Peer, peers: Mapping[str, Peer]
) -> tuple[str, ...]:
    """Return the clean links that a neighbour is told of: those that no path over its own link can beat."""
    rtt_max_ns = max(2 * relay.window.least_rtt_ns, UNBEATABLE_RTT_MS * MS)
    return tuple(name for name in clean if peers[name].window.least_rtt_ns <= rtt_max_ns)


def backed_up_origins(device: str, name: str, links: Mapping[str, Collection[str]]) -> set[str]:
    """Return the origins whose floods another relay sends to the neighbour `name`.

    `links` has the clean links of this device and of its neighbours.
    """

    def neighbours(of: str) -> set[str]:
        return {other for other in links[of] if of in links.get(other, ())}

    shared = neighbours(name) & neighbours(device)
    return {origin for relay in shared if relay < device for origin in shared & neighbours(relay)}
