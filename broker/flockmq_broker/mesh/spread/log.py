"""The bounded log of kept bundles, from which neighbours are sent what they missed.

Beyond the limit in bytes or bundles, the oldest bundle is removed first. An expired bundle keeps its header, because
the header alone fills its place in the stream. Digests contain the *floor* of each stream, above which it is complete
here.

A full log holds mostly headers of expired bundles. So bundles are held as encoded bytes, and headers are decoded on
demand: decoded ones took two thirds of the log's memory (measured).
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
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from flockmq_broker.mesh.wire.packing import pack

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.mesh.wire.bundle import Header, Message, Position, Stream

__all__ = ["Log", "Stored", "gaps_between"]


_TICK_NS: Final = HOUSEKEEPING_MS * MS


class Stored:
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
        """Whether its message is for the mesh itself, such as a piece of a large one. Their pace is limited, so this is
        also set on pieces that are sent again or to one device."""
        self.weight_bytes = len(head) + header.body_bytes
        """Its size in queues. Does not change when the body is dropped."""
        self._is_packed = False
        self._packed: tuple[bytes, bytes] | None = None

    def remaining_ms(self, now_ns: int) -> int:
        """Return the remaining lifetime as it is sent; NO_EXPIRY if it does not expire."""
        if self.expires_ns is None:
            return NO_EXPIRY
        left_ns = self.expires_ns - now_ns
        return -(-left_ns // MS) if left_ns > 0 else 0

    def packed(self) -> tuple[bytes, bytes] | None:
        """Return header and body for a PACKED record, if the body `is_packable`; None if it is sent as it is."""
        if not self._is_packed:
            self._is_packed = True
            self._packed = None if self.header.compressed else pack(self.head, self.body)
        return self._packed


class _Held:
    """A bundle in the log, as encoded bytes and the few fields needed to find it."""

    __slots__ = ("body", "closes", "expires_ns", "head", "hops", "position", "stream")

    def __init__(self, stored: Stored, stream: Stream, position: Position) -> None:
        self.stream = stream
        self.position = position
        self.closes = stored.header.closes
        self.head = stored.head
        self.body = stored.body
        """Empty once it has expired."""
        self.expires_ns = stored.expires_ns
        self.hops = stored.hops

    @property
    def stored(self) -> Stored:
        """The bundle with its header decoded, which takes 3 us."""
        return Stored(decode_header(self.head), self.head, self.body, self.expires_ns, self.hops)

    @property
    def before(self) -> Position:
        """The position before it in its stream."""
        incarnation, sequence = self.position
        return (incarnation, sequence - 1) if sequence > 1 else self.closes or START

    @property
    def size_bytes(self) -> int:
        """Its present size in memory."""
        return len(self.head) + len(self.body)

    @property
    def weight_bytes(self) -> int:
        """Its size on disk, where the body remains."""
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


class _Row:
    """The bundles of one stream, in order of their positions.

    Two lists instead of a mapping, which would take 5 MB for 50,000 bundles.

    Nearly always the oldest is removed. It is only skipped at first, and the lists are compacted once a sixteenth is
    gone. Compacting them each time doubled the cost of a publish with a log of 50,000 bundles (measured); a skipped
    position takes 100 bytes.
    """

    __slots__ = ("_first", "bundles", "positions", "stream", "weight_bytes")

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.positions: list[Position] = []
        self.bundles: list[_Held | None] = []
        """The bundle of each position; None if it was removed."""
        self._first = 0
        """Index of the first position that is not removed."""
        self.weight_bytes = 0
        """Of its bundles, with the bodies that have expired."""

    def oldest(self) -> _Held | None:
        """Return the first bundle; None if there is none."""
        return self.bundles[self._first] if self._first < len(self.bundles) else None

    def insert(self, held: _Held) -> bool:
        """Insert a bundle that is not the last one. Return False if it is here already."""
        position, positions = held.position, self.positions
        at = bisect_left(positions, position, self._first)
        if at < len(positions) and positions[at] == position:
            return False
        positions.insert(at, position)
        self.bundles.insert(at, held)
        return True

    def get(self, position: Position) -> _Held | None:
        """Return the bundle at a position, or None if it is not here."""
        positions, first = self.positions, self._first
        if first == len(positions):
            return None
        at = len(positions) - 1 - positions[-1][1] + position[1]  # if none is missing in between
        if not first <= at < len(positions) or positions[at] != position:
            at = bisect_left(positions, position, first)
            if at == len(positions) or positions[at] != position:
                return None
        return self.bundles[at]

    def remove(self, position: Position) -> None:
        """Remove the bundle at a position where there is one."""
        if position != self.positions[self._first]:
            at = bisect_left(self.positions, position, self._first)
            del self.positions[at], self.bundles[at]
            return
        self.bundles[self._first] = None
        self._first += 1
        if self._first * 16 > len(self.positions):
            del self.positions[: self._first], self.bundles[: self._first]
            self._first = 0

    def between(self, after: Position, upto: Position) -> list[_Held]:
        """Return the bundles with positions in (after, upto], in order."""
        first = bisect_right(self.positions, after, self._first)
        end = bisect_right(self.positions, upto, first)
        return [held for held in self.bundles[first:end] if held is not None]

    def newest_first(self) -> Iterator[_Held]:
        """Yield all bundles, the newest first."""
        return (held for held in reversed(self.bundles) if held is not None)


class Log:
    """Holds kept bundles by stream and position."""

    __slots__ = ("_bytes", "_expiry", "_order", "_rows", "evicted", "floors")

    def __init__(self) -> None:
        self._rows: dict[Stream, _Row] = {}
        self._order: deque[_Held] = deque()
        self._expiry: dict[int, dict[_Held, None]] = {}
        """By tick: the bundles that expire in it. Not a heap, because removed bundles must free their memory at once.
        """
        self._bytes = 0
        self.floors: dict[Stream, Position] = {}
        """By stream: its last position that is no longer held. Everything passed after it is here."""
        self.evicted = 0

    def __len__(self) -> int:
        return len(self._order)

    @property
    def size_bytes(self) -> int:
        """Bytes of all headers and bodies."""
        return self._bytes

    def add(self, stored: Stored) -> list[Stream]:
        """Add a bundle. Returns the streams from which old bundles were removed."""
        row = self._rows.get(stored.stream)
        if row is None:
            row = self._rows[stored.stream] = _Row(stored.stream)
        held = _Held(stored, row.stream, stored.position)
        if not row.positions or held.position > row.positions[-1]:  # as nearly always
            row.positions.append(held.position)
            row.bundles.append(held)
        elif not row.insert(held):
            return []
        self._order.append(held)
        size = len(held.head) + len(held.body)
        self._bytes += size
        row.weight_bytes += size if held.body else held.weight_bytes
        if held.expires_ns is not None and held.body:
            self._expiry.setdefault(held.expires_ns // _TICK_NS, {})[held] = None
        lost: list[Stream] = []
        while len(self._order) > LOG_BUNDLES_MAX or self._bytes > LOG_BYTES_MAX:
            lost.append(self._evict_oldest())
        return lost

    def is_heavy(self, stream: Stream) -> bool:
        """Return whether a stream has more than LOG_STREAM_BYTES_MAX."""
        return self._bytes > LOG_STREAM_BYTES_MAX < self._rows[stream].weight_bytes

    def lighten(self, stream: Stream, upto: Position) -> None:
        """Remove the oldest bundles of a stream while it is heavy, but none after a position."""
        row = self._rows[stream]
        while self.is_heavy(stream):
            held = row.oldest()
            if held is None or held.position > upto:
                break
            self._evict(held)
            held.head = held.body = b""  # `_order` has it until it is the oldest of all

    def lower_floor(self, stream: Stream) -> bool:
        """Lower a stream's floor over the older bundles that were added. Returns whether it changed."""
        floor = before = self.floors.get(stream, START)
        row = self._rows.get(stream)
        while row is not None and (held := row.get(floor)) is not None:
            below = held.before
            if below >= floor:
                break  # inconsistent headers: ignore them
            floor = below
        self.floors[stream] = floor
        return floor != before

    def expire(self, now_ns: int) -> None:
        """Drop the bodies of expired bundles, at most a tick late. The headers remain."""
        for tick in [tick for tick in self._expiry if (tick + 1) * _TICK_NS <= now_ns]:
            for held in self._expiry.pop(tick):
                self._bytes -= len(held.body)
                held.body = b""

    def drop_bodies(self, stream: Stream, after: Position, upto: Position) -> None:
        """Drop the bodies of the bundles in (after, upto], as if they had expired."""
        for held in self._between(stream, after, upto):
            self._forget_expiry(held)
            self._bytes -= len(held.body)
            held.body, held.expires_ns = b"", 0

    def all(self) -> Iterator[Stored]:
        """Yield all present bundles, the oldest first, each decoded when it is reached."""
        return (held.stored for held in list(self._order) if held.head)

    def search(self, text: bytes) -> Iterator[Stored | None]:
        """Yield each bundle that may contain a text, the last one to arrive first, and None for the others."""
        for held in reversed(list(self._order)):
            is_candidate = text in held.body or (held.body and is_compressed(held.head))
            yield held.stored if is_candidate else None

    def positions(self, stream: Stream, after: Position, upto: Position) -> list[Position]:
        """Return the positions of a stream in (after, upto], in order."""
        return [held.position for held in self._between(stream, after, upto)]

    def between(self, stream: Stream, after: Position, upto: Position) -> list[Stored]:
        """Return the bundles of a stream in (after, upto], in order."""
        return [held.stored for held in self._between(stream, after, upto)]

    def encoded(self, stream: Stream, after: Position, upto: Position) -> list[tuple[bytes, bytes]]:
        """Return header and body of the bundles in (after, upto] that have not expired, in order."""
        return [(held.head, held.body) for held in self._between(stream, after, upto) if held.body]

    def gaps(
        self, stream: Stream, after: Position, upto: Position
    ) -> list[tuple[Position, Position]]:
        """Return the gaps of a stream in (after, upto]."""
        found = self._between(stream, after, upto)
        return gaps_between(((held.before, held.position) for held in found), after, upto)

    def tail_start(self, stream: Stream, bytes_max: int, bundles_max: int) -> Position:
        """Return the position after which a stream's newest bundles fit within both limits."""
        row = self._rows.get(stream)
        if row is None:
            return START
        for held in row.newest_first():
            bytes_max -= held.weight_bytes
            bundles_max -= 1
            if bytes_max < 0 or bundles_max < 0:
                return held.position
        return START

    def get(self, stream: Stream, position: Position) -> Stored | None:
        """Return a bundle, or None if it is not held."""
        held = self._get(stream, position)
        return held.stored if held is not None else None

    def hops(self, stream: Stream, position: Position) -> int | None:
        """Return the number of links that a bundle has crossed, or None if it is not held."""
        held = self._get(stream, position)
        return held.hops if held is not None else None

    def replace_header(self, stored: Stored) -> None:
        """Replace the header of a bundle that is held."""
        held = self._get(stored.stream, stored.position)
        assert held is not None
        self._bytes += len(stored.head) - len(held.head)
        self._rows[held.stream].weight_bytes += len(stored.head) - len(held.head)
        held.head = stored.head

    def replace(self, stream: Stream, old: list[Stored], new: list[Stored]) -> None:
        """Replace bundles of a stream by others."""
        if old:
            found = [self._get(stream, stored.position) for stored in old]
            gone = {held for held in found if held is not None}
            for held in gone:
                self._rows[stream].remove(held.position)
                self._release(held)
            self._order = deque(held for held in self._order if held not in gone)
        for stored in new:
            self.add(stored)

    def _get(self, stream: Stream, position: Position) -> _Held | None:
        row = self._rows.get(stream)
        return row.get(position) if row is not None else None

    def _between(self, stream: Stream, after: Position, upto: Position) -> list[_Held]:
        row = self._rows.get(stream)
        return row.between(after, upto) if row is not None else []

    def _evict_oldest(self) -> Stream:
        held = self._order.popleft()
        if held.head:
            self._evict(held)
        return held.stream

    def _evict(self, held: _Held) -> None:
        stream, position = held.stream, held.position
        self._rows[stream].remove(position)
        self._release(held)
        self.floors[stream] = max(position, self.floors.get(stream, START))
        self.evicted += 1

    def _release(self, held: _Held) -> None:
        self._bytes -= held.size_bytes
        self._rows[held.stream].weight_bytes -= held.weight_bytes
        self._forget_expiry(held)

    def _forget_expiry(self, held: _Held) -> None:
        if held.expires_ns is not None:
            tick = held.expires_ns // _TICK_NS
            expiring = self._expiry.get(tick, {})
            expiring.pop(held, None)
            if not expiring:
                self._expiry.pop(tick, None)
