"""Ordering and deduplication per stream: reliable bundles pass exactly once and in order, best-effort at most once.

A bundle *passes* when it is released for delivery. A stream is one lane of one origin. Reliable bundles are numbered
from 1 within an incarnation, and the first bundle of an incarnation names the stream's previous position (`closes`). So
a stream is one chain over all incarnations:

    ... (3,40) -> (3,41) -> (7,1 closes 3,41) -> (7,2) ...

One position, (incarnation, sequence), acknowledges everything before it, like a cumulative acknowledgement in TCP.
`ReliableStream.accept` accepts bundles in any order, and passes the bundles that are next in sequence. Others wait in a
bounded reorder buffer until repair fills the gap, or until `jump` moves past it (`tables/holes.py`).

After a boot the stored position shows what was delivered before. Bundles up to `rebuild_upto` that are fetched again
are history: they are delivered once, marked `rebuild`, and do not change the position.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import DUPLICATE_WINDOW, LOG_BUNDLES_MAX, WAITING_BUNDLES_MAX
from flockmq_broker.mesh.tables.log import gaps_between
from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.tables.repeats import RepeatFilter
    from flockmq_broker.mesh.wire.bundle import Header, Position, Span

_MASK: Final = (1 << DUPLICATE_WINDOW) - 1


class AcceptResult(Enum):
    """The outcome of `ReliableStream.accept`."""

    NEW = auto()
    REBUILD = auto()
    FULL = auto()
    """The reorder buffer is full. The bundle was not accepted; repair will fetch it again."""


class ReliableStream:
    """The position and reorder buffer of one reliable lane of one origin."""

    __slots__ = (
        "_rebuilt",
        "branches",
        "large",
        "position",
        "rebuild_upto",
        "repeats",
        "waiting",
        "waiting_bytes",
    )

    def __init__(self, position: Position = START, *, rebuild: bool = False) -> None:
        self.position = position
        self.waiting: dict[Position, EncodedBundle] = {}
        self.waiting_bytes = 0
        self.large = (START, START)
        """For the large message in progress: the position before its first piece, and the position of its last."""
        self.rebuild_upto = position if rebuild else START
        self.branches: tuple[Span, ...] = ()
        """In an own stream: the ranges in which the disk may have lost sent bundles, which are accepted as history."""
        self.repeats: RepeatFilter | None = None
        """The filter for renumbered duplicates. It exists from the start of an incarnation until the first new
        bundle."""
        self._rebuilt: set[Position] = set()

    @property
    def position_to_store(self) -> Position:
        """The position from which to continue after a boot: before a large message that is incomplete."""
        before, last = self.large
        return before if before < self.position < last else self.position

    def knows(self, position: Position) -> bool:
        """Return whether a bundle at this position has been accepted before."""
        if position > self.position:
            return position in self.waiting
        is_history = position <= self.rebuild_upto or self.branch_at(position) is not None
        return not is_history or position in self._rebuilt

    def branch_at(self, position: Position) -> Span | None:
        """Return the range of possibly lost own bundles (`branches`) that contains a position, or None."""
        for span in self.branches:
            if span[0] < position <= span[1]:
                return span
        return None

    def accept(self, stored: EncodedBundle) -> tuple[AcceptResult, list[EncodedBundle]]:
        """Accept a bundle that is not a duplicate. Return the outcome, and the bundles that pass now, in order."""
        position = stored.position
        incarnation, sequence = self.position
        if not self.waiting and position == (incarnation, sequence + 1):  # the common case
            self.position = position
            return AcceptResult.NEW, [stored]
        if position <= self.position:
            if len(self._rebuilt) >= LOG_BUNDLES_MAX:
                return AcceptResult.FULL, []  # more than any log can hold
            self._rebuilt.add(position)
            return AcceptResult.REBUILD, []
        if len(self.waiting) >= WAITING_BUNDLES_MAX:
            farthest = max(self.waiting)
            if position > farthest:
                return AcceptResult.FULL, []
            self._take(farthest)
        self.waiting[position] = stored
        self.waiting_bytes += stored.weight_bytes
        return AcceptResult.NEW, self.advance()

    def advance(self) -> list[EncodedBundle]:
        """Remove and return the buffered bundles that are next in order. Needed only after the position has jumped."""
        passed: list[EncodedBundle] = []
        while self.waiting:
            incarnation, sequence = self.position
            position = (incarnation, sequence + 1)
            if position not in self.waiting:
                next_incarnation = self._next_incarnation()
                if next_incarnation is None:
                    break
                position = next_incarnation
            following = self._take(position)
            self.position = following.position
            passed.append(following)
            if following.header.sequence == 1:
                self._drop_passed()
        return passed

    def first_waiting(self) -> EncodedBundle | None:
        """Return the first bundle after the nearest gap."""
        return self.waiting[min(self.waiting)] if self.waiting else None

    def gaps(self, upto: Position, at_most: int, branch_ends: dict[int, Position]) -> list[Span]:
        """Return the gaps up to a position, as (after, up to), the nearest first.

        An origin can lose bundles from its disk after sending them, so that its next incarnation bypasses them
        (`delivery/forks.py`). `branch_ends` maps that incarnation to the last lost position, where its gap then ends.

        If the reorder buffer is full, the gap behind its last bundle is left out, since what fills it could not be
        stored.
        """
        if len(self.waiting) >= WAITING_BUNDLES_MAX:
            upto = min(upto, max(self.waiting))
        chain = (
            (_sent_before(self.waiting[p].header, branch_ends), p) for p in sorted(self.waiting)
        )
        return gaps_between(chain, self.position, upto)[:at_most]

    def jump(self, to: Position) -> Position:
        """Move past missing bundles up to `to`, stopping before the first buffered bundle. Return the new position."""
        first = self.first_waiting()
        if first is not None:
            to = min(to, first.header.previous)
        self.position = max(self.position, to)
        return self.position

    def pass_obsolete(self, upto: Position) -> None:
        """Move the stream past obsolete bundles up to `upto`, dropping buffered ones and a partial large message."""
        self.position, self.large = upto, (START, START)
        self._drop_passed()

    def end_rebuild(self) -> None:
        """Stop accepting older bundles as history, except this device's own that its disk has lost (`branches`)."""
        self.rebuild_upto = START
        self._rebuilt = set(filter(self.branch_at, self._rebuilt)) if self.branches else set()

    def _drop_passed(self) -> None:
        """Remove waiting bundles before the position: leftovers of an incarnation that ended without them."""
        for position in [p for p in self.waiting if p <= self.position]:
            self._take(position)

    def _take(self, position: Position) -> EncodedBundle:
        stored = self.waiting.pop(position)
        self.waiting_bytes -= stored.weight_bytes
        return stored

    def _next_incarnation(self) -> Position | None:
        """Return the position of the next incarnation's first bundle, if it is buffered and no gap precedes it."""
        firsts = [p for p in self.waiting if p[1] == 1 and p[0] > self.position[0]]
        if not firsts:
            return None
        first = min(firsts)
        header = self.waiting[first].header
        if header.closes is not None and not header.closes_lost and header.closes > self.position:
            return None
        return first


def _sent_before(header: Header, branch_ends: dict[int, Position]) -> Position:
    """Return the last position that the origin had sent before a bundle, in the incarnation that the bundle follows.

    A branch in another incarnation is ignored, since its bundles may have been sent again with new numbers. The search
    for holes fetches it later, and such duplicates are then dropped (`delivered_copies.py`).
    """
    previous, end = header.previous, branch_ends.get(header.incarnation, START)
    return max(previous, end) if end[0] == previous[0] else previous


class SequenceWindow:
    """Recognises duplicates by their numbers, with a sliding window as in IPsec (RFC 4303, section 3.4.3).

    The window holds the newest number, and one bit for each of the last DUPLICATE_WINDOW numbers. The caller decides
    how to treat older numbers. Numbers start at 1. A number far ahead, forged or not, costs no more than any other.
    """

    __slots__ = ("_bits", "newest")

    def __init__(self) -> None:
        self.newest = 0
        self._bits = 0

    def reaches(self, number: int) -> bool:
        """Return whether a number is new enough to be recognised as a duplicate."""
        return self.newest - number < DUPLICATE_WINDOW

    def has(self, number: int) -> bool:
        """Return whether a number was received, if it is within the window."""
        return number <= self.newest and bool(self._bits >> (self.newest - number) & 1)

    def add(self, number: int) -> None:
        """Record a received number."""
        ahead = number - self.newest
        if ahead <= 0:
            self._bits |= 1 << -ahead
            return
        # Shifting by a forged number could create a huge integer.
        shifted_bits = self._bits << ahead if ahead < DUPLICATE_WINDOW else 0
        self.newest, self._bits = number, (shifted_bits | 1) & _MASK


class BestEffortStream:
    """The deduplication window of one best-effort lane of one origin."""

    __slots__ = ("_window", "incarnation", "periodic_run")

    def __init__(self) -> None:
        self.incarnation = 0
        self.periodic_run = 0
        """How many of the latest bundles in a row have had only heartbeats and resource reports."""
        self._window = SequenceWindow()

    @property
    def position(self) -> Position:
        """The newest position received."""
        return (self.incarnation, self._window.newest)

    def knows(self, incarnation: int, sequence: int) -> bool:
        """Return whether a bundle was received before, or is too old to be recognised."""
        if incarnation != self.incarnation:
            return incarnation < self.incarnation
        return not self._window.reaches(sequence) or self._window.has(sequence)

    def accept(self, incarnation: int, sequence: int) -> None:
        """Accept a bundle that is not a duplicate."""
        if incarnation > self.incarnation:
            self.incarnation, self._window = incarnation, SequenceWindow()
        self._window.add(sequence)
