"""Repairs gaps in reliable streams: requests missing bundles, and moves past them if no device has them.

This is the anti-entropy part of the protocol. The broadcast trees deliver bundles quickly; digests and requests ensure
that none is missed.

There is a gap if a neighbour is ahead of this device in a stream (`link/peer.py`), or if a bundle waits for an earlier
one. A gap is requested after a short delay, since the missing bundle may only be late or come over another link; on a
new link it is requested at once. Each range is requested from one neighbour at a time, and from another neighbour
(`gap_search.py`) if nothing arrives within REPAIR_RETRY_MS.

If no neighbour claims to hold the bundles, all are asked in turn to search for them (`hole_search.py`). The stream
moves past the gap after GAP_TIMEOUT_MS if the origin is a neighbour, and otherwise after GAP_TIMEOUT_AWAY_MS, so that a
short network split does not change the order of messages. The range then stays open as a hole (`holes.py`).

Links deliver in order or go down. If a link loses records anyway, the hash in the digests reveals the loss.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.limits import (
    GAP_TIMEOUT_AWAY_MS,
    GAP_TIMEOUT_MS,
    GRAFT_TIMEOUT_MS,
    MS,
    REPAIR_DELAY_MS,
    REPAIR_RETRY_MS,
    REQUEST_GAPS_MAX,
    REQUEST_RANGES_MAX,
    STREAMS_MAX,
)
from flockmq_broker.mesh.link.link_role import SPARE
from flockmq_broker.mesh.repair.gap_search import GapSearch, OpenGap
from flockmq_broker.mesh.wire.bundle import START
from flockmq_broker.mesh.wire.control import BundleRequest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream
    from flockmq_broker.mesh.wire.control import BundleRange
    from flockmq_broker.mesh.wire.tags import TagFault


class RepairActions(NamedTuple):
    """The requests and other steps that are due to repair the gaps in reliable streams."""

    ranges: dict[str, list[BundleRange]]
    """By neighbour: the ranges to request."""
    searches: dict[str, list[BundleRange]]
    """By neighbour: the ranges that it is to search for, since no neighbour claims to hold them."""
    skips: list[tuple[Stream, Position]]
    """Streams that must continue at a position, because no device has supplied what is before it."""
    grafts: list[tuple[str, str]]
    """(origin, neighbour) pairs: send the neighbour a GRAFT, because the origin's tree is broken."""


class GapRepair:
    """Tracks the gaps of all streams."""

    def __init__(
        self,
        streams: dict[Stream, ReliableStream],
        peers: dict[str, Peer],
        branch_ends: dict[Stream, dict[int, Position]],
    ) -> None:
        self._streams = streams
        self._peers = peers
        self._branch_ends = branch_ends
        self._gaps: dict[Stream, OpenGap] = {}
        self._answered_ns: dict[str, int] = {}
        """By neighbour: when it last resent a requested bundle or a fragment of one, or else when its link came up."""
        self.wants = 0
        self.gaps_from_digests = 0
        """The number of gaps that were revealed by a digest rather than by a later bundle."""

    def note_waiting(self, stream: Stream, source: str, now_ns: int) -> None:
        """Record that a bundle from `source` waits for an earlier one."""
        gap = self._gaps.get(stream)
        if gap is None:
            gap = self._gaps[stream] = OpenGap(now_ns + REPAIR_DELAY_MS * MS)
        gap.source = source

    def on_answer(self, name: str, at_ns: int) -> int:
        """Restart the wait for a neighbour's answers. Return when it was last restarted."""
        before_ns, self._answered_ns[name] = self._answered_ns.get(name, 0), at_ns
        return before_ns

    def on_resent(self, stream: Stream, position: Position, now_ns: int) -> None:
        """Record that a requested bundle has arrived.

        A bundle that narrows the nearest gap restarts the wait for that gap. Later bundles do not: a neighbour supplies
        some whenever it moves past a gap of its own, so the waits for all gaps would add up again at every hop.

        Bundles are resent in order, so earlier bundles that are still missing were lost in transit.
        """
        gap = self._gaps.get(stream)
        if gap is None:
            return
        if gap.unfillable_since_ns is not None and all(
            position <= waiting for waiting in self._streams[stream].waiting
        ):
            gap.unfillable_since_ns = None
        if position > gap.resent_upto:
            gap.resent_upto = position
            gap.due_ns = min(gap.due_ns, now_ns + REPAIR_DELAY_MS * MS)

    def on_refused(self, header: Header, previous: Position, name: str, fault: TagFault) -> None:
        """Record that a neighbour has sent the bundle after `previous` with a tag that this device does not accept."""
        gap, mine = self._gaps.get(header.stream), self._streams.get(header.stream)
        if gap is None:
            return
        if mine is not None and previous <= mine.position:
            gap.refused[name] = mine.position
        if fault.is_revoked:
            gap.revoked_upto = max(gap.revoked_upto, header.position)

    def on_digest_rows(
        self, peer: Peer, streams: Iterable[Stream], now_ns: int, *, at_once: bool
    ) -> None:
        """Record the gaps that a digest reveals: streams in which the neighbour is ahead."""
        delay_ns = 0 if at_once else max(REPAIR_DELAY_MS * MS, 3 * (peer.rtt_ns or 0))
        shows_loss = not at_once
        if peer.role.use == SPARE:  # the bundles are probably waiting for a shared frame
            delay_ns, shows_loss = REPAIR_RETRY_MS * MS, False
        for stream in streams:
            mine = self._streams.get(stream)
            if peer.progress.entries[stream][0] > (mine.position if mine else START):
                self.gaps_from_digests += (
                    stream not in self._gaps and shows_loss and not peer.lateness.is_late
                )
                self._open_gap(stream, now_ns + delay_ns, graft=shows_loss)

    def note_announced(
        self, peer: Peer, stream: Stream, before: Position, now_ns: int, *, resent: bool
    ) -> None:
        """Record that a neighbour, whose known position was `before`, has announced bundles that are missing here.

        The neighbour never pushes bundles that were resent to it, so these are requested at once. An earlier request
        for them does not count, because it may have reached the neighbour before the bundles did.
        """
        gap = self._gaps.get(stream)
        if resent and gap is not None and gap.requested_from == peer.name:
            gap.fetched_after = gap.fetched_after or before
        delay_ns = 0 if resent else max(GRAFT_TIMEOUT_MS * MS, 3 * (peer.rtt_ns or 0))
        self._open_gap(stream, now_ns + delay_ns, graft=not resent)

    def _open_gap(self, stream: Stream, due_ns: int, *, graft: bool) -> None:
        gap = self._gaps.get(stream)
        if gap is None:
            if stream not in self._streams and len(self._gaps) >= STREAMS_MAX:
                return  # false claims must not use up memory; a digest will name the stream again
            gap = self._gaps[stream] = OpenGap(due_ns)
        gap.due_ns = min(gap.due_ns, due_ns)
        gap.graft = gap.graft or graft

    def ahead_in(self, peer: Peer) -> list[Stream]:
        """Return the streams with a gap in which the neighbour's digests show it ahead of this device."""
        return [
            stream
            for stream in self._gaps
            if (entry := peer.progress.entries.get(stream)) is not None
            and entry[0] > (self._streams[stream].position if stream in self._streams else START)
        ]

    def forget_peer(self, name: str) -> None:
        """Forget the requests to a lost neighbour, so that other neighbours are asked at once."""
        self._answered_ns.pop(name, None)
        for gap in self._gaps.values():
            if gap.requested_from == name:
                gap.requested_from, gap.due_ns = "", 0
            del gap.failed_requests[name]
            gap.refused.pop(name, None)

    def forget(self, stream: Stream) -> None:
        """Drop the gap of a stream that is forgotten, or does not fit into the table of streams."""
        self._gaps.pop(stream, None)

    def next_ns(self) -> int | None:
        """Return when to call `due` next; None if there is nothing to repair."""
        if not self._gaps or not self._peers:
            return None
        return min(gap.due_ns for gap in self._gaps.values())

    def due(self, now_ns: int) -> RepairActions:
        """Return the actions for all gaps whose timers have expired."""
        actions = RepairActions({}, {}, [], [])
        for stream in [s for s, gap in self._gaps.items() if gap.due_ns <= now_ns]:
            gap, mine = self._gaps[stream], self._streams.get(stream)
            search = GapSearch(stream, gap, mine, self._peers)
            if not search.ahead and not (mine and mine.waiting):
                if all(peer.established for peer in self._peers.values()):
                    del self._gaps[stream]
                gap.due_ns = now_ns + REPAIR_RETRY_MS * MS  # a neighbour may return
                continue
            behind = _position_behind_gap(search, now_ns)
            if behind is not None:
                actions.skips.append((stream, behind))
                gap.due_ns, gap.unfillable_since_ns = now_ns, None
                gap.unanswered_upto = max(gap.unanswered_upto, gap.requested_upto)
                continue
            self._request(search, now_ns, actions)
        return actions

    def probe(self, peer: Peer, positions: list[tuple[Stream, Position]]) -> None:
        """Request one bundle of each stream that may have been forgotten, instead of opening a gap.

        If its stamp is new, the bundle starts the stream, and ordinary repair fetches those before it.
        """
        rows = [(*stream, at[0], at[1] - 1, *at) for stream, at in positions]
        for request in self.pages(rows):
            peer.send(request)

    def pages(self, rows: list[BundleRange], hops: int = 0) -> list[BundleRequest]:
        """Split ranges into request records, which are forwarded over `hops` further links."""
        self.wants += len(rows)
        return [
            BundleRequest(rows[at : at + REQUEST_RANGES_MAX], hops)
            for at in range(0, len(rows), REQUEST_RANGES_MAX)
        ]

    def _request(self, search: GapSearch, now_ns: int, actions: RepairActions) -> None:
        """Request the ranges not requested yet. After a time-out, request everything from another neighbour."""
        stream, gap, mine = search.stream, search.gap, search.mine
        after = position = search.position
        if position != gap.position:
            # The neighbour resends nothing that it is about to push, so any progress counts as an answer.
            gap.position, gap.requested_ns = position, now_ns
            gap.failed_requests.clear()
        resent_upto, gap.resent_upto = gap.resent_upto, START
        fetched_after, gap.fetched_after = gap.fetched_after, None
        peer = self._peers.get(gap.requested_from)
        if peer is not None:
            if now_ns < self._answer_due_ns(gap, peer):
                after = max(position, gap.requested_upto)
            else:
                # A neighbour that never claimed to hold the bundles was only asked as a last resort, and has not
                # failed.
                was_last_resort = gap.unfillable_since_ns is not None
                gap.failed_requests[peer.name] += (
                    self._answered_ns.get(peer.name, 0) < gap.requested_ns and not was_last_resort
                )
                peer = None
        if peer is None:
            name = search.choose_peer()
            if name is None:
                gap.due_ns = now_ns + GAP_TIMEOUT_MS * MS
                return
            peer = self._peers[name]
            gap.requested_from, gap.requested_ns = name, now_ns
        upto = search.ahead[peer.name][0] if peer.name in search.ahead else position
        if gap.unfillable_since_ns is not None:
            upto = max([upto, *(reached for reached, _ in search.ahead.values())])
        # A revoked origin's branch would be refused again at each retry.
        branch_ends = {} if search.is_revoked else self._branch_ends.get(stream, {})
        gaps = mine.gaps(upto, REQUEST_GAPS_MAX, branch_ends) if mine else [(START, upto)]
        rows = [(max(a, after), b) for a, b in gaps if b > after]
        if after > position:
            rows += _within(gaps, START, resent_upto)
            # What the neighbour fetches next is left to its next announcement, or it would be sent for both.
            rows += _within(
                gaps, fetched_after or after, min(after, peer.progress.position(stream))
            )
        if rows:
            by_name = actions.ranges if gap.unfillable_since_ns is None else actions.searches
            ranges = by_name.setdefault(peer.name, [])
            ranges += [(*stream, *a, *b) for a, b in rows]
            gap.requested_upto = max(after, *(b for _, b in rows))
            if min(rows)[0] <= position:  # requests for later bundles do not prolong the wait
                gap.requested_ns = now_ns
            if gap.graft:
                gap.graft = False
                actions.grafts.append((stream[0], peer.name))
        # A stream of which nothing has arrived may be a false claim, so it is requested seldom.
        seldom = mine is None and gap.unfillable_since_ns is not None
        gap.due_ns = now_ns + GAP_TIMEOUT_MS * MS if seldom else self._answer_due_ns(gap, peer)

    def _answer_due_ns(self, gap: OpenGap, peer: Peer) -> int:
        """Return until when to wait for a neighbour's answer."""
        timeout_ns = max(REPAIR_RETRY_MS * MS, 4 * (peer.rtt_ns or 0))
        return max(gap.requested_ns, self._answered_ns.get(peer.name, 0)) + timeout_ns


def _within(
    ranges: list[tuple[Position, Position]], after: Position, upto: Position
) -> list[tuple[Position, Position]]:
    """Return the parts of ranges that lie between two positions."""
    parts = [(max(a, after), min(b, upto)) for a, b in ranges]
    return [(a, b) for a, b in parts if a < b]


def _position_behind_gap(search: GapSearch, now_ns: int) -> Position | None:
    """Return the position at which to continue if it is time to move past the gap, else None."""
    gap, position, ahead = search.gap, search.position, search.ahead
    if search.holders():
        gap.unfillable_since_ns = None
        return None
    if gap.unfillable_since_ns is None:
        gap.unfillable_since_ns = now_ns
    # Wait even if the origin lacks them: a neighbour may be about to skip an earlier gap, and can then fill this one.
    certain = search.stream[0] in ahead or position < gap.unanswered_upto
    timeout_ms = GAP_TIMEOUT_MS if certain else GAP_TIMEOUT_AWAY_MS
    if now_ns - gap.unfillable_since_ns < timeout_ms * MS:
        return None
    fallbacks = search.fallbacks()
    if not (fallbacks or ahead):
        return None  # wait for the links to return
    if gap.position != position or not gap.failed_requests.keys() >= set(fallbacks):
        return None  # not all neighbours have been asked, or their answers take long
    low_water_marks = [low_water for _, low_water in ahead.values()]
    first = search.mine.first_waiting() if search.mine else None
    if first is not None:
        low_water_marks.append(first.header.previous)
    behind = min((low_water for low_water in low_water_marks if low_water > position), default=None)
    if behind is None and search.is_revoked:
        behind = gap.revoked_upto  # no later bundle will end the gap, and the hole reports the loss
    if behind is None:
        # All neighbours that are ahead claim to hold the bundles. Either the claims are false or frames were lost, so
        # all are asked again.
        gap.failed_requests.clear()
        gap.unfillable_since_ns = None
    return behind
