"""Selects the neighbour that is asked to fill a gap in a stream.

Neighbours that claim to hold the missing bundles are asked first, one after another. A neighbour that has left
REQUESTS_UNANSWERED_MAX requests unanswered is skipped. If no neighbour claims to hold the bundles, all are asked in
turn, because one may hold them behind a gap of its own. A false claim costs requests and nothing else.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import REQUESTS_UNANSWERED_MAX
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Position, Stream


class OpenGap:
    """A gap in a stream, with the requests made to fill it."""

    __slots__ = (
        "due_ns",
        "failed_requests",
        "fetched_after",
        "graft",
        "position",
        "refused",
        "requested_from",
        "requested_ns",
        "requested_upto",
        "resent_upto",
        "revoked_upto",
        "source",
        "unanswered_upto",
        "unfillable_since_ns",
    )

    def __init__(self, due_ns: int) -> None:
        self.due_ns = due_ns
        self.graft = False
        """Whether the gap shows that the origin's broadcast tree is broken."""
        self.source = ""
        """The neighbour that sent the newest bundle waiting behind the gap."""
        self.requested_from = ""
        """The neighbour that was asked last; empty if there is none."""
        self.requested_ns = 0
        self.requested_upto = START
        self.fetched_after: Position | None = None
        """The position after which the asked neighbour has itself fetched bundles since the last request, or None."""
        self.position = START
        """The stream's position at the last request. When it changes, `failed_requests` is reset."""
        self.resent_upto = START
        """The highest position of a resent bundle. Earlier bundles that are still missing were lost in transit."""
        self.unanswered_upto = START
        """The position up to which bundles were already requested in vain, with an earlier gap that was given up."""
        self.failed_requests: Counter[str] = Counter()
        """By neighbour asked at this position: its unanswered requests (possibly 0) for bundles it claimed to hold."""
        self.refused: dict[str, Position] = {}
        """By neighbour: the stream's position when the next bundle from there was refused for its tag."""
        self.revoked_upto = START
        """The highest position refused because its origin is revoked. Unlike a refusal for a missing key, it is
        final."""
        self.unfillable_since_ns: int | None = None
        """Since when no neighbour has claimed to hold the missing bundles."""


class GapSearch:
    """Selects a neighbour for one gap, by each neighbour's current position in the stream."""

    def __init__(
        self, stream: Stream, gap: OpenGap, mine: ReliableStream | None, peers: dict[str, Peer]
    ) -> None:
        self.stream = stream
        self.gap = gap
        self.mine = mine
        """This device's stream; None if nothing of it has arrived."""
        self.position = mine.position if mine else START
        self._peers = peers
        self.ahead: dict[str, tuple[Position, Position]] = {}
        """By neighbour that is ahead: its position and low-water mark in the stream. It holds all between them."""
        for name, peer in peers.items():
            reached = peer.progress.position(stream)
            if reached > self.position:
                entry = peer.progress.entries.get(stream)
                self.ahead[name] = (reached, entry[1] if entry is not None else START)

    def holders(self) -> list[str]:
        """Return the neighbours that claim to hold the missing bundles, without those that failed too often.

        A bundle whose tag is refused must not hold back valid ones, whoever has it.
        """
        gap = self.gap
        candidates = [
            name
            for name, (_, low_water) in self.ahead.items()
            if low_water <= self.position and (self._may_answer(name) or self._is_author(name))
        ]
        source = gap.source
        if (
            self.mine is not None
            and self.mine.waiting
            and source in self._peers
            and self._peers[source].established
            and source not in self.ahead
            and self._may_answer(source)
        ):
            candidates.append(source)
        if self.mine is not None and self.mine.waiting:
            return [name for name in candidates if gap.refused.get(name) != self.position]
        return candidates

    @property
    def is_revoked(self) -> bool:
        """Whether missing bundles were refused because their origin is revoked."""
        return self.gap.revoked_upto > self.position

    def _may_answer(self, name: str) -> bool:
        return self.gap.failed_requests[name] < REQUESTS_UNANSWERED_MAX and not self.is_revoked

    def _is_author(self, name: str) -> bool:
        """Return whether a neighbour has published the missing bundles from its present disk.

        It may then fail any number of times: no other device knows better, and a false claim only harms its own
        messages. A waiting bundle that bypasses the gap shows that the gap belongs to a disk which the origin has lost.
        """
        waiting = self.mine.waiting.values() if self.mine else ()
        return name == self.stream[0] and all(
            stored.header.previous > self.position for stored in waiting
        )

    def fallbacks(self) -> list[str]:
        """Return the neighbours to ask if none claims to hold the missing bundles.

        If nothing of the stream has arrived, only neighbours that once had the bundles but no longer hold them are
        returned. Refused bundles are requested again, since their origin's name may have a new certificate.
        """
        if self.mine is not None or self.is_revoked:
            return [name for name, peer in self._peers.items() if peer.established]
        return [name for name, (_, low_water) in self.ahead.items() if low_water > self.position]

    def choose_peer(self) -> str | None:
        """Return the neighbour to ask: another one than last time, if possible."""
        candidates = self.holders() or self.fallbacks()
        if not candidates:
            return None
        candidates.sort()
        requested_from = self.gap.requested_from
        after_last = [name for name in candidates if requested_from and name > requested_from]
        return (after_last or candidates)[0]
