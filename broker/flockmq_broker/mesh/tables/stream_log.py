"""The part of the log (`log.py`) that holds one stream: its bundles and skips, in order of their positions."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from enum import Enum, auto
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.wire.bundle import START, decode_header, read_body_bytes
from flockmq_broker.mesh.wire.skip import UNCOUNTED, Skip

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.wire.bundle import Position, Stream

_POSITION: Final = attrgetter("position")


class Content(Enum):
    """What a logged bundle still contains: current messages, only retained values, or nothing of use."""

    MESSAGES = auto()
    """The bundle has unexpired messages that the retained map cannot supply."""
    VALUES = auto()
    """The bundle has only retained values, at least one of which is still current."""
    OBSOLETE = auto()
    """The bundle has expired, or has only retained values that are superseded."""


class LogEntry:
    """A bundle or a skip in the log, as encoded bytes and the few fields needed to find it."""

    __slots__ = (
        "body",
        "content",
        "expires_ns",
        "head",
        "hops",
        "position",
        "skip",
        "stream",
    )

    def __init__(self, stream: Stream, position: Position, head: bytes, hops: int) -> None:
        self.stream = stream
        self.position = position
        self.head = head
        """The encoded header; empty once the entry is removed."""
        self.hops = hops
        self.body = b""
        """The encoded body; empty once the bundle has expired."""
        self.expires_ns: int | None = 0
        self.skip: Skip | None = None
        """The skip record, if this entry stands for a run of obsolete bundles that ends at `position`."""
        self.content = Content.MESSAGES

    @property
    def before(self) -> Position:
        """The position that precedes this entry in its stream."""
        incarnation, sequence = self.position
        if self.skip is not None:
            return (incarnation, sequence - self.skip.bundles)
        if sequence > 1:
            return (incarnation, sequence - 1)
        return decode_header(self.head).closes or START

    @property
    def is_irreplaceable(self) -> bool:
        """Whether the entry has unexpired messages that the retained map cannot supply."""
        return self.skip is None and self.content is Content.MESSAGES

    @property
    def size_bytes(self) -> int:
        """The bundle's current size in memory."""
        return len(self.head) + len(self.body)

    @property
    def weight_bytes(self) -> int:
        """The bundle's size on disk, where an expired body is not removed."""
        return len(self.head) + (len(self.body) or read_body_bytes(self.head))

    def absorb(self, other: LogEntry) -> None:
        """Extend this entry's run of obsolete bundles by the adjacent or overlapping run of another entry."""
        mine, others = self.skip, other.skip
        assert mine is not None
        assert others is not None
        last = self if self.position >= other.position else other
        bundles = last.position[1] - min(self.before, other.before)[1]
        messages = UNCOUNTED
        if bundles == mine.bundles + others.bundles:
            if UNCOUNTED not in (mine.messages, others.messages):
                messages = mine.messages + others.messages
        elif bundles in (mine.bundles, others.bundles):
            messages = mine.messages if bundles == mine.bundles else others.messages
        self.position, self.head = last.position, last.head
        self.skip = Skip(last.head, bundles, messages)


class StreamLog:
    """The entries of one stream, in order of their positions.

    Uses a list instead of a mapping, which would take 5 MB for 50,000 bundles.

    Many removals are of the oldest entry. It keeps its slot at first, and the list is compacted once a
    sixteenth of the slots is unused. Compacting on every removal doubled the cost of a publish with a log of 50,000
    bundles (measured); a removed bundle takes 100 bytes.
    """

    __slots__ = (
        "_first",
        "entries",
        "irreplaceable",
        "stream",
        "tail",
        "weight_bytes",
    )

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.entries: list[LogEntry] = []
        """The entries in order. Those before the index `_first` count as removed; the last entry never does."""
        self._first = 0
        """Index of the first entry that is not removed."""
        self.weight_bytes = 0
        """The total size of the stream's bundles, including expired bodies."""
        self.irreplaceable = 0
        """The number of entries with unexpired messages that the retained map cannot supply."""
        self.tail = (START, START)
        """The cached start of the stream's newest bundles (`BundleLog.tail_start`), and the position where it
        expires."""

    def oldest(self) -> LogEntry | None:
        """Return the first entry; None if there is none."""
        return self.entries[self._first] if self._first < len(self.entries) else None

    def insert(self, entry: LogEntry) -> bool:
        """Insert an entry. Return False if its position is filled already."""
        if self.get(entry.position) is not None:
            return False
        insort(self.entries, entry, self._first, key=_POSITION)
        return True

    def get(self, position: Position) -> LogEntry | None:
        """Return the bundle at a position, or the skip record that has replaced it, or None."""
        entries, first = self.entries, self._first
        if not entries:
            return None
        at = len(entries) - 1 - entries[-1].position[1] + position[1]  # if there is no gap
        if first <= at < len(entries) and entries[at].position == position:
            return entries[at]
        at = bisect_left(entries, position, first, key=_POSITION)
        if at == len(entries):
            return None
        entry = entries[at]
        is_over = entry.skip is not None and entry.before < position
        return entry if is_over or entry.position == position else None

    def remove(self, position: Position) -> None:
        """Remove the entry that ends at a position, which must be present."""
        if position != self.entries[self._first].position:
            del self.entries[bisect_left(self.entries, position, self._first, key=_POSITION)]
            return
        self._first += 1
        if self._first * 16 > len(self.entries):
            del self.entries[: self._first]
            self._first = 0

    def between(self, after: Position, upto: Position) -> list[LogEntry]:
        """Return the entries that fill a part of (after, upto], in order."""
        first = bisect_right(self.entries, after, self._first, key=_POSITION)
        end = bisect_right(self.entries, upto, first, key=_POSITION)
        if after < upto and end < len(self.entries):
            later = self.entries[end]
            if later.skip is not None and later.before < upto:
                end += 1
        return self.entries[first:end]

    def newest_first(self) -> Iterator[LogEntry]:
        """Yield all entries, the newest first."""
        return islice(reversed(self.entries), len(self.entries) - self._first)
