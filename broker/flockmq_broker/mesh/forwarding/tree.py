"""Epidemic broadcast trees (Plumtree): pushes bundles to some neighbours, and announces them to the others.

Source: Leitao, Pereira and Rodrigues, "Epidemic Broadcast Trees" (2007), with a tree per origin as in riak_core.

For each origin a neighbour is eager, and is sent its bundles at once, or lazy, and is sent announcements (IHAVE). All
start eager. The neighbour that delivers a bundle first stays eager. One that pushes a duplicate becomes lazy; a PRUNE
makes it treat this device as lazy too. If an announced bundle does not arrive within three round trips, the tree is
broken: GRAFT makes the announcer eager again, and reliable bundles are also requested. When the link to an origin's
parent goes down, all other neighbours are grafted at once, and the duplicates that follow prune the superfluous ones.

Differences from the paper:

- Urgent lanes change no tree, and are flooded over every link unless a bundle's fan-out is limited (`wire/fanout.py`).
- A neighbour that has muted a topic (`muting.py`) is pushed only its samples, and gets no announcements of it.
  So a bundle with limited fan-out changes no tree: it may take another path than a heartbeat, and the two would prune
  both.
- Bundles that were resent on request are announced and not pushed, and change no tree. So after a network split each
  device fetches its history once, from one neighbour.
- Best-effort bundles are announced too, although nobody requests them. Otherwise an origin that only sends heartbeats
  would seem dead when its tree breaks.
- A bundle that a timely one of its origin has overtaken changes no tree: the two may prefer different paths, and would
  prune both. While timely bundles arrive, the tree is slow and not broken, so another path is tried only now and then.
  Links with queues are given more time for that, unless that could delay a robot's scans or commands.
- A leaf's uplink is eager for all origins, and its spares carry only flooded bundles (`attachments.py`).
- Around leaves, a link that becomes eager first repeats the best-effort bundles that it has lately withheld, since a
  receiver drops those that a newer one has overtaken. They count as resent, but are pushed on.
- Announcements are batched for IHAVE_DELAY_MS, and omitted if the neighbour has meanwhile shown that it has the bundle.
  A redundant link (`forwarding/detours.py`) announces reliable bundles only if they were resent.
- A late link (`lag.py`) always carries the bundles of its two ends. In a large fleet, relays do not flood over it,
  and its announcements wait longer.
- Around a lossy link (`link/link_loss.py`), a copy of an update takes the place of its announcement. That saves the
  wait, the request and the graft, whose packets may be lost too. A slow link is spared these copies.
- A stream is delivered in order, so a flooded bundle would wait for an earlier update that is stuck on the tree. It
  therefore takes the origin's recent updates along, over the links that have not carried them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.ticks import TICK_NS, nearest_tick_ns
from flockmq_broker.mesh.forwarding.uplink_plan import SHORT_MS
from flockmq_broker.mesh.limits import (
    BACKLOG_MS,
    GRAFT_PRUNE_ORIGINS_MAX,
    GRAFT_RETRY_MS,
    GRAFT_TIMEOUT_MS,
    IHAVE_DELAY_MS,
    IHAVE_ENTRIES_MAX,
    IHAVE_TELEMETRY_ALONE_MS,
    IHAVE_TELEMETRY_DELAY_MS,
    INCARNATION_KNOWN_MAX,
    MS,
    OPTIMISE_HOPS,
    QUEUEING_FACTOR,
    STREAMS_MAX,
    TREE_ALIVE_MS,
    TREE_TRIAL_MS,
    WORK_GRAFT,
)
from flockmq_broker.mesh.link.link_role import ALL_LANES, SPARE, UPLINK, WIRELESS
from flockmq_broker.mesh.link.shared_frames import may_share_frame
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.tables.recent_bundles import RecentBundles
from flockmq_broker.mesh.wire.bundle import (
    INTEGER_MAX,
    PRIORITIES,
    RELIABLE,
    START,
    TELEMETRY_PRIORITY,
    URGENT_PRIORITY,
    is_device_id,
)
from flockmq_broker.mesh.wire.control import GraftPrune, IHave
from flockmq_broker.mesh.wire.fanout import FULL_FANOUT, UPDATE, has_limited_fanout, mark_of
from flockmq_broker.mesh.wire.frame import RESENT, InvalidFrameError
from flockmq_broker.mesh.wire.traffic_classes import is_timely

if TYPE_CHECKING:
    from flockmq_broker.mesh.admission.name_search import NameSearch
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream

_BEST_EFFORT_TELEMETRY_LANE: Final = TELEMETRY_PRIORITY << 1
"""The lane of best-effort telemetry."""
_NO_PEERS: Final[frozenset[str]] = frozenset()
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


def _is_echo(sender: Peer | None, spare: Peer) -> bool:
    """Return whether a wireless device would only send a bundle from its uplink back into the wired network."""
    return sender is not None and sender.role.sent.use == UPLINK and spare.role.medium != WIRELESS


def _backs_up(peer: Peer, sender: Peer | None, now_ns: int) -> bool:
    """Return whether a lazy link carries an update in place of an announcement. `sender` is None at its origin."""
    if now_ns >= peer.loss.until_ns and (sender is None or now_ns >= sender.loss.until_ns):
        return False
    if peer.role.is_redundant and sender is not None:
        return False
    is_slow = peer.suspended or peer.is_backlogged or peer.lateness.is_late or peer.window.is_busy()
    return peer.window.is_paced and not is_slow


def _repeat_withheld(peer: Peer, origin: str | None) -> None:
    """Send a neighbour the recent bundles that were withheld from it and that it may lack, of one origin or all."""
    for stored in peer.role.withheld.take(origin, peer.last_received_ns):
        # It counts as resent, since an ordinary duplicate would prune the link that has just taken over.
        copy = EncodedBundle(stored.header, stored.head, stored.body, stored.expires_ns, RESENT)
        copy.is_hidden, copy.is_untimed = stored.is_hidden, stored.is_untimed
        _push_if_missing(peer, copy)


def _push_if_missing(peer: Peer, stored: EncodedBundle) -> None:
    if peer.accepts_bundles and stored.position > peer.progress.position(stored.stream):
        peer.outbox.add(stored)


class _MissingBundles:
    """A best-effort stream of which a neighbour has announced bundles that have not arrived."""

    __slots__ = ("announcers", "due_ns", "position")

    def __init__(self, position: Position, due_ns: int) -> None:
        self.position = position
        self.due_ns = due_ns
        self.announcers: list[str] = []


class _TimelyArrivals:
    """Tracks the arrival of an origin's short-lived bundles, which show whether its broadcast tree still works."""

    __slots__ = ("arrived_ns", "is_sampled", "next_trial_ns", "version")

    def __init__(self) -> None:
        self.version = (0, 0)
        """The incarnation and clock of the origin's newest short-lived bundle."""
        self.arrived_ns = 0
        self.is_sampled = False
        """Whether the origin has sent a short-lived bundle on a downsampled topic, which not all neighbours get."""
        self.next_trial_ns = 0
        """When another path from the origin may next be tried, although its short-lived bundles still arrive."""


class BroadcastTrees:
    """The broadcast trees of all origins, as seen by one device."""

    __slots__ = (
        "_lazy",
        "_missing",
        "_name_search",
        "_orphaned",
        "_paths",
        "_state",
        "_timely",
        "_updates",
        "grown",
    )

    def __init__(self, state: MeshState, name_search: NameSearch) -> None:
        self._state = state
        self._name_search = name_search
        self._lazy: dict[str, set[str]] = {}
        """By origin: the lazy neighbours. All others are eager."""
        self._paths: dict[str, tuple[str, int]] = {}
        """By origin: the parent, which pushed its latest bundle first, and the number of links that the bundle had
        crossed."""
        self._orphaned: set[str] = set()
        """The origins whose tree parent has, since their latest bundle, asked this device to push their bundles to
        it."""
        self.grown: set[str] = set()
        """The origins in whose broadcast trees this device may have gained a child in this turn."""
        self._missing: dict[Stream, _MissingBundles] = {}
        self._timely: dict[str, _TimelyArrivals] = {}
        self._updates: dict[str, RecentBundles] = {}
        """By origin: its recent obstacle updates that took only the tree. Its next flooded bundle takes them along."""

    # Pushing.

    def forward(self, stored: EncodedBundle, now_ns: int, exclude: Peer | None = None) -> None:
        """Push a bundle to the eager neighbours and announce it to the lazy ones, except `exclude`."""
        header, hops = stored.header, stored.hops
        mark = mark_of(header)
        is_limited = mark != FULL_FANOUT
        flooded = header.lane >> 1 == URGENT_PRIORITY and not is_limited
        is_reliable = header.lane & RELIABLE != 0
        lazy: set[str] | frozenset[str]
        if flooded:
            lazy = self._left_out_of_floods(header.origin) if is_reliable else _NO_PEERS
        else:
            lazy = self._lazy.get(header.origin, _NO_PEERS)
        resent = hops == RESENT and is_reliable
        # A stream is delivered in order, so a flooded bundle takes along the updates that went by the tree.
        may_copy = False
        if mark == UPDATE and is_reliable:
            may_copy = self._note_update(stored, now_ns) <= COPIED_BYTES_MAX and not resent
        elif flooded and not resent and header.origin in self._updates:
            self._push_updates(header.origin, now_ns, exclude)
        timely = is_timely(header)
        if timely:
            self._note_timely(header, now_ns)
        announced: list[Peer] = []
        for name, peer in self._state.peers.items():
            if peer is exclude or peer.hello is None:
                continue
            # A leaf's spare link carries only floods. It remembers what nobody would repair, in case it takes over.
            if peer.role.use == SPARE and (resent or not flooded):
                if not (
                    is_reliable
                    or (is_limited and peer.mutes.covers(header))
                    or _is_echo(exclude, peer)
                ):
                    peer.role.withheld.add(stored, now_ns)
                continue
            muted = timely and peer.mutes.covers(header)
            if name in lazy and may_copy and _backs_up(peer, exclude, now_ns):
                self._copy_later(peer, stored, now_ns)
            # Announce instead of pushing: off the tree, to a suspended neighbour, and history that others may have.
            elif resent or name in lazy or (peer.suspended and not timely):
                # Detours may have muted a best-effort bundle, so only a reliable one is left to them.
                is_left = (
                    is_reliable and not resent and peer.role.is_redundant and not peer.suspended
                )
                if not is_left and (is_reliable or not (flooded or muted)):
                    announced.append(peer)
                if not (is_reliable or muted) and peer.role.keeps_withheld:
                    peer.role.withheld.add(stored, now_ns)
            elif muted and is_limited:  # the neighbour wants only samples, and this is none
                continue
            elif not may_share_frame(stored, peer.role, is_muted=muted):
                peer.outbox.add(stored)
            elif due_ns := peer.shared_frame.add(stored, now_ns):  # it waits for the tick
                self._state.wake_by(due_ns)
        if announced:
            self._announce_later(announced, stored, now_ns)

    def _left_out_of_floods(self, origin: str) -> frozenset[str]:
        """Return the neighbours to which a relay of a large fleet does not flood: the lazy ones on late links."""
        state = self._state
        if not state.fleet_size.is_large or origin == state.device:
            return _NO_PEERS
        lazy = self._lazy.get(origin, _NO_PEERS)
        return frozenset([name for name in lazy if state.peers[name].lateness.is_late])

    def _note_update(self, stored: EncodedBundle, now_ns: int) -> int:
        """Remember an update, and return the size of its origin's recent ones."""
        origin = stored.header.origin
        if origin not in self._updates:
            self._updates[origin] = RecentBundles(UPDATES_KEPT_MS, UPDATES_BYTES_MAX)
        self._updates[origin].add(stored, now_ns)
        return self._updates[origin].size_bytes or stored.weight_bytes  # 0 if it was too large

    def _push_updates(self, origin: str, now_ns: int, exclude: Peer | None) -> None:
        """Push an origin's recent updates over the links outside its tree, ahead of a flooded bundle."""
        updates = self._updates.pop(origin).take(None, now_ns)
        lazy = self._lazy.get(origin, _NO_PEERS) - self._left_out_of_floods(origin)
        for name, peer in self._state.peers.items():
            if peer is not exclude and (name in lazy or peer.role.use == SPARE):
                for stored in updates:
                    _push_if_missing(peer, stored)

    def _copy_later(self, peer: Peer, stored: EncodedBundle, now_ns: int) -> None:
        """Queue an update in place of its announcement. Here too the smaller id sends first."""
        due_ns = now_ns + COPY_DELAY_MS * MS * (1 if self._state.device < peer.name else 2)
        peer.announcements.copies.add(stored, now_ns)
        if peer.announcements.queue(stored.stream, stored.header, stored.hops, now_ns, due_ns):
            self._state.wake_by(due_ns)

    def _announce_later(self, peers: list[Peer], stored: EncodedBundle, now_ns: int) -> None:
        """Queue the announcement of a bundle. Its delay is rounded to the nearest tick, so that many share a wake-up.

        Of two neighbours the one with the smaller id sends first, which often saves the other's announcement. That of
        an update joins any earlier frame, since no relay holds updates back.
        """
        stream, header, hops = stored.stream, stored.header, stored.hops
        is_telemetry = stream[1] == _BEST_EFFORT_TELEMETRY_LANE
        alone_ns = IHAVE_TELEMETRY_ALONE_MS * MS if is_telemetry else 0
        first_ns = second_ns = now_ns
        if hops != RESENT:
            wait_ns = (IHAVE_TELEMETRY_DELAY_MS if is_telemetry else IHAVE_DELAY_MS) * MS
            first_ns = nearest_tick_ns(now_ns + wait_ns)
            second_ns = first_ns + wait_ns // 2
        device, is_update = self._state.device, mark_of(header) == UPDATE
        for peer in peers:
            ready_ns = first_ns if device < peer.name else second_ns
            due_ns = ready_ns + alone_ns
            if peer.is_backlogged or (peer.lateness.is_late and self._state.fleet_size.is_large):
                ready_ns = due_ns = now_ns + BACKLOG_MS * MS
            elif is_update:
                ready_ns = now_ns
            if peer.announcements.queue(stream, header, hops, ready_ns, due_ns):
                self._state.wake_by(due_ns)

    def _note_timely(self, header: Header, now_ns: int) -> None:
        newest = self._timely.get(header.origin)
        if newest is None:
            newest = self._timely[header.origin] = _TimelyArrivals()
        newest.version, newest.arrived_ns = (header.incarnation, header.clock), now_ns
        if has_limited_fanout(header):
            newest.is_sampled = True

    def _shapes_tree(self, header: Header) -> bool:
        """Return whether a bundle's path may change the broadcast tree: it is not urgent, downsampled or overtaken."""
        if header.lane >> 1 == URGENT_PRIORITY or has_limited_fanout(header):
            return False
        newest = self._timely.get(header.origin)
        return (
            newest is None
            or (header.incarnation, header.clock) >= newest.version
            or is_timely(header)
        )

    def is_child(self, origin: str, name: str) -> bool:
        """Return whether a neighbour may depend on this device for an origin's bundles."""
        if name == origin or name in self._lazy.get(origin, _NO_PEERS):
            return False
        # A leaf fetches for its uplink only while it relays. A wired device also fetches for a spare.
        asked = self._state.peers[name].role.sent
        if asked.use and asked.awaited != ALL_LANES:
            return False
        return origin in self._orphaned or not self._is_parent(origin, name)

    def _is_parent(self, origin: str, name: str) -> bool:
        path = self._paths.get(origin)
        return path is not None and path[0] == name

    def push_to_all(self, origin: str) -> None:
        """Make all neighbours eager for an origin, until duplicates prune them again."""
        for name in sorted(self._lazy.pop(origin, _NO_PEERS)):
            _repeat_withheld(self._state.peers[name], origin)

    def on_lateness(self, peer: Peer) -> None:
        """Let this device's tree form anew if a link has become late, since a lagging relay is a slow way."""
        if peer.lateness.is_late:
            self.push_to_all(self._state.device)

    def on_first_copy(self, peer: Peer, stored: EncodedBundle, *, is_expired: bool = False) -> None:
        """Make the neighbour that delivered a new bundle first the parent in its origin's tree.

        A bundle with limited fan-out counts only if it has expired, because an overloaded device learns its parent from
        no other.
        """
        header, hops = stored.header, stored.hops
        if hops == RESENT or peer.role.use == SPARE:
            return
        if header.origin == self._state.device:
            self._name_search.suspect_duplicate_name()
        route = self._state.routes.hops.get(header.origin)
        if route is None or route[0] != peer.name:
            self._state.routes.note_first(header.origin, peer.name)
        if not (is_expired or self._shapes_tree(header)):
            return
        if not self._is_parent(header.origin, peer.name):
            self.grown.add(header.origin)
        self._paths[header.origin] = (peer.name, hops)
        if self._orphaned:
            self._orphaned.discard(header.origin)
        if header.origin in self._lazy:
            self._set_eager(header.origin, peer)

    def on_duplicate(self, peer: Peer, header: Header) -> None:
        """Make a neighbour that pushed a duplicate lazy.

        If this device pushed the bundle to it as well, the neighbour sees a duplicate too, and no PRUNE is needed.
        """
        if header.origin == self._state.device and header.position > self._position(header.stream):
            self._name_search.suspect_duplicate_name()
        if self._shapes_tree(header):
            was_lazy = peer.name in self._lazy.get(header.origin, _NO_PEERS)
            self._set_lazy(header.origin, peer, notify=was_lazy)

    def _set_eager(self, origin: str, peer: Peer) -> None:
        lazy = self._lazy.get(origin)
        if lazy is not None and peer.name in lazy:
            self.grown.add(origin)
            _repeat_withheld(peer, origin)
            lazy.discard(peer.name)
            if not lazy:
                del self._lazy[origin]

    def _set_lazy(self, origin: str, peer: Peer, *, notify: bool) -> None:
        if peer.role.use or (peer.lateness.is_late and origin in (peer.name, self._state.device)):
            return
        self._lazy.setdefault(origin, set()).add(peer.name)
        if notify:
            self._state.counters["prunes"] += 1
            peer.announcements.queue_tree_change(origin, eager=False)

    def graft(self, origin: str, peer: Peer) -> None:
        """Ask a neighbour to push the origin's bundles again. An uplink does so anyway, but may have muted them."""
        if peer.role.use == SPARE:
            return
        self._state.counters["grafts"] += 1
        self._set_eager(origin, peer)
        peer.announcements.queue_tree_change(origin, eager=True)

    def graft_announcer(self, origin: str, peer: Peer, now_ns: int) -> None:
        """Graft a neighbour that has announced overdue bundles, unless they are probably queued on a slow link.

        A distant neighbour may happen to announce first, and would stay the parent. So the lazy neighbours that are
        much nearer are grafted with it, and duplicates prune all ways but the quickest. Their usual round trip
        must beat the announcer's best one: among overloaded devices, half of all links have a lower minimum by chance.
        """
        if peer.is_backlogged and origin in self._paths and origin not in self._orphaned:
            return  # its copies would only wait in that queue
        newest = self._timely.get(origin)
        if newest is not None and self._is_only_slow(origin, newest, peer, now_ns):
            if now_ns < newest.next_trial_ns:
                return
            newest.next_trial_ns = now_ns + TREE_TRIAL_MS * MS
        self.graft(origin, peer)
        for name in sorted(self._lazy.get(origin, _NO_PEERS)):
            other = self._state.peers[name]
            if (
                max(other.window.least_rtt_ns, other.rtt_ns or 0) + SHORT_MS * MS
                < peer.window.least_rtt_ns
            ):
                self.graft(origin, other)

    def _is_only_slow(
        self, origin: str, newest: _TimelyArrivals, announcer: Peer, now_ns: int
    ) -> bool:
        """Return whether a tree with overdue bundles probably still works.

        Queues may explain a longer silence. But a robot that subscribes to the origin's scans or commands cannot wait
        to find out. A relay does not know whether a robot is behind it, so it waits only while it hears the origin.
        """
        silent_ns = now_ns - newest.arrived_ns
        if silent_ns < TREE_ALIVE_MS * MS:
            return True
        if origin in self._state.interests.origins():
            return False
        if silent_ns >= QUEUEING_FACTOR * announcer.queueing_ns:
            return False
        # A bundle is overdue after three round trips, so a link that has lost it was silent for the last two.
        since_ns = now_ns - 2 * (announcer.rtt_ns or 0)
        return self._hears_directly(origin, since_ns) or not self._has_children(origin)

    def _hears_directly(self, origin: str, since_ns: int) -> bool:
        """Return whether the origin is an eager neighbour from which a frame has arrived since then."""
        peer = self._state.peers.get(origin)
        return (
            peer is not None
            and peer.last_received_ns > since_ns
            and origin not in self._lazy.get(origin, _NO_PEERS)
        )

    def _has_children(self, origin: str) -> bool:
        return any(self.is_child(origin, name) for name in self._state.peers)

    # Neighbours and their GRAFT and PRUNE messages.

    def forget_peer(self, name: str) -> None:
        """Graft all other neighbours to the trees in which a lost neighbour was the parent."""
        self._make_eager(name)
        orphans = [origin for origin, path in self._paths.items() if path[0] == name]
        for origin in orphans:
            del self._paths[origin]
            for peer in self._state.peers.values():
                if peer.hello is not None and peer.name != origin:
                    self.graft(origin, peer)

    def on_new_role(self, peer: Peer) -> None:
        """Remove a link from all broadcast trees if it has become a standby; otherwise make it eager in all of them."""
        peer.announcements.tree_changes.clear()
        if peer.role.use == SPARE:
            self.forget_peer(peer.name)
            return
        self._make_eager(peer.name)
        _repeat_withheld(peer, None)
        if peer.role.medium == WIRELESS:
            self.push_to_all(peer.name)  # the leaf's tree may have hung on a device that has died

    def _make_eager(self, name: str) -> None:
        for origin, lazy in list(self._lazy.items()):
            lazy.discard(name)
            if not lazy:
                del self._lazy[origin]

    def forget_origin(self, origin: str) -> None:
        """Remove the tree of an origin."""
        self._lazy.pop(origin, None)
        self._paths.pop(origin, None)
        self._orphaned.discard(origin)
        self._timely.pop(origin, None)
        self._updates.pop(origin, None)

    def on_grafts_and_prunes(self, peer: Peer, changes: GraftPrune, now_ns: int) -> None:
        """Make a neighbour eager or lazy, as it asks.

        Raises:
            InvalidFrameError: It has asked for too many changes.
        """
        count = len(changes.grafts) + len(changes.prunes)
        peer.work_budget.charge(WORK_GRAFT * count, "grafts and prunes", now_ns)
        for origin in changes.grafts:
            self._set_eager(origin, peer)
            if self._is_parent(origin, peer.name) and origin not in self._orphaned:
                self._on_orphaned(origin, peer)
        for origin in changes.prunes:
            if self._state.streams.knows_origin(origin):
                self._set_lazy(origin, peer, notify=False)

    def _on_orphaned(self, origin: str, parent: Peer) -> None:
        """Reattach to an origin's broadcast tree after this device's parent has lost its own path from the origin.

        Neighbours announce nothing on muted topics, so one lazy neighbour is grafted without an announcement.

        A device without a lazy neighbour passes the request on to its children. Within a backbone, where duplicates
        cost no airtime, it goes to all neighbours, so that the subtree reattaches by the quickest way.
        """
        self._orphaned.add(origin)
        self.grown.add(origin)
        newest, peers = self._timely.get(origin), self._state.peers
        if newest is not None and newest.is_sampled:
            for name in sorted(self._lazy.get(origin, _NO_PEERS))[:1] or list(peers):
                if name != parent.name:
                    self.graft(origin, peers[name])
        for peer in peers.values():
            if peer is not parent and peer.role.is_within_backbone():
                self.graft(origin, peer)

    # Announcements (IHAVE).

    def queue_announcements(self, peer: Peer, now_ns: int) -> None:
        """Queue the GRAFT, PRUNE and IHAVE messages for a neighbour that are due."""
        queued = peer.announcements
        if queued.tree_changes:
            changes = list(queued.tree_changes.items())
            queued.tree_changes.clear()
            for at in range(0, len(changes), GRAFT_PRUNE_ORIGINS_MAX):
                part = changes[at : at + GRAFT_PRUNE_ORIGINS_MAX]
                grafts = [origin for origin, eager in part if eager]
                peer.send(GraftPrune(grafts, [origin for origin, eager in part if not eager]))
        queued.check(now_ns)
        if queued.are_due:
            self._announce(peer, now_ns)

    def _announce(self, peer: Peer, now_ns: int) -> None:
        """Announce the bundles that the neighbour is not known to have, or send the copies that replace that."""
        rows, copied = [], {}
        for stored in peer.announcements.copies.take(None, now_ns):
            _push_if_missing(peer, stored)
            copied[stored.stream] = stored.position
        for stream, (newest, hops) in peer.announcements.take().items():
            if peer.mutes.covers(newest) and is_timely(newest):
                continue  # muted meanwhile: a parent that has skipped the bundle would seem to have failed
            if copied.get(stream) == newest.position:
                continue
            # A later best-effort bundle may be one that the neighbour has muted.
            position = (
                newest.position
                if peer.mutes.keys and not stream[1] & RELIABLE
                else self._position(stream)
            )
            # A new incarnation, as after a step back of the clock, has no bundle to announce yet.
            if position[1] and position > peer.progress.position(stream):
                rows.append((*stream, *position, hops))
        self._state.counters["announced"] += len(rows)
        for at in range(0, len(rows), IHAVE_ENTRIES_MAX):
            peer.send(IHave(rows[at : at + IHAVE_ENTRIES_MAX]))

    def on_announcement(self, peer: Peer, announcements: IHave, now_ns: int) -> None:
        """Process the announcements of a neighbour.

        Raises:
            InvalidFrameError: An announced bundle cannot exist.
        """
        state = self._state
        for origin, lane, incarnation, sequence, hops in announcements.entries:
            if (
                not is_device_id(origin)
                or not 0 <= lane < PRIORITIES * 2
                or not 0 < incarnation < 2 * INCARNATION_KNOWN_MAX
                or not 0 < sequence < INTEGER_MAX
                or not 0 <= hops <= RESENT
            ):
                raise InvalidFrameError("announcement with an invalid stream or position")
        unknown = []
        for origin, lane, incarnation, sequence, hops in announcements.entries:
            stream, position = (origin, lane), (incarnation, sequence)
            if not state.streams.has_room(stream):
                continue
            before = peer.progress.position(stream)
            peer.progress.advance(stream, position)
            state.routes.note_duplicate(origin, peer.name)
            if position <= self._position(stream):
                self._optimise(peer, origin, hops)
                continue
            state.timers_changed = True
            if origin == state.device:
                self._name_search.suspect_duplicate_name()
            if lane & RELIABLE and state.streams.may_have_forgotten(stream):
                unknown.append((stream, position))
            elif lane & RELIABLE:
                state.repair.note_announced(peer, stream, before, now_ns, resent=hops == RESENT)
            elif origin != state.device:
                self._note_missing(peer, stream, position, now_ns)
        if unknown:
            state.repair.probe(peer, unknown)

    def _note_missing(self, peer: Peer, stream: Stream, position: Position, now_ns: int) -> None:
        """Start the timer for an announced best-effort bundle that has not arrived."""
        missing = self._missing.get(stream)
        if missing is None:
            if len(self._missing) >= STREAMS_MAX:
                return
            wait_ns = max(GRAFT_TIMEOUT_MS * MS, 3 * (peer.rtt_ns or 0), self._delay_max_ns(stream))
            missing = self._missing[stream] = _MissingBundles(position, now_ns + wait_ns)
        missing.position = max(missing.position, position)
        if peer.name not in missing.announcers:
            missing.announcers.append(peer.name)

    def _delay_max_ns(self, stream: Stream) -> int:
        """Return how long a working tree may delay a stream's bundles, since each relay batches heartbeats for a tick.

        Readings and results do not wait, so this is 0 for a stream that has some between its heartbeats.
        """
        path, best_effort = self._paths.get(stream[0]), self._state.streams.best_effort.get(stream)
        if path is not None and best_effort is not None and best_effort.periodic_run > 1:
            return (path[1] - 1) * TICK_NS
        return 0

    def _position(self, stream: Stream) -> Position:
        """Return this device's position in a stream: the last delivered if reliable, the newest if best-effort."""
        if stream[1] & RELIABLE:
            reliable = self._state.streams.reliable.get(stream)
            return reliable.position if reliable is not None else START
        if stream[0] == self._state.device:
            return self._state.origin.last_position(stream[1])
        best_effort = self._state.streams.best_effort.get(stream)
        return best_effort.position if best_effort is not None else START

    def _optimise(self, peer: Peer, origin: str, hops: int) -> None:
        """Ask a lazy neighbour to push, if it received the same bundle over far fewer links.

        It becomes the parent once it delivers first. To switch now would lose the bundles that are in flight.
        """
        path = self._paths.get(origin)
        if path is None or hops + OPTIMISE_HOPS > path[1] or path[0] == peer.name:
            return
        if peer.role.use != SPARE:
            peer.announcements.queue_tree_change(origin, eager=True)
            self._state.counters["optimised"] += 1

    # Timers.

    def next_ns(self) -> int | None:
        """Return when to call `handle_timer` next; None if nothing is missing."""
        if not self._missing:
            return None
        return min(missing.due_ns for missing in self._missing.values())

    def handle_timer(self, now_ns: int) -> None:
        """Graft the announcers of best-effort bundles that have not arrived in time."""
        for stream in [s for s, missing in self._missing.items() if missing.due_ns <= now_ns]:
            missing = self._missing[stream]
            names = [name for name in missing.announcers if name in self._state.peers]
            if self._position(stream) >= missing.position or not names:
                del self._missing[stream]
                continue
            peer = self._state.peers[names[0]]
            missing.announcers = names[1:]
            missing.due_ns = now_ns + max(GRAFT_RETRY_MS * MS, peer.rtt_ns or 0)
            self.graft_announcer(stream[0], peer, now_ns)
