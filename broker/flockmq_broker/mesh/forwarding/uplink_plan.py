"""Chooses a wireless device's uplinks, and which of its other links *rest*: stay idle as spares, to save airtime.

A link rests only while the path over an uplink is about as fast, and a second path exists in case the uplink fails.

Wired devices that reach each other over short links form a *backbone*. It is named after its *root*, the smallest id,
which they find by distance vector (RIP, RFC 2453). Each device tells its neighbours its *distance*, the round trip to
that root. The sum of two devices' distances is an upper bound of the round trip between them over the backbone.

A backbone may hang on one link, as that of two relays does. If that *lifeline* falls silent, no other link announces
what is missing, since all ways around it rest. So its end that is further from the root probes it like an uplink, and
leaves the backbone while it is overdue. The leaves then see two backbones, and relay between them.

All round trips are the least of the last 20 s, so that a queue or a retransmission changes no role. A link stays
ordinary until it is measured, and if its neighbour names no distance.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.link.link_role import HOPS_MAX, SPARE, UPLINK
from flockmq_broker.mesh.wire.control import DISTANCE_MS_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer

DETOUR_MS: Final = 20
"""The most that a round trip may grow when a link becomes an idle spare, and its traffic takes the uplink. One way,
that is a tenth of the time between two scans."""
HYSTERESIS_MS: Final = 5
"""The margin below DETOUR_MS that a link needs to become a spare. It is an estimate of the jitter of a radio."""
SHORT_MS: Final = DETOUR_MS // 2
"""The longest round trip of a link within a wired backbone. It is half of DETOUR_MS, since the path between two leaves
has at least two links."""


class Plan:
    """A device's distance from its backbone's root, and the roles that it wants for its links. Both start unset."""

    def __init__(self) -> None:
        self.hops = HOPS_MAX
        self.distance_ms: int | None = None
        self.roots: dict[str, str] = {}
        """For each neighbour whose link may become a spare: the root of the backbone that then connects the two."""
        self.uses: dict[str, int] = {}
        """The role that this device wants for each link, UPLINK or SPARE, by neighbour. Ordinary links are left out."""
        self.uplinks: list[Peer] = []
        self.lifeline: Peer | None = None
        """A wired device's only link towards its backbone's root, if wireless leaves are attached to the device."""


def plan_wired(device: str, peers: list[Peer]) -> Plan:
    """Find the root of a wired device's backbone, and return a plan that offers this backbone to all neighbours."""
    best, wired = (device, 0, 0), []
    for peer in _measured(peers):
        offer = peer.role.received
        is_fit = _rtt_ms(peer) <= SHORT_MS and not peer.role.is_overdue
        if is_fit and offer.hops + 1 < HOPS_MAX and offer.root != device:
            best = min(best, (offer.root, offer.hops + 1, _distance_over_ms(peer)))
            wired.append(peer)
    plan = Plan()
    root, plan.hops, plan.distance_ms = best
    plan.roots = {peer.name: root for peer in peers}
    # A neighbour that is no further from the root than this device does not depend on it (RFC 5286).
    ways = [p for p in wired if p.role.received.root == root and p.role.received.hops <= plan.hops]
    if len(ways) == 1 and any(peer.role.received.use for peer in peers):
        plan.lifeline = ways[0]
    return plan


def plan_wireless(peers: list[Peer]) -> Plan:
    """Choose a wireless device's uplink into each backbone, and the links that can stay idle as spares."""
    plan, measured = Plan(), _measured(peers)
    for members in _backbones(peers):
        uplink = _best_uplink(members)
        distance_ms = _distance_over_ms(uplink)
        spares = [
            member for member in members if member is not uplink and _may_rest(member, distance_ms)
        ]
        if not spares and len(peers) > 1:
            continue
        plan.uplinks.append(uplink)
        plan.uses.update({spare.name: SPARE for spare in spares})
        plan.uses[uplink.name] = UPLINK
        # The uplink answers if any member does, so a spare that answers is a second path.
        if plan.distance_ms is None and any(not spare.role.is_overdue for spare in spares):
            plan.distance_ms = distance_ms
            _rest_links_to_leaves(plan, measured, uplink)
    return plan


def _rest_links_to_leaves(plan: Plan, peers: list[Peer], uplink: Peer) -> None:
    """Offer to make a link to another leaf a spare if the uplinks are about as fast. Both ends must make the offer."""
    root, distance_ms = uplink.role.received.root, _distance_over_ms(uplink)
    for peer in peers:
        if peer.role.received.hops >= HOPS_MAX and _may_rest(peer, distance_ms):
            plan.roots[peer.name] = root
            if peer.role.received.root == root:
                plan.uses[peer.name] = SPARE


def _backbones(peers: list[Peer]) -> list[list[Peer]]:
    """Group the wired neighbours by backbone, the largest first. Omit those much slower to reach than the nearest."""
    nearest_ms = min([_rtt_ms(peer) for peer in peers if peer.role.rtt_ms is not None], default=0)
    by_root: dict[str, list[Peer]] = {}
    for peer in _measured(peers):
        if peer.role.received.hops < HOPS_MAX and _rtt_ms(peer) <= nearest_ms + DETOUR_MS:
            by_root.setdefault(peer.role.received.root, []).append(peer)
    by_size = sorted([(-len(members), root) for root, members in by_root.items()])
    return [by_root[root] for _, root in by_size]


def _best_uplink(members: list[Peer]) -> Peer:
    """Return the best link into a backbone: one that answers, then the present uplink, then the shortest path."""
    ranks = [
        (peer.role.is_overdue, peer.role.sent.use != UPLINK, _distance_over_ms(peer))
        for peer in members
    ]
    return members[ranks.index(min(ranks))]


def _may_rest(peer: Peer, distance_ms: int) -> bool:
    """Return whether a link may be a spare, because the path over the backbone is about as fast."""
    detour_ms = distance_ms + (peer.role.received.distance_ms or 0) - _rtt_ms(peer)
    return detour_ms <= DETOUR_MS - (0 if peer.role.use else HYSTERESIS_MS)


def _measured(peers: list[Peer]) -> list[Peer]:
    """Return the neighbours with a known round trip and root distance. Unpaced links, e.g. via hubs, distort these."""
    return [
        peer
        for peer in peers
        if peer.window.is_paced
        and peer.role.rtt_ms is not None
        and peer.role.received.distance_ms is not None
    ]


def _rtt_ms(peer: Peer) -> int:
    return peer.role.rtt_ms or 0


def _distance_over_ms(peer: Peer) -> int:
    return min(_rtt_ms(peer) + (peer.role.received.distance_ms or 0), DISTANCE_MS_MAX)
