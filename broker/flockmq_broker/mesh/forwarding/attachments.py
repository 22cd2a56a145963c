"""Agrees on the role of each link with its neighbour, and replaces a leaf's uplink when it fails.

`uplink_plan.py` chooses the roles. A link is a spare only if another path joins its ends. A device whose other links
are all spares has nobody to relay or announce to, and one that is the only way between two parts relays like any other.
Digests also cross spares, so no reliable bundle depends on these decisions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.ticks import next_tick_ns
from flockmq_broker.mesh.forwarding.backups import backed_up_origins, clean_links, unbeaten_links
from flockmq_broker.mesh.forwarding.detours import candidates_for, is_redundant, near_names
from flockmq_broker.mesh.forwarding.uplink_plan import Plan, plan_wired, plan_wireless
from flockmq_broker.mesh.limits import MS, WORK_REQUEST
from flockmq_broker.mesh.link.link_role import (
    ALL_LANES,
    ORDINARY,
    SPARE,
    UNKNOWN,
    UPLINK,
    WIRED,
    WIRELESS,
)
from flockmq_broker.mesh.link.shared_frames import AwaitedLanes
from flockmq_broker.mesh.wire.control import Attachment
from flockmq_broker.mesh.wire.fanout import has_limited_fanout

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.forwarding.muting import Muting
    from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle

ANSWER_MS: Final = 80
"""How long an uplink may take to answer a probe, in addition to its round trip. Failover must finish before the report
at 400 ms, the last that can prevent a command's fallback at 500 ms. A value is only overdue after 250 ms, and the spare
link needs another round trip to answer."""
PROBE_MS: Final = 150
"""The minimum time between probes of an uplink. It allows one per report at 5 Hz, and one per two reports at 10 Hz."""
QUIET_MS: Final = 200
"""The silence after which an uplink is probed at the next tick. In a busy fleet, it carries a frame every tick."""
BURST_PINGS: Final = 3
"""How often a link's first measurement is repeated at once, as with NTP's iburst. Otherwise one delayed answer would
decide the roles until the next measurement, 5 s later."""


class Attachments:
    """Negotiates whether each of a device's links is ordinary, an uplink or a spare, and replaces failed uplinks."""

    def __init__(self, state: MeshState, tree: BroadcastTrees, muting: Muting) -> None:
        self._state, self._tree, self._muting = state, tree, muting
        self._awaited = AwaitedLanes(muting.readers)
        self.medium = UNKNOWN
        self.uplinks: list[Peer] = []
        """This device's uplinks, one per wired backbone. The backbone with the most neighbours comes first."""
        self.needs_review = False
        """Whether the roles of the links must be decided again at the end of this turn."""
        self.overdue_watchers: list[Callable[[], None]] = []
        """The callbacks that run when an uplink fails to answer a probe in time."""
        self._has_spares = False
        self._lifeline: Peer | None = None
        self._clean_links: tuple[str, ...] = ()

    def on_hello(self, peer: Peer, medium: int) -> None:
        """Store the medium that a neighbour's hello states."""
        peer.role.medium, self.needs_review = medium, True

    def on_record(self, peer: Peer, record: Attachment, now_ns: int) -> None:
        """Store a neighbour's ATTACHMENT record, unless a later one has overtaken it.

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
        """On a wireless device, treat a regular ping as a liveness probe whose answer is awaited."""
        if self.medium == WIRELESS:
            self._expect_answer(peer, now_ns)

    def _expect_answer(self, peer: Peer, now_ns: int) -> None:
        role = peer.role
        role.probed_ns = now_ns
        if role.asked_ns is None:
            role.asked_ns, self._state.timers_changed = now_ns, True

    def on_pong(self, peer: Peer) -> None:
        """Update a link's minimum round trip. If link roles depend on it, first take a burst of measurements."""
        has_roles = self.medium in {WIRED, WIRELESS} and peer.window.is_paced
        if has_roles and peer.role.burst_pings < BURST_PINGS:
            peer.role.burst_pings += 1
            peer.send_ping(peer.last_received_ns)
            return
        if peer.lateness.is_late and peer.role.rtt_ms is not None:
            return  # a late neighbour is no further away than before
        rtt_ms = (peer.window.least_rtt_ns + MS // 2) // MS
        if rtt_ms != peer.role.rtt_ms:
            peer.role.rtt_ms, self.needs_review = rtt_ms, True

    def on_frame_received(self, peer: Peer) -> None:
        """Record that a probed neighbour has sent a frame, so that its link is not overdue."""
        role = peer.role
        role.asked_ns, self._state.timers_changed = None, True
        if role.is_overdue:
            role.is_overdue, self.needs_review = False, True

    def probe(self, now_ns: int) -> None:
        """Ask the uplinks for a sign of life."""
        for peer in self.uplinks:
            if peer.role.asked_ns is None and now_ns - peer.role.probed_ns >= PROBE_MS * MS:
                self._ping(peer, now_ns)

    def on_own_bundle(self, stored: EncodedBundle, now_ns: int) -> None:
        """Probe the uplinks when this device sends a latest value that a device behind them reads."""
        header = stored.header
        if (
            header.topics
            and has_limited_fanout(header)
            and not self.uplinks[0].mutes.covers(header)
        ):
            self.probe(now_ns)

    def on_new_bundle(self, stored: EncodedBundle) -> None:
        """Check whether this leaf reads another device's bundle, so that uplinks must not batch its lane."""
        if self._awaited.hear(stored):
            self.needs_review = True

    def forget_unread(self) -> None:
        """Allow batching again on the lanes that this leaf no longer reads."""
        if self._awaited.forget_unread():
            self.needs_review = True

    def check_links(self, now_ns: int) -> None:
        """Have the neighbours told if this device's links have begun or ceased to be clean."""
        if self.medium != UNKNOWN and self._find_clean_links(now_ns) != self._clean_links:
            self.needs_review = True

    def _find_clean_links(self, now_ns: int) -> tuple[str, ...]:
        state = self._state
        return clean_links(state.peers.values(), now_ns) if state.fleet_size.is_small else ()

    def next_ns(self) -> int | None:
        """Return when `handle_timer` may find a link quiet or overdue; None if neither can happen."""
        if self._lifeline is not None:
            return self._due_ns(self._lifeline)
        due = [at_ns for peer in self.uplinks if (at_ns := self._due_ns(peer)) is not None]
        return min(due) if due else None

    def _due_ns(self, peer: Peer) -> int | None:
        """Return when a link's unanswered probe becomes overdue, or when its next probe is due; otherwise None."""
        role = peer.role
        if role.asked_ns is not None:
            # One slow answer raises the smoothed round trip for a minute. A relay that splits too soon loses nothing.
            rtt_ns = peer.window.least_rtt_ns if peer is self._lifeline else peer.rtt_ns or 0
            return None if role.is_overdue else role.asked_ns + ANSWER_MS * MS + rtt_ns
        if (role.sent.use == UPLINK and self._has_spares) or peer is self._lifeline:
            return next_tick_ns(peer.last_received_ns + QUIET_MS * MS)
        return None

    def handle_timer(self, now_ns: int) -> None:
        """Probe quiet uplinks, or a wired device's only link to its root, and mark links that do not answer in time."""
        lifelines = () if self._lifeline is None else (self._lifeline,)
        for peer in self._state.peers.values() if self.medium == WIRELESS else lifelines:
            if (at_ns := self._due_ns(peer)) is None or now_ns < at_ns:
                continue
            if peer.role.asked_ns is None:
                self._ping(peer, now_ns)
                continue
            peer.role.is_overdue = self.needs_review = True
            if peer in self.uplinks:
                self._probe_spares(now_ns)
                for watcher in self.overdue_watchers:
                    watcher()

    def _ping(self, peer: Peer, now_ns: int) -> None:
        peer.send_ping(now_ns)
        self._expect_answer(peer, now_ns)

    def _probe_spares(self, now_ns: int) -> None:
        """Count the spares as overdue until they answer, since the whole radio may have stalled.

        Otherwise the former uplink could stop pushing before the new one has learnt its role.
        """
        for peer in self._state.peers.values():
            if peer.role.use == SPARE and peer.role.medium == WIRED:
                self._ping(peer, now_ns)
                peer.role.is_overdue = True

    def review(self, now_ns: int) -> None:
        """Decide the role of every link anew, and tell the neighbours what has changed."""
        self.needs_review = False
        if self.medium == UNKNOWN:
            return
        everyone = list(self._state.peers.values())
        peers = [peer for peer in everyone if peer.hello is not None and peer.role.medium]
        if self.medium == WIRED:
            plan = plan_wired(self._state.device, peers)
        else:
            plan = plan_wireless(peers) if self.medium == WIRELESS else Plan()
        spares = list(plan.uses.values()).count(SPARE)
        awaited = ALL_LANES if len(everyone) > 1 + spares else self._awaited.lanes
        self.uplinks, self._has_spares, self._state.timers_changed = plan.uplinks, spares > 0, True
        self._lifeline = plan.lifeline
        ordinary = [p for p in peers if not (p.name in plan.uses or p.role.received.use)]
        near = near_names(self._state.device, ordinary) if self._state.fleet_size.is_large else []
        clean = self._clean_links = self._find_clean_links(now_ns)
        links = {peer.name: peer.role.received.clean_links for peer in peers}
        links[self._state.device] = clean
        changed = []
        for peer in peers:
            role, use = peer.role, plan.uses.get(peer.name, ORDINARY)
            detours = candidates_for(peer.name, near)
            named = unbeaten_links(clean, peer, self._state.peers)
            _tell(peer, plan, use, awaited if use == UPLINK else 0, detours, named)
            role.is_redundant = is_redundant(role)
            role.backed_up = backed_up_origins(self._state.device, peer.name, links)
            if plan.distance_ms is not None and role.received.distance_ms is not None:
                role.keeps_withheld = peer.window.is_paced
            if (agreed := max(use, role.received.use)) != role.use:
                changed.append((peer, role.use))
                role.use = agreed
        for peer, former in changed:
            self._on_new_role(peer, former, now_ns)

    def _on_new_role(self, peer: Peer, former: int, now_ns: int) -> None:
        state = self._state
        self._muting.needs_review = True
        self._tree.on_new_role(peer)
        if peer.role.use == SPARE:
            state.routes.forget_peer(peer.name)
        elif former == SPARE:
            # The digest repairs the reliable bundles that the former uplink has not passed on.
            state.counters["spares_used"] += 1
            peer.progress.schedule_digest()
            state.timers_changed = True
            if peer in self.uplinks:
                state.origin.sampler.hurry_all()
                self.probe(now_ns)


def _tell(
    peer: Peer, plan: Plan, use: int, awaited: int, detours: tuple[str, ...], clean: tuple[str, ...]
) -> None:
    """Update and send a neighbour's ATTACHMENT. A mere change of distance is frequent, and waits for the next PONG."""
    sent, root = peer.role.sent, plan.roots.get(peer.name, "")
    before = (sent.root, sent.hops, sent.use, sent.awaited, sent.distance_ms is None, sent.detours)
    has_changed = before != (root, plan.hops, use, awaited, plan.distance_ms is None, detours)
    has_changed = has_changed or sent.clean_links != clean
    if has_changed or sent.distance_ms != plan.distance_ms:
        peer.role.sent = Attachment(
            sent.number + 1, root, plan.hops, use, awaited, plan.distance_ms, detours, clean
        )
    if has_changed:
        peer.send(peer.role.sent)
