"""Asks neighbours for the message counts of streams that this device cannot count (`loss_counts.py`), and answers them.

Nothing is sent while all running totals are complete. A device asks after a gap and when a link comes up, and then with
pauses that double up to TOTALS_PAUSE_MAX_MS.

A total is as untrusted as a digest. A false one changes only the number in a report.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import (
    MS,
    SEARCH_PAUSE_MS,
    TOTALS_ENTRIES_MAX,
    TOTALS_PAUSE_MAX_MS,
    WORK_REQUEST,
    WORK_RESEND,
)
from flockmq_broker.mesh.tables.loss_counts import Total
from flockmq_broker.mesh.wire.control import TallyRequest, Totals

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.tables.log import BundleLog
    from flockmq_broker.mesh.tables.loss_counts import LossCounts
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Stream


class TotalsExchange:
    """Sends and answers requests for the message counts of streams."""

    def __init__(
        self,
        loss_counts: LossCounts,
        streams: dict[Stream, ReliableStream],
        log: BundleLog,
        peers: dict[str, Peer],
    ) -> None:
        self._loss_counts, self._streams, self._log, self._peers = loss_counts, streams, log, peers
        self._asks = True
        """Whether this device asks neighbours for message counts. A node that joins the mesh only briefly does not."""
        self.deferred: dict[Stream, Total] = {}
        """Received message counts that wait until their stream has caught up, or until a comparable count arrives."""
        self._pause_ms = SEARCH_PAUSE_MS
        self._due_ns = 0

    def stop_asking(self) -> None:
        """Only answer requests from now on."""
        self._asks = False

    def on_timer(self, now_ns: int) -> None:
        """Apply the deferred message counts and, when it is time, ask all neighbours for the counts still needed."""
        loss_counts = self._loss_counts
        for stream, total in list(self.deferred.items()):
            if not loss_counts.is_incomplete(stream):
                del self.deferred[stream]
            elif total.upto <= self._streams[stream].position:
                loss_counts.adopt(stream, self.deferred.pop(stream))
        if loss_counts.take_need_for_totals():
            self._pause_ms, self._due_ns = SEARCH_PAUSE_MS, 0
        if not self._asks or now_ns < self._due_ns:
            return
        self._due_ns = now_ns + self._pause_ms * MS
        self._pause_ms = min(2 * self._pause_ms, TOTALS_PAUSE_MAX_MS)
        streams = loss_counts.incomplete()
        for at in range(0, len(streams), TOTALS_ENTRIES_MAX):
            request = TallyRequest(streams[at : at + TOTALS_ENTRIES_MAX])
            for peer in self._peers.values():
                if peer.accepts_bundles:
                    peer.send(request)

    def on_request(self, peer: Peer, request: TallyRequest, now_ns: int) -> None:
        """Send a neighbour the requested message counts that are known here."""
        peer.work_budget.charge(WORK_REQUEST + len(request.streams), "tally requests", now_ns)
        rows = [
            (*stream, *total.since, *total.upto, total.messages)
            for stream in request.streams
            if (total := self._loss_counts.total(stream)) is not None
        ]
        if rows:
            peer.send(Totals(rows))

    def on_totals(self, peer: Peer, totals: Totals, now_ns: int) -> None:
        """Adopt a neighbour's message counts for the streams that lack one, or defer those that cannot be used yet."""
        loss_counts = self._loss_counts
        peer.work_budget.charge(WORK_REQUEST + len(totals.entries), "totals", now_ns)
        for origin, lane, *numbers in totals.entries:
            stream = (origin, lane)
            total = Total((numbers[0], numbers[1]), (numbers[2], numbers[3]), numbers[4])
            if not loss_counts.is_incomplete(stream):
                continue
            if not loss_counts.is_comparable(stream, total):
                self.deferred.setdefault(stream, total)
            elif total.upto > self._streams[stream].position:
                self.deferred[stream] = total
            else:
                steps = len(self._log.positions(stream, total.upto, self._streams[stream].position))
                peer.work_budget.charge(WORK_RESEND * steps, "totals", now_ns)
                loss_counts.adopt(stream, total)
