"""Forwards bundles: asks `decision.py` what each link gets, and then pushes, announces, copies or holds them back."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.ticks import nearest_tick_ns
from flockmq_broker.mesh.forwarding import decision
from flockmq_broker.mesh.forwarding.decision import ANNOUNCE, BATCH, COPY, HOLD_BACK, PUSH, SKIP
from flockmq_broker.mesh.limits import (
    BACKLOG_MS,
    GRAFT_PRUNE_ORIGINS_MAX,
    IHAVE_DELAY_MS,
    IHAVE_ENTRIES_MAX,
    IHAVE_TELEMETRY_ALONE_MS,
    IHAVE_TELEMETRY_DELAY_MS,
    MS,
)
from flockmq_broker.mesh.tables.recent_bundles import RecentBundles
from flockmq_broker.mesh.wire.bundle import RELIABLE, TELEMETRY_PRIORITY
from flockmq_broker.mesh.wire.control import GraftPrune, IHave
from flockmq_broker.mesh.wire.fanout import UPDATE
from flockmq_broker.mesh.wire.frame import RESENT
from flockmq_broker.mesh.wire.traffic_classes import is_timely

if TYPE_CHECKING:
    from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle

_BEST_EFFORT_TELEMETRY_LANE: Final = TELEMETRY_PRIORITY << 1
UPDATES_KEPT_MS: Final = 700
"""A flooded bundle takes along its origin's updates of this period. The tree has delivered or repaired older ones."""
UPDATES_BYTES_MAX: Final = 128 * 1024
"""The limit for the updates that are kept of one origin, which is about 500 single moves."""
COPY_DELAY_MS: Final = 50
"""How long the copy of an update waits to join another frame. Among nine simulated rovers at 10 % loss, copies then
take no more packets than announcements and repairs would; sent at once, they take a quarter more."""
COPIED_BYTES_MAX: Final = 4 * 1024
"""An origin's updates are copied only while those of UPDATES_KEPT_MS are no larger than this, which is 15 single moves.
Copies of more would need packets of their own, and could fill a channel that all links share."""
QUICK_RTT_MS: Final = 10
"""The round trip below which an early announcement cannot overtake its bundle by much. An estimate."""


class Forwarder:
    """Queues bundles and Plumtree's messages for the neighbours."""

    def __init__(self, state: MeshState, tree: BroadcastTrees) -> None:
        self._state, self._tree = state, tree
        self._updates: dict[str, RecentBundles] = {}
        """By origin: its recent obstacle updates that took only the tree. Its next flooded bundle takes them along."""

    def forward(self, stored: EncodedBundle, now_ns: int, sender: Peer | None = None) -> None:
        """Pass a new bundle on to all neighbours except its sender (Plumtree's EagerPush and LazyPush)."""
        state, origin = self._state, stored.header.origin
        bundle = decision.BundleClass(stored, sender, now_ns)
        if bundle.is_flooded:
            bundle.is_relayed_in_large_fleet = state.fleet_size.is_large and origin != state.device
            if origin in self._updates:
                self._push_updates(bundle, now_ns)
        elif bundle.mark == UPDATE and bundle.is_reliable:
            bundle.is_small_update = self._note_update(stored, now_ns) <= COPIED_BYTES_MAX
        if bundle.is_timely:
            self._tree.note_timely(stored.header, bundle.mark, now_ns)
        decide = decision.for_reliable if bundle.is_reliable else decision.for_best_effort
        lazy = self._tree.lazy.get(origin, ())
        announced: list[Peer] = []
        for name, peer in state.peers.items():
            if peer is sender or peer.hello is None:
                continue
            action = decide(bundle, peer, name in lazy)
            if action == PUSH:
                peer.outbox.add(stored)
            elif action == SKIP:
                continue
            elif action == ANNOUNCE:
                announced.append(peer)
            elif action == BATCH:
                if due_ns := peer.shared_frame.add(stored, now_ns):
                    state.wake_by(due_ns)
            elif action == COPY:
                self._copy_later(peer, stored, now_ns)
            else:
                peer.role.withheld.add(stored, now_ns)
                if action != HOLD_BACK:  # ANNOUNCE_AND_HOLD_BACK
                    announced.append(peer)
        if announced:
            self._announce_later(announced, bundle, now_ns)

    def forget_origin(self, origin: str) -> None:
        """Drop the updates of a departed origin."""
        self._updates.pop(origin, None)

    def _note_update(self, stored: EncodedBundle, now_ns: int) -> int:
        """Remember an update, and return the size of its origin's recent ones."""
        origin = stored.header.origin
        if origin not in self._updates:
            self._updates[origin] = RecentBundles(UPDATES_KEPT_MS, UPDATES_BYTES_MAX)
        self._updates[origin].add(stored, now_ns)
        return self._updates[origin].size_bytes or stored.weight_bytes  # 0 if it was too large

    def _push_updates(self, flood: decision.BundleClass, now_ns: int) -> None:
        """Push an origin's recent updates ahead of its flooded bundle."""
        origin = flood.stored.header.origin
        updates = self._updates.pop(origin).take(None, now_ns)
        lazy = self._tree.lazy.get(origin, ())
        for name, peer in self._state.peers.items():
            action = decision.for_updates_before(flood, peer, name in lazy)
            if action == PUSH and peer is not flood.sender:
                for stored in updates:
                    peer.push_if_missing(stored)

    def _copy_later(self, peer: Peer, stored: EncodedBundle, now_ns: int) -> None:
        """Queue an update in place of its announcement."""
        due_ns = now_ns + COPY_DELAY_MS * MS
        peer.announcements.copies.add(stored, now_ns)
        if peer.announcements.queue(stored.stream, stored.header, stored.hops, now_ns, due_ns):
            self._state.wake_by(due_ns)

    def _announce_later(self, peers: list[Peer], bundle: decision.BundleClass, now_ns: int) -> None:
        """Queue the announcement of a bundle. It waits for others until a tick, which halves the frames of a fleet.

        Of two neighbours the one with the smaller id sends first. That often saves the other's announcement, and halves
        the losses around an overloaded relay. The announcement of an update joins any earlier frame, which saves a
        tenth of the frames. In a small fleet, so does that of a timely bundle, such as a pose, on a quick link. On a
        slow link it would make a tree that is merely slow look broken sooner.
        """
        stored = bundle.stored
        stream, header, hops = stored.stream, stored.header, stored.hops
        is_telemetry = stream[1] == _BEST_EFFORT_TELEMETRY_LANE
        alone_ns = IHAVE_TELEMETRY_ALONE_MS * MS if is_telemetry else 0
        first_ns = second_ns = now_ns
        if hops != RESENT:
            wait_ns = (IHAVE_TELEMETRY_DELAY_MS if is_telemetry else IHAVE_DELAY_MS) * MS
            first_ns = nearest_tick_ns(now_ns + wait_ns)
            second_ns = first_ns + wait_ns // 2
        device, is_update = self._state.device, bundle.mark == UPDATE
        may_join = bundle.is_timely and not is_telemetry and self._state.fleet_size.is_small
        for peer in peers:
            ready_ns = first_ns if device < peer.name else second_ns
            due_ns = ready_ns + alone_ns
            # Waiting a second saves overloaded rovers a quarter of their frames, and lagging ones some delay.
            if peer.is_backlogged or (peer.lateness.is_late and self._state.fleet_size.is_large):
                ready_ns = due_ns = now_ns + BACKLOG_MS * MS
            elif is_update or (may_join and 0 < (peer.rtt_ns or 0) < QUICK_RTT_MS * MS):
                ready_ns = now_ns
            if peer.announcements.queue(stream, header, hops, ready_ns, due_ns):
                self._state.wake_by(due_ns)

    def queue_announcements(self, peer: Peer, now_ns: int) -> None:
        """Queue the GRAFT, PRUNE and IHAVE messages for a neighbour that are due."""
        queued = peer.announcements
        if queued.tree_changes:
            changes = queued.take_tree_changes()
            for at in range(0, len(changes), GRAFT_PRUNE_ORIGINS_MAX):
                part = changes[at : at + GRAFT_PRUNE_ORIGINS_MAX]
                grafts = [origin for origin, eager in part if eager]
                peer.send(GraftPrune(grafts, [origin for origin, eager in part if not eager]))
        queued.check(now_ns)
        if queued.are_due:
            self._announce(peer, now_ns)

    def _announce(self, peer: Peer, now_ns: int) -> None:
        """Announce the bundles that the neighbour is not known to have, or send the copies that replace that.

        Leaving out the others saves five to twelve rovers 6 to 9 % of their bytes.
        """
        rows, copied, copies = [], {}, peer.announcements.copies
        for stored in copies.take(None, now_ns) if copies.size_bytes else ():
            peer.push_if_missing(stored)
            copied[stored.stream] = stored.position
        for stream, (newest, hops) in peer.announcements.take().items():
            if not stream[1] & RELIABLE and peer.mutes.covers(newest) and is_timely(newest):
                continue  # muted meanwhile: a parent that has skipped the bundle would seem to have failed
            if copied.get(stream) == newest.position:
                continue
            # A later best-effort bundle may be one that the neighbour has muted.
            position = (
                newest.position
                if peer.mutes.keys and not stream[1] & RELIABLE
                else self._tree.position(stream)
            )
            # A new incarnation, as after a step back of the clock, has no bundle to announce yet.
            if position[1] and position > peer.progress.position(stream):
                rows.append((*stream, *position, hops))
        self._state.counters["announced"] += len(rows)
        for at in range(0, len(rows), IHAVE_ENTRIES_MAX):
            peer.send(IHave(rows[at : at + IHAVE_ENTRIES_MAX]))
