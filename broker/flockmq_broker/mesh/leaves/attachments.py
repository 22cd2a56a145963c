"""Decides the role of each link, so that a wireless device is a leaf wherever the mesh stays connected without it.

Wired devices that reach each other over links between wired devices form a *backbone*. It is named after its *root*,
the smallest id, which they find by distance vector (RIP, RFC 2453). Of a wireless device's links into one backbone, one
is its uplink and the others are spares. A link between two wireless devices is a spare while both have an uplink into
the same backbone. All other links stay ordinary.

So a link is a spare only if another path joins its ends. A device whose other links are all spares has nobody to relay
or announce to, and one that is the only way between two parts relays like any other. Digests also cross spares, so no
reliable bundle depends on these decisions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.leaves.link_role import (
    ALL_LANES,
    HOPS_MAX,
    ORDINARY,
    SPARE,
    UNKNOWN,
    UPLINK,
    WIRED,
    WIRELESS,
)
from flockmq_broker.mesh.leaves.shared_frames import AwaitedLanes
from flockmq_broker.mesh.limits import MS, WORK_REQUEST
from flockmq_broker.mesh.wire.control import Attachment
from flockmq_broker.mesh.wire.narrow import is_narrow

if TYPE_CHECKING:
    from flockmq_broker.mesh.interest.muting import Muting
    from flockmq_broker.mesh.peer.peer import Peer
    from flockmq_broker.mesh.spread.log import EncodedBundle
    from flockmq_broker.mesh.spread.tree import BroadcastTrees
    from flockmq_broker.mesh.state import MeshState

__all__ = ["Attachments"]

ANSWER_MS: Final = 80
"""How long an uplink may take to answer a probe, besides a round trip. A value is overdue after 250 ms, a spare takes
another round trip to answer, and the report at 400 ms is the last that can prevent a fallback at 500 ms."""
PROBE_MS: Final = 150
"""The least time between two probes of an uplink: one with each report at 5 Hz, and with every second at 10 Hz."""


class Attachments:
    """The roles of one device's links."""

    def __init__(self, state: MeshState, tree: BroadcastTrees, muting: Muting) -> None:
        self._state, self._tree, self._muting = state, tree, muting
        self._awaited = AwaitedLanes(muting.readers)
        self.medium = UNKNOWN
        self.uplinks: list[Peer] = []
        """This device's uplinks, one for each backbone, that into the backbone with most neighbours first."""
        self.needs_review = False
        """Whether `review` is to be called at the end of this turn."""

    def on_record(self, peer: Peer, record: Attachment, now_ns: int) -> None:
        """Note a neighbour's record, unless a later one has overtaken it.

        Raises:
            InvalidFrameError: The neighbour has sent too many.
        """
        peer.work_budget.charge(WORK_REQUEST, "attachments", now_ns)
        former = peer.role.received
        if record.number > former.number:
            peer.role.received, self.needs_review = record, True
            if record.use != former.use:  # the new role applies to the rest of this frame
                self.review(now_ns)

    def on_ping_sent(self, peer: Peer, now_ns: int) -> None:
        """Expect an answer to a ping."""
        role = peer.role
        role.probed_ns = now_ns
        if role.asked_ns is None and self.medium == WIRELESS:
            role.asked_ns, self._state.timers_changed = now_ns, True

    def on_heard(self, peer: Peer) -> None:
        """Note the first frame since a probe."""
        role = peer.role
        role.asked_ns, self._state.timers_changed = None, True
        if role.is_overdue:
            role.is_overdue, self.needs_review = False, True

    def probe(self, now_ns: int) -> None:
        """Ask the uplinks for a sign of life, because a latest value depends on them."""
        for peer in self.uplinks:
            if peer.role.asked_ns is None and now_ns - peer.role.probed_ns >= PROBE_MS * MS:
                peer.send_ping(now_ns)
                self.on_ping_sent(peer, now_ns)

    def on_own_bundle(self, stored: EncodedBundle, now_ns: int) -> None:
        """Add a probe to a latest value of this device that somebody behind an uplink reads."""
        header = stored.header
        if header.topics and is_narrow(header) and not self.uplinks[0].mutes.covers(header):
            self.probe(now_ns)

    def on_new_bundle(self, stored: EncodedBundle) -> None:
        """Learn from another device's bundle whether this leaf waits for its lane."""
        if self._awaited.hear(stored):
            self.needs_review = True

    def forget_unread(self) -> None:
        """Let the lanes wait again that have lost their reader."""
        if self._awaited.forget_unread():
            self.needs_review = True

    def next_ns(self) -> int | None:
        """Return when `handle_timer` may find an uplink overdue; None if no probe is open."""
        due = [at_ns for peer in self.uplinks if (at_ns := _overdue_ns(peer)) is not None]
        return min(due) if due else None

    def handle_timer(self, now_ns: int) -> None:
        """Mark the links whose probes are overdue."""
        for peer in self._state.peers.values() if self.medium == WIRELESS else ():
            if (at_ns := _overdue_ns(peer)) is not None and now_ns >= at_ns:
                peer.role.is_overdue = self.needs_review = True
                if peer in self.uplinks:
                    self._probe_spares(now_ns)

    def _probe_spares(self, now_ns: int) -> None:
        """Count the spares as overdue until they answer, since the whole radio may have stalled.

        Otherwise the former uplink could stop pushing before the new one has learnt its role.
        """
        for peer in self._state.peers.values():
            if peer.role.use == SPARE and peer.role.medium == WIRED:
                peer.send_ping(now_ns)
                self.on_ping_sent(peer, now_ns)
                peer.role.is_overdue = True

    def review(self, now_ns: int) -> None:
        """Decide the role of every link anew, and tell the neighbours what has changed."""
        self.needs_review = False
        if self.medium == UNKNOWN:
            return
        everyone = list(self._state.peers.values())
        peers = [peer for peer in everyone if peer.hello is not None and peer.role.medium]
        if self.medium == WIRED:
            uses: dict[str, int] = {}
            root, hops = self._nearest_root(peers)
            self.uplinks, awaited = [], 0
        else:
            uses, root = self._choose_uses(peers)
            relays = len(everyone) > 1 + list(uses.values()).count(SPARE)
            hops, awaited = HOPS_MAX, ALL_LANES if relays else self._awaited.lanes
        changed = []
        for peer in peers:
            role, use = peer.role, uses.get(peer.name, ORDINARY)
            sent, lanes = role.sent, awaited if use == UPLINK else 0
            if (sent.root, sent.hops, sent.use, sent.awaited) != (root, hops, use, lanes):
                role.sent = Attachment(sent.number + 1, root, hops, use, lanes)
                peer.send(role.sent)
            if (agreed := max(use, role.received.use)) != role.use:
                changed.append((peer, role.use))
                role.use = agreed
        for peer, former in changed:
            self._on_new_role(peer, former, now_ns)

    def _nearest_root(self, peers: list[Peer]) -> tuple[str, int]:
        """Return the root of this wired device's backbone, and the number of links to it."""
        best = (self._state.device, 0)
        for peer in peers:
            offer = peer.role.received
            if offer.hops + 1 < HOPS_MAX and offer.root != self._state.device:
                best = min(best, (offer.root, offer.hops + 1))
        return best

    def _choose_uses(self, peers: list[Peer]) -> tuple[dict[str, int], str]:
        """Return this wireless device's uplinks and spares, and the root of its first uplink if that answers."""
        # Hubs and steady links answer too slowly for a probe.
        peers = [peer for peer in peers if peer.window.is_paced]
        backbones: dict[str, list[Peer]] = {}
        for peer in peers:
            if peer.role.received.hops < HOPS_MAX:
                backbones.setdefault(peer.role.received.root, []).append(peer)
        by_size = sorted([(-len(members), root) for root, members in backbones.items()])
        self.uplinks = [_best_uplink(backbones[root]) for _, root in by_size]
        reached = [peer.role.received.root for peer in self.uplinks if not peer.role.is_overdue]
        uses = {peer.name: SPARE for members in backbones.values() for peer in members}
        uses.update({peer.name: SPARE for peer in peers if peer.role.received.root in reached})
        uses.update({peer.name: UPLINK for peer in self.uplinks})
        return uses, reached[0] if reached else ""

    def _on_new_role(self, peer: Peer, former: int, now_ns: int) -> None:
        state = self._state
        self._muting.needs_review = True
        self._tree.on_new_role(peer)
        if peer.role.use == SPARE:
            state.routes.forget_peer(peer.name)
        elif former == SPARE:
            # What the former uplink has not passed on is repaired, or repeated as a sample.
            state.counters["spares_used"] += 1
            peer.digest_due = state.timers_changed = True
            if peer in self.uplinks:
                state.origin.sampler.hurry_all()
                self.probe(now_ns)


def _best_uplink(members: list[Peer]) -> Peer:
    """Return the link into a backbone that answers; among several the present uplink, or else the oldest."""
    ranks = [(peer.role.is_overdue, peer.role.sent.use != UPLINK) for peer in members]
    return members[ranks.index(min(ranks))]


def _overdue_ns(peer: Peer) -> int | None:
    role = peer.role
    if role.asked_ns is None or role.is_overdue:
        return None
    return role.asked_ns + ANSWER_MS * MS + (peer.rtt_ns or 0)
