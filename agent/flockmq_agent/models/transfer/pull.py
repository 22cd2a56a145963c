"""BitTorrent-style chunk scheduler: decides which chunk of a file to request from which neighbour.

Neighbours exchange bitmaps of their chunks in every query, reply and chunk, or in a separate announcement if there is
nothing else to send. A device has requests open with several neighbours at once, and the window of each adapts to its
chunk latency. The rarest chunks are requested first, in an order specific to the device, so devices fetch different
chunks from the first source and the rest from each other. A chunk that several neighbours have is requested from the
neighbour that will finish first. A seed, which has the complete file, is asked mainly for the chunks that only it has.
So a chain works as a pipeline, and a publisher in a full mesh uploads little more than one copy. The rate is limited,
because models are not urgent.

A chunk is used if its digest matches. `chunk_source.py` handles corrupt data, silence, slowness and false claims. An
unrequested chunk is accepted if it is missing and valid: it may have been in transit when this device restarted.
Without a usable neighbour, the fetch waits for one.

This module does no I/O.

Sources: rarest first, BitTorrent (Cohen, 2003); delay as the sign of a queue, LEDBAT.
"""

from __future__ import annotations

import hashlib
from itertools import chain, islice
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.models.limits import (
    IN_TRANSIT_MAX,
    MASKED_NS,
    NOTE_CHUNKS,
    REASK_NS,
    SEED_WINDOW,
    SMALL_CHUNKS,
    SOURCES_MAX,
)
from flockmq_agent.models.transfer.chunk_rate import ChunkRateLimit
from flockmq_agent.models.transfer.chunk_source import ChunkSource

if TYPE_CHECKING:
    from collections.abc import Collection

    from flockmq_agent.models.file_digests import FileDigests


class ChunkRequest(NamedTuple):
    """A query for a neighbour."""

    peer: str
    want: tuple[int, ...]
    """The requested chunks; empty to ask only for the neighbour's bitmap."""


class PullStatistics(NamedTuple):
    """Counts since the fetch started in this process."""

    fetched: int
    """Chunks that arrived, were valid and were missing."""
    twice: int
    """Chunks that arrived but were already here."""
    wrong: int
    """Chunks whose digest did not match."""
    late: int
    """Chunks that timed out."""
    avoided: tuple[str, ...]
    """Neighbours that are temporarily not asked for chunks, for example after time-outs or corrupt data."""


class ChunkScheduler:
    """Fetches one file.

    Args:
        content: The file.
        have: The chunks already here, as a bitmap.
        device: This device's id, which determines the order among equally rare chunks.
        now_ns: Monotonic time.
    """

    def __init__(self, content: FileDigests, have: int, device: str, now_ns: int) -> None:
        self.content = content
        self.have = have
        self.waits = False
        """Whether the fetch is queued: it only polls the neighbours' bitmaps, and requests no chunks."""
        self._everything = (1 << content.count) - 1
        self._digests = content.digests()
        self._order = list(range(content.count))
        Random(f"{device} {content.sha256}").shuffle(self._order)  # noqa: S311 - an order, nothing secret
        self._sources: dict[str, ChunkSource] = {}
        is_small = content.count - have.bit_count() <= SMALL_CHUNKS
        self._rate_limit = ChunkRateLimit(content, now_ns, is_small=is_small)
        self._avoided_until: dict[str, int] = {}
        """Removed sources that are still being avoided, with the time until which they are avoided."""
        self._masked = self._paced = False
        """Why available chunks were last not requested: a faster neighbour has them, or the rate limit applies."""
        self._fetched = self._twice = self._wrong = self._late = 0

    @property
    def whole(self) -> bool:
        """Whether all chunks are here."""
        return self.have == self._everything

    @property
    def sources(self) -> list[str]:
        """The devices that are queried."""
        return list(self._sources)

    @property
    def peers(self) -> list[str]:
        """The neighbours that have any chunk."""
        return [peer for peer, source in self._sources.items() if source.have]

    def has_source(self, now_ns: int) -> bool:
        """Return whether a usable neighbour has a missing chunk."""
        return any(s.have & ~self.have and s.usable(now_ns) for s in self._sources.values())

    def statistics(self, now_ns: int) -> PullStatistics:
        """Return the counts so far."""
        avoided = tuple(p for p, source in self._sources.items() if not source.usable(now_ns))
        return PullStatistics(self._fetched, self._twice, self._wrong, self._late, avoided)

    # Events.

    def link_up(self, peer: str, now_ns: int) -> None:
        """Add a neighbour, or a distant device that is to be queried like one."""
        if peer not in self._sources and len(self._sources) < SOURCES_MAX:
            source = self._sources[peer] = ChunkSource(now_ns)
            source.avoided_until_ns = self._avoided_until.pop(peer, now_ns)

    def link_down(self, peer: str, now_ns: int) -> None:
        """Remove a neighbour or a distant device. Its open requests go to others."""
        source = self._sources.pop(peer, None)
        if source is None or source.usable(now_ns):
            return
        avoided = {name: until for name, until in self._avoided_until.items() if until > now_ns}
        if len(avoided) < SOURCES_MAX:
            avoided[peer] = source.avoided_until_ns  # reconnecting does not reset the avoidance
        self._avoided_until = avoided

    def on_have(self, peer: str, have: int | None) -> None:
        """Record which chunks a neighbour has; None if it does not know the file."""
        source = self._sources.get(peer)
        if source is not None:
            source.knows_file = have is not None
            source.have = (have or 0) & self._everything

    def on_reply(
        self, peer: str, want: tuple[int, ...], coming: Collection[int], now_ns: int
    ) -> None:
        """Handle a reply that lists the chunks that will follow. Call `on_have` first."""
        source = self._sources.get(peer)
        if source is None:
            return
        source.on_reply(now_ns)
        declined = [index for index in want if index not in coming and index in source.in_transit]
        for index in declined:
            del source.in_transit[index]
        if declined and len(declined) == len(want):
            is_advertised = any(source.have >> index & 1 for index in declined)
            source.on_declined(now_ns, is_advertised=is_advertised)

    def on_no_reply(self, peer: str, want: tuple[int, ...], now_ns: int) -> None:
        """Handle a query without a valid reply."""
        source = self._sources.get(peer)
        if source is None:
            return
        source.awaiting_reply = False
        for index in want:
            source.in_transit.pop(index, None)
        source.add_strike(now_ns)
        self._release_if_avoided(source, now_ns)

    def on_invalid(self, peer: str, now_ns: int) -> None:
        """Handle a malformed chunk message."""
        source = self._sources.get(peer)
        if source is not None:
            source.add_strike(now_ns)
            self._release_if_avoided(source, now_ns)

    def on_chunk(self, peer: str, index: int, data: bytes, now_ns: int) -> bool:
        """Handle a chunk from a neighbour. Return True if it is valid and was missing; the caller must write it."""
        source = self._sources.get(peer)
        if source is None or not source.usable(now_ns):
            return False
        if self.have >> index & 1:
            self._twice += 1
            source.in_transit.pop(index, None)
            return False
        if not self.add_chunk(index, data):
            source.on_wrong_bytes(now_ns)
            self._release_if_avoided(source, now_ns)
            return False
        if asked := source.in_transit.get(index):
            self._rate_limit.on_chunk(now_ns - asked[0])
        source.on_chunk(index, now_ns)
        return True

    def is_awaiting(self, peer: str, index: int) -> bool:
        """Return whether a chunk was requested from a neighbour and has not arrived."""
        source = self._sources.get(peer)
        return source is not None and index in source.in_transit

    def add_chunk(self, index: int, data: bytes) -> bool:
        """Check a chunk from any source. Return True if it is valid and was missing; the caller must write it."""
        if self.have >> index & 1:
            self._twice += 1
            return False
        if hashlib.sha256(data).digest() != self._digests[index]:
            self._wrong += 1
            return False
        self._fetched += 1
        self.have |= 1 << index
        return True

    def on_chunk_lost(self, index: int) -> None:
        """Mark a chunk as missing: it could not be written, or is damaged."""
        self.have &= ~(1 << index)

    def on_have_sent(self, peer: str, now_ns: int) -> None:
        """Record that this device's chunks were announced to a neighbour."""
        source = self._sources.get(peer)
        if source is not None:
            source.have_sent, source.have_sent_ns = self.have, now_ns

    # Actions.

    def next_ns(self, now_ns: int) -> int:
        """Return when to call `queries` and `peers_to_notify` again, if nothing happens before."""
        due_ns = now_ns + REASK_NS
        if self._masked:
            due_ns = now_ns + MASKED_NS
        if self._paced:
            due_ns = min(due_ns, self._rate_limit.next_ns)
        for source in self._sources.values():
            if self._needs_note(source):
                due_ns = min(due_ns, max(now_ns, self._note_due_ns(source)))
            if self.whole:
                continue
            if (late_ns := source.late_ns) is not None:
                due_ns = min(due_ns, late_ns)
            if not source.awaiting_reply:
                rests_until_ns = max(source.paused_until_ns, source.avoided_until_ns)
                resumes = source.have & ~self.have and rests_until_ns > now_ns
                again_ns = rests_until_ns if resumes else max(source.due_ns, rests_until_ns)
                due_ns = min(due_ns, again_ns)
        return due_ns

    def queries(self, now_ns: int) -> list[ChunkRequest]:
        """Return the queries to send now. Each one also announces this device's chunks."""
        self._masked = False
        if self.whole:
            return []
        if self._paced and now_ns >= self._rate_limit.next_ns:
            self._rate_limit.end_wait(now_ns)
        self._expire(now_ns)
        ready = [
            (source.cost_ns(self._everything, now_ns), source.due_ns, peer)
            for peer, source in self._sources.items()
            if source.usable(now_ns)
            and not source.awaiting_reply
            and now_ns >= source.paused_until_ns
        ]
        requests = []
        for _, _, peer in sorted(ready):  # among equals, the one queried longest ago
            source = self._sources[peer]
            want = self._chunks_to_request(source, now_ns)
            if want or now_ns >= source.due_ns:
                source.on_query(now_ns)
                self._rate_limit.spend(len(want), now_ns)
                in_flight = len(source.in_transit) + len(want)
                source.in_transit.update(dict.fromkeys(want, (now_ns, in_flight)))
                self.on_have_sent(peer, now_ns)
                requests.append(ChunkRequest(peer, want))
        self._paced = not self._rate_limit.chunks(now_ns)
        return requests

    def peers_to_notify(self, now_ns: int) -> list[str]:
        """Return the neighbours to notify now of this device's chunks. When all are here, notify at once."""
        peers = [
            peer
            for peer, source in self._sources.items()
            if self._needs_note(source) and (self.whole or now_ns >= self._note_due_ns(source))
        ]
        for peer in peers:
            self.on_have_sent(peer, now_ns)
        return peers

    # Internal.

    def _needs_note(self, source: ChunkSource) -> bool:
        return source.knows_file and bool(self.have & ~source.have_sent & ~source.have)

    def _note_due_ns(self, source: ChunkSource) -> int:
        return source.have_sent_ns + NOTE_CHUNKS * self._rate_limit.chunk_ns

    def _chunks_to_request(self, source: ChunkSource, now_ns: int) -> tuple[int, ...]:
        """Return the chunks to request from a neighbour; none unless at least half of its window is free."""
        window = source.window
        if source.have == self._everything and self._has_other_fetchers(source):
            window = min(window, SEED_WINDOW)
        free_slots = window - len(source.in_transit)
        allowed = self._rate_limit.chunks(now_ns)
        if self.waits or not allowed or free_slots < max(1, window // 2):
            return ()
        taken = [index for other in self._sources.values() for index in other.in_transit]
        free_slots = min(free_slots, IN_TRANSIT_MAX - len(taken), allowed)
        open_ = source.have & ~self.have
        for index in taken:
            open_ &= ~(1 << index)
        if not open_ or free_slots <= 0:
            return ()
        at_faster_sources, own_ns = 0, source.cost_ns(self._everything, now_ns)
        offered_once = offered_twice = 0
        for other in self._sources.values():
            if not other.usable(now_ns):
                continue
            offered_twice |= offered_once & other.have
            offered_once |= other.have
            if other is not source and other.cost_ns(self._everything, now_ns) < own_ns:
                at_faster_sources |= other.have
        self._masked |= bool(open_ & at_faster_sources)
        open_ &= ~at_faster_sources
        rare, rest = open_ & ~offered_twice, open_ & offered_twice
        candidates = chain(
            (index for index in self._order if rare >> index & 1),
            (index for index in self._order if rest >> index & 1),
        )
        return tuple(islice(candidates, free_slots))

    def _has_other_fetchers(self, source: ChunkSource) -> bool:
        """Return whether another neighbour knows this file, and so may request the same chunks from `source`."""
        return any(other.knows_file and other is not source for other in self._sources.values())

    def _expire(self, now_ns: int) -> None:
        """Time out overdue chunks, so that other sources are asked. Chunks that expire together are one strike."""
        for source in self._sources.values():
            late_ns = source.late_ns
            if late_ns is None or now_ns < late_ns:
                continue
            timeout_ns = source.timeout_ns
            late = [i for i, asked in source.in_transit.items() if now_ns >= asked[0] + timeout_ns]
            for index in late:
                del source.in_transit[index]
            self._late += len(late)
            source.add_strike(now_ns)
            self._release_if_avoided(source, now_ns)

    @staticmethod
    def _release_if_avoided(source: ChunkSource, now_ns: int) -> None:
        if not source.usable(now_ns):
            source.in_transit.clear()
