"""The bounded log of reliable bundles, from which missed bundles are resent to neighbours.

Beyond the limit in bytes or bundles, the oldest bundle is evicted first. An expired bundle keeps its header, because
the header alone fills its position in the stream. Digests contain the *floor* of each stream: the position above which
this log holds the stream completely.

A full log holds mostly headers of expired bundles. So bundles are held as encoded bytes, and headers are decoded on
demand: decoded headers took two thirds of the log's memory (measured).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import (
    HOUSEKEEPING_MS,
    LOG_BUNDLES_MAX,
    LOG_BYTES_MAX,
    LOG_STREAM_BYTES_MAX,
    MS,
)
from flockmq_broker.mesh.wire.bundle import (
    START,
    decode_header,
    is_compressed,
    read_body_bytes,
)
from flockmq_broker.mesh.wire.counting import counted_messages
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from flockmq_broker.mesh.wire.packing import pack

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.mesh.wire.bundle import Header, Message, Position, Stream

__all__ = ["BundleLog", "EncodedBundle", "gaps_between"]


_TICK_NS: Final = HOUSEKEEPING_MS * MS


class EncodedBundle:
    """A bundle with its encoded bytes. All queues share them, and relays never copy them."""

    __slots__ = (
        "_is_packed",
        "_packed",
        "body",
        "expires_ns",
        "head",
        "header",
        "hops",
        "is_hidden",
        "is_untimed",
        "messages",
        "position",
        "stream",
        "weight_bytes",
    )

    def __init__(
        self, header: Header, head: bytes, body: bytes, expires_ns: int | None, hops: int
    ) -> None:
        self.header = header
        self.stream = (header.origin, header.lane)
        self.position = (header.incarnation, header.sequence)
        self.head = head
        self.body = body
        self.expires_ns = expires_ns
        self.hops = hops
        self.messages: list[Message] | None = None
        """The decoded body, if the bundle is delivered within this turn."""
        self.is_hidden = False
        """Whether the bundle holds a mesh-internal message, such as a piece of a large message. Pieces are paced, so
        the flag is also set on pieces that are resent or sent by unicast."""
        self.is_untimed = False
        """Whether the bundle has crossed a link whose delay is unknown."""
        self.weight_bytes = len(head) + header.body_bytes
        """The size that the bundle counts for in queues. Does not change when the body is dropped."""
        self._is_packed = False
        self._packed: tuple[bytes, bytes] | None = None

    def remaining_ms(self, now_ns: int) -> int:
        """Return the remaining lifetime as it is sent; NO_EXPIRY if it does not expire."""
        if self.expires_ns is None:
            return NO_EXPIRY
        left_ns = self.expires_ns - now_ns
        return -(-left_ns // MS) if left_ns > 0 else 0

    def counted_from_ns(self, remaining_ms: int) -> int:
        """Return the moment at which exactly `remaining_ms` were left, so that rounding prolongs no lifetime."""
        assert self.expires_ns is not None
        return self.expires_ns - remaining_ms * MS

    def replace_header(self, header: Header, head: bytes) -> None:
        """Replace the header and its encoding, and discard the packed form, which contains the old header."""
        self.header, self.head = header, head
        self._is_packed = False

    def packed(self) -> tuple[bytes, bytes] | None:
        """Return header and body for a PACKED record, if the body `is_packable`; None if it is sent as it is."""
        if not self._is_packed:
            self._is_packed = True
            self._packed = None if self.header.compressed else pack(self.head, self.body)
        return self._packed


class _LogEntry:
    """A bundle in the log, as encoded bytes and the few fields needed to find it."""

    __slots__ = ("body", "closes", "expires_ns", "head", "hops", "position", "stream")

    def __init__(self, stored: EncodedBundle, stream: Stream, position: Position) -> None:
        self.stream = stream
        self.position = position
        self.closes = stored.header.closes
        self.head = stored.head
        self.body = stored.body
        """The encoded body; empty once the bundle has expired."""
        self.expires_ns = stored.expires_ns
        self.hops = stored.hops

    @property
    def stored(self) -> EncodedBundle:
        """The bundle with its header decoded, which takes 3 us."""
        return EncodedBundle(
            decode_header(self.head), self.head, self.body, self.expires_ns, self.hops
        )

    @property
    def before(self) -> Position:
        """The position that precedes this bundle in its stream."""
        incarnation, sequence = self.position
        return (incarnation, sequence - 1) if sequence > 1 else self.closes or START

    @property
    def size_bytes(self) -> int:
        """The bundle's current size in memory."""
        return len(self.head) + len(self.body)

    @property
    def weight_bytes(self) -> int:
        """The bundle's size on disk, where an expired body is not removed."""
        return len(self.head) + (len(self.body) or read_body_bytes(self.head))


def gaps_between(
    chain: Iterable[tuple[Position, Position]], after: Position, upto: Position
) -> list[tuple[Position, Position]]:
    """Return the gaps in (after, upto], as (after, up to).

    Args:
        chain: The bundles present, in order: the previous position of each, and its own.
        after: The start of the range, exclusive.
        upto: The end of the range, inclusive.
    """
    gaps: list[tuple[Position, Position]] = []
    for before, position in chain:
        if before > after:
            gaps.append((after, before))
        after = max(after, position)
    if upto > after:
        gaps.append((after, upto))
    return gaps


class _StreamLog:
    """The logged bundles of one stream, in order of their positions.

    Uses two lists instead of a mapping, which would take 5 MB for 50,000 bundles.

    Nearly every removal is of the oldest bundle. Its entry is only skipped at first, and the lists are compacted once a
    sixteenth of the entries is skipped. Compacting on every removal doubled the cost of a publish with a log of 50,000
    bundles (measured); a skipped position takes 100 bytes.
    """

    __slots__ = ("_first", "bundles", "positions", "stream", "weight_bytes")

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.positions: list[Position] = []
        self.bundles: list[_LogEntry | None] = []
        """The bundle of each position; None if it was removed."""
        self._first = 0
        """Index of the first position that is not removed."""
        self.weight_bytes = 0
        """The total size of the stream's bundles, including expired bodies."""

    def oldest(self) -> _LogEntry | None:
        """Return the first bundle; None if there is none."""
        return self.bundles[self._first] if self._first < len(self.bundles) else None

    def insert(self, entry: _LogEntry) -> bool:
        """Insert a bundle that is not the last one. Return False if it is here already."""
        position, positions = entry.position, self.positions
        at = bisect_left(positions, position, self._first)
        if at < len(positions) and positions[at] == position:
            return False
        positions.insert(at, position)
        self.bundles.insert(at, entry)
        return True

    def get(self, position: Position) -> _LogEntry | None:
        """Return the bundle at a position, or None if it is not here."""
        positions, first = self.positions, self._first
        if first == len(positions):
            return None
        at = len(positions) - 1 - positions[-1][1] + position[1]  # the index if there is no gap
        if not first <= at < len(positions) or positions[at] != position:
            at = bisect_left(positions, position, first)
            if at == len(positions) or positions[at] != position:
                return None
        return self.bundles[at]

    def remove(self, position: Position) -> None:
        """Remove the bundle at a position, which must be present."""
        if position != self.positions[self._first]:
            at = bisect_left(self.positions, position, self._first)
            del self.positions[at], self.bundles[at]
            return
        self.bundles[self._first] = None
        self._first += 1
        if self._first * 16 > len(self.positions):
            del self.positions[: self._first], self.bundles[: self._first]
            self._first = 0

    def between(self, after: Position, upto: Position) -> list[_LogEntry]:
        """Return the bundles with positions in (after, upto], in order."""
        first = bisect_right(self.positions, after, self._first)
        end = bisect_right(self.positions, upto, first)
        return [entry for entry in self.bundles[first:end] if entry is not None]

    def newest_first(self) -> Iterator[_LogEntry]:
        """Yield all bundles, the newest first."""
        return (entry for entry in reversed(self.bundles) if entry is not None)


class BundleLog:
    """Holds reliable bundles by stream and position."""

    __slots__ = ("_bytes", "_expiry", "_order", "_rows", "evicted", "floors")

    def __init__(self) -> None:
        self._rows: dict[Stream, _StreamLog] = {}
        self._order: deque[_LogEntry] = deque()
        self._expiry: dict[int, dict[_LogEntry, None]] = {}
        """By tick: the bundles that expire in that tick. Not a heap, because removed bundles must free their memory at
        once."""
        self._bytes = 0
        self.floors: dict[Stream, Position] = {}
        """By stream: the last position that is no longer held. The log has every passed bundle after it."""
        self.evicted = 0

    def __len__(self) -> int:
        return len(self._order)

    @property
    def size_bytes(self) -> int:
        """Bytes of all headers and bodies."""
        return self._bytes

    def add(self, stored: EncodedBundle) -> list[Stream]:
        """Add a bundle. Returns the streams from which old bundles were removed."""
        row = self._rows.get(stored.stream)
        if row is None:
            row = self._rows[stored.stream] = _StreamLog(stored.stream)
        entry = _LogEntry(stored, row.stream, stored.position)
        if not row.positions or entry.position > row.positions[-1]:  # the common case
            row.positions.append(entry.position)
            row.bundles.append(entry)
        elif not row.insert(entry):
            return []
        self._order.append(entry)
        size = len(entry.head) + len(entry.body)
        self._bytes += size
        row.weight_bytes += size if entry.body else entry.weight_bytes
        if entry.expires_ns is not None and entry.body:
            self._expiry.setdefault(entry.expires_ns // _TICK_NS, {})[entry] = None
        lost: list[Stream] = []
        while len(self._order) > LOG_BUNDLES_MAX or self._bytes > LOG_BYTES_MAX:
            lost.append(self._evict_oldest())
        return lost

    def is_over_quota(self, stream: Stream) -> bool:
        """Return whether a stream exceeds its quota, LOG_STREAM_BYTES_MAX."""
        return self._bytes > LOG_STREAM_BYTES_MAX < self._rows[stream].weight_bytes

    def trim(self, stream: Stream, upto: Position) -> None:
        """Evict a stream's oldest bundles while the stream exceeds its quota, but none after `upto`."""
        row = self._rows[stream]
        while self.is_over_quota(stream):
            entry = row.oldest()
            if entry is None or entry.position > upto:
                break
            self._evict(entry)
            entry.head = entry.body = (
                b""  # `_order` keeps the entry until it is the oldest in the log
            )

    def lower_floor(self, stream: Stream) -> bool:
        """Lower a stream's floor to include older bundles that were added. Return whether the floor changed."""
        floor = before = self.floors.get(stream, START)
        row = self._rows.get(stream)
        while row is not None and (entry := row.get(floor)) is not None:
            below = entry.before
            if below >= floor:
                break  # inconsistent headers: ignore them
            floor = below
        self.floors[stream] = floor
        return floor != before

    def expire(self, now_ns: int) -> None:
        """Drop the bodies of expired bundles, at most a tick late. The headers remain."""
        for tick in [tick for tick in self._expiry if (tick + 1) * _TICK_NS <= now_ns]:
            for entry in self._expiry.pop(tick):
                self._bytes -= len(entry.body)
                entry.body = b""

    def drop_bodies(self, stream: Stream, after: Position, upto: Position) -> None:
        """Drop the bodies of the bundles in (after, upto], as if they had expired."""
        for entry in self._between(stream, after, upto):
            self._forget_expiry(entry)
            self._bytes -= len(entry.body)
            entry.body, entry.expires_ns = b"", 0

    def all(self) -> Iterator[EncodedBundle]:
        """Yield all present bundles, the oldest first, each decoded when it is reached."""
        return (entry.stored for entry in list(self._order) if entry.head)

    def search(self, text: bytes) -> Iterator[EncodedBundle | None]:
        """Yield each bundle that may contain `text`, and None for every other bundle, the latest arrival first."""
        for entry in reversed(list(self._order)):
            is_candidate = text in entry.body or (entry.body and is_compressed(entry.head))
            yield entry.stored if is_candidate else None

    def positions(self, stream: Stream, after: Position, upto: Position) -> list[Position]:
        """Return the positions of a stream in (after, upto], in order."""
        return [entry.position for entry in self._between(stream, after, upto)]

    def between(self, stream: Stream, after: Position, upto: Position) -> list[EncodedBundle]:
        """Return the bundles of a stream in (after, upto], in order."""
        return [entry.stored for entry in self._between(stream, after, upto)]

    def encoded(self, stream: Stream, after: Position, upto: Position) -> list[tuple[bytes, bytes]]:
        """Return header and body of the bundles in (after, upto] that have not expired, in order."""
        return [
            (entry.head, entry.body) for entry in self._between(stream, after, upto) if entry.body
        ]

    def gaps(
        self, stream: Stream, after: Position, upto: Position
    ) -> list[tuple[Position, Position]]:
        """Return the gaps of a stream in (after, upto]."""
        entries = self._between(stream, after, upto)
        return gaps_between(((entry.before, entry.position) for entry in entries), after, upto)

    def count_messages(self, stream: Stream, after: Position, upto: Position) -> int | None:
        """Return how many published messages follow `after` in a stream, up to `upto`; None if a bundle is not held.

        The bundles are followed backwards, which leaves out those that an incarnation sent and its successor dropped.
        """
        messages = 0
        while upto > after:
            if (entry := self._get(stream, upto)) is None:
                return None
            messages, upto = messages + counted_messages(decode_header(entry.head)), entry.before
        return messages if upto == after else None

    def tail_start(self, stream: Stream, bytes_max: int, bundles_max: int) -> Position:
        """Return the position after which a stream's newest bundles fit within both limits."""
        row = self._rows.get(stream)
        if row is None:
            return START
        for entry in row.newest_first():
            bytes_max -= entry.weight_bytes
            bundles_max -= 1
            if bytes_max < 0 or bundles_max < 0:
                return entry.position
        return START

    def get(self, stream: Stream, position: Position) -> EncodedBundle | None:
        """Return a bundle, or None if it is not held."""
        entry = self._get(stream, position)
        return entry.stored if entry is not None else None

    def hops(self, stream: Stream, position: Position) -> int | None:
        """Return the number of links that a bundle has crossed, or None if it is not held."""
        entry = self._get(stream, position)
        return entry.hops if entry is not None else None

    def replace_header(self, stored: EncodedBundle) -> None:
        """Replace the header of a bundle that is held."""
        entry = self._get(stored.stream, stored.position)
        assert entry is not None
        self._bytes += len(stored.head) - len(entry.head)
        self._rows[entry.stream].weight_bytes += len(stored.head) - len(entry.head)
        entry.head = stored.head

    def replace(self, stream: Stream, old: list[EncodedBundle], new: list[EncodedBundle]) -> None:
        """Replace bundles of a stream by others."""
        if old:
            entries = [self._get(stream, stored.position) for stored in old]
            removed = {entry for entry in entries if entry is not None}
            for entry in removed:
                self._rows[stream].remove(entry.position)
                self._release(entry)
            self._order = deque(entry for entry in self._order if entry not in removed)
        for stored in new:
            self.add(stored)

    def forget(self, origins: set[str]) -> None:
        """Remove all bundles and floors of some origins."""
        for stream in [stream for stream in self._rows if stream[0] in origins]:
            for entry in self._rows[stream].newest_first():
                self._release(entry)
            del self._rows[stream]
        self._order = deque(entry for entry in self._order if entry.stream[0] not in origins)
        for stream in [stream for stream in self.floors if stream[0] in origins]:
            del self.floors[stream]

    def _get(self, stream: Stream, position: Position) -> _LogEntry | None:
        row = self._rows.get(stream)
        return row.get(position) if row is not None else None

    def _between(self, stream: Stream, after: Position, upto: Position) -> list[_LogEntry]:
        row = self._rows.get(stream)
        return row.between(after, upto) if row is not None else []

    def _evict_oldest(self) -> Stream:
        entry = self._order.popleft()
        if entry.head:
            self._evict(entry)
        return entry.stream

    def _evict(self, entry: _LogEntry) -> None:
        stream, position = entry.stream, entry.position
        self._rows[stream].remove(position)
        self._release(entry)
        self.floors[stream] = max(position, self.floors.get(stream, START))
        self.evicted += 1

    def _release(self, entry: _LogEntry) -> None:
        self._bytes -= entry.size_bytes
        self._rows[entry.stream].weight_bytes -= entry.weight_bytes
        self._forget_expiry(entry)

    def _forget_expiry(self, entry: _LogEntry) -> None:
        if entry.expires_ns is not None:
            tick = entry.expires_ns // _TICK_NS
            expiring = self._expiry.get(tick, {})
            expiring.pop(entry, None)
            if not expiring:
                self._expiry.pop(tick, None)
