"""Counts how many messages are missing in the ranges that streams have moved past (holes).

Positions number bundles, and a bundle holds any number of messages. So each device also keeps a *running total* of each
stream's messages. After a gap this device's total is too low, and the difference from a neighbour's total
is the gap's *shortfall*: the number of messages in it. Bundles that arrive late reduce the shortfall.

Totals are comparable only if they count from the same position. All devices count from a stream's first bundle. An
origin that has no running total for its stream, as after an upgrade, starts one with its next incarnation. Every other
device without a running total adopts a neighbour's (`totals_exchange.py`).

A shortfall is only a lower bound if the origin has restarted within the gap. This device may have counted bundles that
the origin had sent and not stored, and these are in no neighbour's total. A hole without a shortfall is reported with
the number of its bundles.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.events import Loss, Shortfall, StoredTotal
from flockmq_broker.mesh.limits import BUNDLE_MESSAGES_MAX, HOLES_MAX
from flockmq_broker.mesh.tables.counting import counted_messages
from flockmq_broker.mesh.tables.log import gaps_between
from flockmq_broker.mesh.wire.bundle import START, bundles_between
from flockmq_broker.mesh.wire.skip import UNCOUNTED

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges, RestoredState
    from flockmq_broker.mesh.tables.holes import Holes
    from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.tables.streams import ReliableStream
    from flockmq_broker.mesh.wire.bundle import Position, Span, Stream


class MessageCount(NamedTuple):
    """A number of missing or lost messages."""

    messages: int = 0
    is_exact: bool = True
    """False if the number is a lower bound."""

    def plus(self, other: MessageCount) -> MessageCount:
        """Return the sum of two counts."""
        return MessageCount(self.messages + other.messages, self.is_exact and other.is_exact)


class Total(NamedTuple):
    """The number of messages in a range of a stream."""

    since: Position
    """The position after which the count begins. Its sequence is 0 if that is the beginning of the stream."""
    upto: Position
    messages: int


class _RunningTotal:
    """The running count of the messages in one stream."""

    __slots__ = ("gap", "messages", "position", "since")

    def __init__(
        self, since: Position, position: Position, messages: int, gap: Span | None = None
    ) -> None:
        self.since = since
        """The position after which the count begins; START if the stream's first bundle is missing."""
        self.position = position
        self.messages = messages
        self.gap = gap
        """The range whose missing messages are not in the total yet. It spans all gaps since the last comparison."""


class LossCounts:
    """Counts the messages of each reliable stream, and derives from neighbours' counts how many are missing."""

    __slots__ = (
        "_holes",
        "_log",
        "_needs_totals",
        "_running_totals",
        "_shortfalls",
        "_streams",
        "_unstored_shortfalls",
        "unstored",
    )

    def __init__(
        self,
        streams: dict[Stream, ReliableStream],
        log: BundleLog,
        holes: Holes,
        restored: RestoredState,
    ) -> None:
        self._streams, self._log, self._holes = streams, log, holes
        self._running_totals = {
            stream: _RunningTotal(*stored)
            for stream, stored in restored.tallies.items()
            # An earlier release moves the position without the running total.
            if stored.position == restored.passed.get(stream)
        }
        self._shortfalls = dict(restored.shortfalls)
        """By stream: its ranges with a known number of missing messages, in order. The ranges do not touch each
        other."""
        self.unstored: dict[Stream, None] = {}
        """The streams whose counts of total or missing messages have changed since the last commit."""
        self._unstored_shortfalls: dict[Stream, None] = {}
        self._needs_totals = True
        """Whether further streams may need a neighbour's message count."""
        for stream in restored.shortfalls:
            self._drop_closed(stream)

    # Running totals.

    def on_passed(self, stored: EncodedBundle, *, is_own: bool = False) -> None:
        """Count the next bundle of a stream."""
        stream, header = stored.stream, stored.header
        if header.sequence == 1:
            self._on_new_incarnation(stored, is_own=is_own)
        running_total = self._running_totals.get(stream)
        if running_total is not None:
            running_total.position = stored.position
            running_total.messages += counted_messages(header)
            self.unstored[stream] = None

    def _on_new_incarnation(self, first: EncodedBundle, *, is_own: bool) -> None:
        stream, previous = first.stream, first.header.previous
        running_total = self._running_totals.pop(stream, None)
        if previous == START:
            self._running_totals[stream] = _RunningTotal((first.position[0], 0), previous, 0)
        # This device may have passed bundles that the origin had sent, but not stored. No other total has them.
        elif (
            running_total is not None
            and (messages := self._total_at(stream, previous, running_total)) >= 0
        ):
            self._running_totals[stream] = _RunningTotal(
                running_total.since, previous, messages, running_total.gap
            )
        elif is_own:
            self._running_totals[stream] = _RunningTotal(previous, previous, 0)
        else:
            self._needs_totals = True

    def _total_at(self, stream: Stream, position: Position, running_total: _RunningTotal) -> int:
        """Return a stream's message count at an earlier position; -1 if the log lacks a bundle since then."""
        later = self._log.count_messages(stream, position, running_total.position)
        return -1 if later is None else running_total.messages - later

    def on_skipped(self, stream: Stream, after: Position, upto: Position) -> None:
        """Note that a stream has moved past a gap."""
        if after == START:
            self._running_totals[stream] = _RunningTotal(START, START, 0)
        if (running_total := self._running_totals.get(stream)) is not None:
            running_total.position, running_total.gap = (
                upto,
                (running_total.gap[0] if running_total.gap else after, upto),
            )
            self.unstored[stream] = None
        self._needs_totals = True

    def on_obsolete(self, stream: Stream, upto: Position, messages: int) -> None:
        """Add the messages of skipped obsolete bundles to a stream's count. If UNCOUNTED, a neighbour must be asked."""
        if messages == UNCOUNTED:
            self.forget(stream)
            self._needs_totals = True
        elif (running_total := self._running_totals.get(stream)) is not None:
            running_total.position, running_total.messages = upto, running_total.messages + messages
            self.unstored[stream] = None

    def forget(self, stream: Stream) -> None:
        """Discard the message count of a stream that is forgotten, or whose bundles have new positions."""
        self._running_totals.pop(stream, None)
        self.unstored.pop(stream, None)

    # Comparisons with neighbours.

    def expect_totals(self) -> None:
        """Have the neighbours asked for their message counts, because a stream or a neighbour is new."""
        self._needs_totals = True

    def take_need_for_totals(self) -> bool:
        """Return whether further streams may need a neighbour's message count since the last call."""
        needs_totals, self._needs_totals = self._needs_totals, False
        return needs_totals

    def total(self, stream: Stream) -> Total | None:
        """Return the total number of messages in a stream; None if it is unknown."""
        running_total = self._running_totals.get(stream)
        if running_total is None or running_total.gap is not None:
            return None
        return Total(running_total.since, running_total.position, running_total.messages)

    def incomplete(self) -> list[Stream]:
        """Return the streams for which this device needs a neighbour's message count."""
        return [stream for stream in self._streams if self.is_incomplete(stream)]

    def is_incomplete(self, stream: Stream) -> bool:
        """Return whether a stream has begun here, and its total number of messages is unknown."""
        reliable = self._streams.get(stream)
        return reliable is not None and reliable.position > START and self.total(stream) is None

    def is_comparable(self, stream: Stream, total: Total) -> bool:
        """Return whether a neighbour's message count starts at the same position as this device's, if this has one."""
        running_total = self._running_totals.get(stream)
        if running_total is None or running_total.since == total.since:
            return True
        return running_total.since == START and not total.since[1]

    def adopt(self, stream: Stream, total: Total) -> None:
        """Adopt a neighbour's message count for a stream, and derive from it how many messages are missing here.

        Nothing changes unless the log has all bundles from the total's position to the stream's.
        """
        position, running_total = self._streams[stream].position, self._running_totals.get(stream)
        later = self._log.count_messages(stream, total.upto, position)
        if later is None:
            return
        messages = total.messages + later
        if (
            running_total is not None
            and running_total.gap is not None
            and self.is_comparable(stream, total)
        ):
            after, upto = running_total.gap
            is_exact = upto[0] == (total.since if after == START else after)[0]
            shortfall = Shortfall(after, upto, messages - running_total.messages, is_exact)
            if _is_plausible(shortfall):
                self.add_shortfall(stream, shortfall)
        self._running_totals[stream] = _RunningTotal(total.since, position, messages)
        self.unstored[stream] = None

    # Shortfalls.

    def add_shortfall(self, stream: Stream, new: Shortfall) -> None:
        """Record how many messages are missing in a range, and merge that with adjacent or overlapping records."""
        others = []
        for shortfall in self._shortfalls.get(stream, ()):
            if shortfall.upto < new.after or new.upto < shortfall.after:
                others.append(shortfall)
            else:
                after, upto = min(shortfall.after, new.after), max(shortfall.upto, new.upto)
                new = Shortfall(after, upto, *_count_of(shortfall).plus(_count_of(new)))
        self._replace(stream, sorted([*others, new])[-HOLES_MAX:])
        self._drop_closed(stream)

    def on_filled(self, stream: Stream, position: Position, messages: int) -> None:
        """Count messages that have arrived late. Call it after their range is removed from the holes."""
        shortfalls = self._shortfalls.get(stream, [])
        for at, shortfall in enumerate(shortfalls):
            if shortfall.after < position <= shortfall.upto:
                left = shortfall._replace(messages=max(0, shortfall.messages - messages))
                is_open = self._holes.overlaps(stream, shortfall.after, shortfall.upto)
                still_open = [left] if is_open and _is_plausible(left) else []
                self._replace(stream, [*shortfalls[:at], *still_open, *shortfalls[at + 1 :]])
                return
        running_total = self._running_totals.get(stream)
        if (
            running_total is not None
            and running_total.gap is not None
            and running_total.gap[0] < position <= running_total.gap[1]
        ):
            running_total.messages += messages
            self.unstored[stream] = None

    def on_filled_uncounted(self, stream: Stream, after: Position, upto: Position) -> None:
        """Discard the message counts for a missing range that contained an unknown number of obsolete messages."""
        shortfalls = self._shortfalls.get(stream, [])
        others = [
            shortfall
            for shortfall in shortfalls
            if shortfall.upto <= after or upto <= shortfall.after
        ]
        if len(others) < len(shortfalls):
            self._replace(stream, others)
        running_total = self._running_totals.get(stream)
        if (
            running_total is not None
            and running_total.gap is not None
            and running_total.gap[0] < upto
        ):
            self.forget(stream)

    def give_up(self, stream: Stream, after: Position, upto: Position) -> Loss:
        """Return the `Loss` for a range that was given up. A count for several ranges is reported with the last."""
        count = self._uncounted(stream, [(after, upto)]).plus(self._drop_closed(stream))
        running_total = self._running_totals.get(stream)
        if (
            running_total is not None
            and running_total.gap is not None
            and running_total.gap[0] < upto
        ):
            del self._running_totals[stream]  # a comparison would count these messages again
        return Loss(stream[0], stream[1], after, upto, *count)

    def missing(self) -> dict[str, MessageCount]:
        """Return how many messages are missing, for each origin that has any."""
        counts: dict[str, MessageCount] = {}
        for stream in sorted(self._holes.by_stream):
            count = self._uncounted(stream, self._holes.spans(stream))
            for shortfall in self._shortfalls.get(stream, ()):
                count = count.plus(_count_of(shortfall))
            counts[stream[0]] = counts.get(stream[0], MessageCount()).plus(count)
        return {origin: count for origin, count in counts.items() if count.messages}

    def _uncounted(self, stream: Stream, holes: list[Span]) -> MessageCount:
        """Return a lower bound of the missing messages, one per bundle, in the parts of `holes` that have no count."""
        counted = [
            (shortfall.after, shortfall.upto) for shortfall in self._shortfalls.get(stream, ())
        ]
        bundles = 0
        for after, upto in holes:
            inside = [span for span in counted if span[0] < upto and after < span[1]]
            bundles += sum([bundles_between(*span) for span in gaps_between(inside, after, upto)])
        return MessageCount(bundles, is_exact=not bundles)

    def _drop_closed(self, stream: Stream) -> MessageCount:
        """Drop a stream's records of missing messages whose holes are filled; return how many messages they counted."""
        still_open, count = [], MessageCount()
        shortfalls = self._shortfalls.get(stream, [])
        for shortfall in shortfalls:
            if self._holes.overlaps(stream, shortfall.after, shortfall.upto):
                still_open.append(shortfall)
            else:
                count = count.plus(_count_of(shortfall))
        if len(still_open) < len(shortfalls):
            self._replace(stream, still_open)
        return count

    def _replace(self, stream: Stream, shortfalls: list[Shortfall]) -> None:
        self._shortfalls[stream] = shortfalls
        if not shortfalls:
            del self._shortfalls[stream]
        self.unstored[stream] = self._unstored_shortfalls[stream] = None

    # Storage.

    def store(self, changes: MeshChanges) -> None:
        """Add the message counts that have changed to this turn's commit."""
        streams, self.unstored = self.unstored, {}
        for stream in streams:
            if (running_total := self._running_totals.get(stream)) is None:
                continue
            position, messages = self._streams[stream].position_to_store, running_total.messages
            if position != running_total.position:  # a large message is in progress
                messages = self._total_at(stream, position, running_total)
            if messages >= 0:
                changes.tallies[stream] = StoredTotal(
                    running_total.since, position, messages, running_total.gap
                )
        if self._unstored_shortfalls:
            streams, self._unstored_shortfalls = self._unstored_shortfalls, {}
            changes.shortfalls = {stream: self._shortfalls.get(stream, []) for stream in streams}


def _count_of(shortfall: Shortfall) -> MessageCount:
    return MessageCount(shortfall.messages, shortfall.is_exact)


def _is_plausible(shortfall: Shortfall) -> bool:
    """Return whether a range can hold this many messages. A lower bound of 0 would hide the gap."""
    after, upto, messages, is_exact = shortfall
    fits = after[0] != upto[0] or messages <= bundles_between(after, upto) * BUNDLE_MESSAGES_MAX
    return fits and messages >= (0 if is_exact else 1)
