"""Runs all timed work of the mesh, and finds the earliest next timer.

Neighbours come first (time-outs, pings, stalls, announcements, credit), then digests, repair, retained maps and
unicast. Housekeeping runs every HOUSEKEEPING_MS. Each component knows its own next timer; the driver keeps a single
timer, for the earliest of them.

The driver calls `run_due` soon after `next_due_ns`. A late call delays the work, but breaks no guarantee and closes no
link.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.ticks import Seconds
from flockmq_broker.mesh.delivery import previews
from flockmq_broker.mesh.delivery.jumps import give_up_holes
from flockmq_broker.mesh.lifecycle.forgetting import forget_departed
from flockmq_broker.mesh.limits import (
    CONGESTED_BYTES,
    DIGEST_INTERVAL_MAX_MS,
    DIGEST_INTERVAL_MIN_MS,
    DIGEST_INTERVAL_MS,
    DIGEST_LINKS_MAX,
    FORGET_INTERVAL_MS,
    HOUSEKEEPING_MS,
    LINK_TIMEOUT_MS,
    MS,
)
from flockmq_broker.mesh.wire import frame

if TYPE_CHECKING:
    from flockmq_broker.mesh.delivery.intake import BundleIntake
    from flockmq_broker.mesh.delivery.log_writer import LogWriter
    from flockmq_broker.mesh.dispatch.control_handler import ControlHandler
    from flockmq_broker.mesh.forwarding.attachments import Attachments
    from flockmq_broker.mesh.forwarding.backlog import Backlog
    from flockmq_broker.mesh.forwarding.forwarder import Forwarder
    from flockmq_broker.mesh.forwarding.muting import Muting
    from flockmq_broker.mesh.forwarding.tree import BroadcastTrees
    from flockmq_broker.mesh.forwarding.unicast import Unicast
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.retained.expiry import RetainedExpiry
    from flockmq_broker.mesh.retained.missing_values import MissingValues
    from flockmq_broker.mesh.retained.reconcile import Reconciler
    from flockmq_broker.mesh.state import MeshState

_PAUSED_NS: Final = LINK_TIMEOUT_MS * MS // 4
"""If housekeeping is this late, the driver did not run: a paused container, or a suspended laptop."""


class DigestInterval:
    """Adapts the interval and fan-out of digests to the observed loss.

    If digests revealed a gap since the last round, the interval is halved and one more neighbour is included. Otherwise
    the interval grows by an eighth and one neighbour less is included. While a queue is long, digests are sent at the
    longest interval, since they would delay that queue.

    A later bundle of the same stream reveals a lost one without any digest. Digests are needed for the last bundle
    before a pause.
    """

    def __init__(self) -> None:
        self.interval_ms = DIGEST_INTERVAL_MS
        self.fanout = 1
        """Neighbours that are sent a digest in each round."""
        self._gap_count = 0

    def adapt(self, gap_count: int, backlog_bytes: int) -> None:
        """Update interval and fan-out; `gap_count` counts all gaps found by digests so far."""
        lost, self._gap_count = gap_count > self._gap_count, gap_count
        if backlog_bytes > CONGESTED_BYTES // 4:
            self.interval_ms, self.fanout = DIGEST_INTERVAL_MAX_MS, 1
        elif lost:
            self.interval_ms = max(DIGEST_INTERVAL_MIN_MS, self.interval_ms // 2)
            self.fanout = min(DIGEST_LINKS_MAX, self.fanout + 1)
        else:
            self.interval_ms = min(DIGEST_INTERVAL_MAX_MS, self.interval_ms + self.interval_ms // 8)
            self.fanout = max(1, self.fanout - 1)


class MeshTimers:
    """Runs the timers of one mesh."""

    def __init__(
        self,
        state: MeshState,
        intake: BundleIntake,
        control_handler: ControlHandler,
        reconciler: Reconciler,
        unicast: Unicast,
        tree: BroadcastTrees,
        forwarder: Forwarder,
        missing_values: MissingValues,
        muting: Muting,
        attachments: Attachments,
        backlog: Backlog,
        log_writer: LogWriter,
        expiry: RetainedExpiry,
        now_ns: int,
    ) -> None:
        self._attachments = attachments
        self._backlog = backlog
        self._log_writer = log_writer
        self._expiry = expiry
        self._muting = muting
        self._state = state
        self._intake = intake
        self._control_handler = control_handler
        self._reconciler = reconciler
        self._unicast = unicast
        self._tree, self._forwarder = tree, forwarder
        self._missing_values = missing_values
        self._digest_interval = DigestInterval()
        self.seconds = Seconds(now_ns)
        self.next_digest_ns = now_ns + DIGEST_INTERVAL_MS * MS
        self._next_housekeeping_ns = self.seconds.end_ns(HOUSEKEEPING_MS * MS, now_ns)
        self._next_forgetting_ns = 0

    def next_due_ns(self) -> int:
        """Return when to call `run_due` next."""
        state = self._state
        next_ns = min(self.next_digest_ns, self._next_housekeeping_ns)
        free_bytes = CONGESTED_BYTES - self._backlog.size_bytes
        for peer in state.peers.values():
            next_ns = peer.next_due_ns(free_bytes, next_ns)
        if state.origin.full:  # there are large messages
            next_ns = min(next_ns, state.origin.piece_due_ns)
        for at_ns in (
            state.repair.next_ns(),
            self._tree.next_ns(),
            state.flights.next_ns(),
            state.origin.sampler.next_ns(),
            self._muting.arrivals.next_ns(),
            self._attachments.next_ns(),
        ):
            if at_ns is not None and at_ns < next_ns:
                next_ns = at_ns
        return next_ns

    def run_due(self, now_ns: int) -> None:
        """Run everything that is due."""
        state = self._state
        was_paused = now_ns - self._next_housekeeping_ns > _PAUSED_NS
        lags, has_housekeeping = state.lag.lags, now_ns >= self._next_housekeeping_ns
        for peer in state.peers.values():
            if lags != peer.frame_builder.lags:
                peer.set_lags(now_ns, here=lags, there=peer.lateness.neighbour_lags)
                self._tree.on_lateness(peer)
            if was_paused:
                peer.excuse_silence(now_ns)
            if now_ns - peer.alive_ns >= peer.timeout_ns:
                hint = "" if peer.established else " from the start; is it a flockmq device?"
                state.close_link(peer, f"silent for {peer.timeout_ns // MS} ms{hint}")
            pings_early = has_housekeeping and peer.needs_ping_soon(now_ns)
            if pings_early or now_ns >= peer.ping_due_ns:
                peer.send_ping(now_ns)
                self._attachments.on_ping_sent(peer, now_ns)
                if not peer.established:
                    self._control_handler.send_hello(peer, now_ns)
            stall_ends_ns = None if was_paused else peer.suspend_at_ns
            if stall_ends_ns is not None and now_ns >= stall_ends_ns:
                peer.suspend()
                state.counters["suspended"] += 1
                self._unicast.reroute_from(peer.name, now_ns)
            if (due_ns := peer.announcements.due_ns) is not None and now_ns >= due_ns:
                peer.announcements.check(now_ns)
            if peer.digest_request_ns is not None and now_ns >= peer.digest_request_ns:
                peer.request_digest(now_ns)
            if peer.shared_frame.due_ns is not None and now_ns >= peer.shared_frame.due_ns:
                peer.shared_frame.release(now_ns)
            self._grant(peer)
        self._attachments.handle_timer(now_ns)
        if self._muting.follow_overdue(now_ns):
            self._attachments.probe(now_ns)
        if now_ns >= self.next_digest_ns:
            self._schedule_digests(now_ns)
        state.origin.repeat_samples(now_ns)
        self._tree.handle_timer(now_ns)
        self._control_handler.repair_gaps(now_ns)
        self._reconciler.on_timer(now_ns)
        self._unicast.resend_due(now_ns)
        if has_housekeeping:
            self._next_housekeeping_ns = self.seconds.end_ns(HOUSEKEEPING_MS * MS, now_ns)
            self._run_housekeeping(now_ns)

    def _grant(self, peer: Peer) -> None:
        """Grant a neighbour more flow-control credit, unless a neighbour that accepts data has a long send queue."""
        free_bytes = CONGESTED_BYTES - self._backlog.size_bytes
        if peer.credit.should_grant(free_bytes):
            peer.credit.grant(free_bytes)
            peer.send_record(frame.encode_credit(peer.credit.granted_bytes))

    def _schedule_digests(self, now_ns: int) -> None:
        """Choose random neighbours to send a digest to."""
        state = self._state
        self._digest_interval.adapt(state.repair.gaps_from_digests, self._backlog.size_bytes)
        interval_ms = self._digest_interval.interval_ms
        if interval_ms < DIGEST_INTERVAL_MAX_MS:
            self.next_digest_ns = now_ns + interval_ms * MS
        else:  # nothing is missing, so they share the device's periodic wake-up
            self.next_digest_ns = self.seconds.end_ns(interval_ms * MS, now_ns)
        names = sorted(name for name, peer in state.peers.items() if peer.established)
        for _ in range(min(self._digest_interval.fanout, len(names))):
            name = state.random.choice(names)
            names.remove(name)
            state.peers[name].progress.schedule_digest()

    def _search_holes(self, now_ns: int) -> None:
        """Handle the ranges of missing bundles: give up old ones, fill what the log can, and search for the rest."""
        state = self._state
        give_up_holes(state, now_ns)
        for stream in list(state.holes.by_stream):
            for hole in state.holes.spans(stream):
                # The log may have bundles that did not fit into the reorder buffer.
                for stored in state.log.between(stream, *hole):
                    self._intake.fill_hole(stored, now_ns)
        state.hole_search.search(now_ns)

    def _count_constant_rate(self) -> None:
        """Count the records too long for a constant-rate link, and the seconds in which one is over a second behind."""
        counters, late = self._state.counters, False
        for peer in self._state.peers.values():
            if peer.constant_rate_bytes:
                if exceeded := peer.frame_builder.take_exceeded():
                    counters["steady_exceeded"] += exceeded
                late = late or peer.outbox.size_bytes > peer.constant_rate_bytes
        if late:
            counters["steady_late_s"] += 1

    def _run_housekeeping(self, now_ns: int) -> None:
        state = self._state
        self._count_constant_rate()
        self._backlog.relieve_publishers(now_ns)
        state.log.expire(now_ns)
        self._log_writer.on_timer(now_ns)
        previews.run_housekeeping(state, now_ns)
        state.interests.expire(now_ns)
        self._muting.on_timer(now_ns)
        self._attachments.forget_unread()
        self._attachments.check_links(now_ns)
        state.hole_search.expire(now_ns)
        if state.hole_search.is_due(now_ns):
            self._search_holes(now_ns)
        state.totals_exchange.on_timer(now_ns)
        state.startup.on_timer(now_ns)
        state.rebuild.on_timer(now_ns)
        if now_ns >= self._next_forgetting_ns and not state.rebuild.is_active:
            self._next_forgetting_ns = now_ns + FORGET_INTERVAL_MS * MS
            for origin in forget_departed(state, now_ns):
                self._tree.forget_origin(origin)
                self._forwarder.forget_origin(origin)
        self._expiry.purge_tombstones(now_ns)
        self._expiry.expire(now_ns)
        self._missing_values.on_timer(now_ns)
