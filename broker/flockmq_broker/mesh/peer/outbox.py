"""The send path to one neighbour: its queue (`Outbox`), flow control (`Credit`) and framing (`FrameBuilder`).

Control records are sent first, then urgent bundles, requested bundles, records that reconcile retained values, and the
rest. Every few records a less urgent bundle takes precedence, so that no priority starves. Answers to requests are
encoded only when there is space in a frame, so a neighbour that sends requests without reading has a bounded cost. A
record larger than a frame is sent in parts, which precede everything but control records and urgent bundles. Without
credit, no bundles are sent, except for the remaining parts of a bundle that was started.

An urgent bundle can only overtake data that is still queued here. So after a few pieces of large messages, further
pieces wait until the neighbour has answered a ping, which shows that it has processed the earlier pieces.

A steady link uses constant-rate padding (`flockmq_broker/server/links/padding.py`) and accepts little data at a time,
so its frames are short and longer records are sent in parts. Two kinds of record are sent whole, outside the constant
rate, where an observer can see them: records that are too long for PARTS_MAX parts, which are counted, and records of
priority bulk. Bulk records carry models, which are fetched by many requests with deadlines.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq_broker.mesh.limits import (
    CONTROL_BYTES_MAX,
    CONTROL_RECORDS_MAX,
    CREDIT_BYTES,
    CREDIT_STEP_BYTES,
    FRAME_BYTES_MAX,
    MS,
    OUTBOX_BUNDLES_MAX,
    OUTBOX_BYTES_MAX,
    PIECES_BYTES_MAX,
    PIECES_NEAR_BYTES_MAX,
    PIECES_NEAR_MS,
    PIECES_NEAR_WAIT_MS,
    PIECES_WAIT_MS,
    RECORDS_MAX,
)
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import KEPT, PRIORITIES, is_packable
from flockmq_broker.mesh.wire.control import Ping, encode_control
from flockmq_broker.mesh.wire.frame import NO_EXPIRY, RESENT
from flockmq_broker.mesh.wire.parts import (
    PART_BYTES,
    PART_HEAD_BYTES,
    PARTS_MAX,
    split_record,
)
from flockmq_broker.mesh.wire.pieces import seems_piece

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sized

    from flockmq_broker.mesh.peer.peer_clock import PeerClock
    from flockmq_broker.mesh.retained.map_exchange import MapExchange
    from flockmq_broker.mesh.retained.retained_map import RetainedMap
    from flockmq_broker.mesh.spread.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position, Stream, UnicastId
    from flockmq_broker.mesh.write_barrier import WriteBarrier

__all__ = ["Credit", "FrameBuilder", "Outbox"]

_URGENT_PRIORITIES: Final = (0, 1)
_NORMAL_PRIORITY: Final = (2,)
_OTHER_PRIORITIES: Final = (2, 3, 4)
_RECORDS_BYTES_MAX: Final = FRAME_BYTES_MAX - frame.HEAD_BYTES
"""Space for records in one frame."""
_CYCLE: Final = 32
"""Length of the scheduling cycle: of 32 bundle records, one prefers bulk, two telemetry, and four normal priority.
An estimate, not measured."""
_PREFERRED: Final = {0: (4,), 8: (3,), 24: (3,), 4: (2,), 12: (2,), 20: (2,), 28: (2,)}
_HELD: Final = b""
"""Stands for the record of a bundle that waits at the write barrier."""

Slot: TypeAlias = "list[EncodedBundle]"
"""A queue slot: a list of one bundle, which a newer best-effort bundle can replace in place."""


class Outbox:
    """A bounded priority queue of the bundles for one neighbour.

    While the neighbour is behind, a best-effort bundle replaces an older one of its stream if it covers the same topics
    (conflation). Expired best-effort bundles are dropped. When the queue is full, the least urgent bundle is dropped.
    That is safe: a best-effort bundle may be skipped, repair fetches a reliable bundle, and the origin of a unicast
    bundle retransmits it.
    """

    __slots__ = (
        "_fresh",
        "_queues",
        "_unicast_ids",
        "conflated",
        "count",
        "dropped",
        "is_behind",
        "size_bytes",
    )

    def __init__(self) -> None:
        self._queues: list[deque[Slot]] = [deque() for _ in range(PRIORITIES)]
        self._fresh: dict[Stream, Slot] = {}
        self._unicast_ids: set[UnicastId] = set()
        self.size_bytes = 0
        """Header and body bytes queued."""
        self.count = 0
        """How many bundles are queued."""
        self.is_behind = False
        """Whether more than BEHIND_BYTES remained queued after frames were last built."""
        self.conflated = 0
        self.dropped = 0

    def add(self, stored: EncodedBundle) -> None:
        """Queue a bundle. If the queue is full, the least urgent bundle is dropped.

        A retransmitted unicast bundle is ignored while its first copy is still queued.
        """
        if stored.header.to:
            if stored.header.unicast_id in self._unicast_ids:
                return
            self._unicast_ids.add(stored.header.unicast_id)
        lane = stored.header.lane
        fresh = not lane & KEPT
        if fresh and self.is_behind and self._conflate(stored):
            return
        slot = [stored]
        if fresh:
            self._fresh[stored.stream] = slot
        self._queues[lane >> 1].append(slot)
        self.size_bytes += stored.weight_bytes
        self.count += 1
        while self.size_bytes > OUTBOX_BYTES_MAX or self.count > OUTBOX_BUNDLES_MAX:
            self.pop(reversed(range(PRIORITIES)), 0)  # at time 0 no bundle counts as expired
            self.dropped += 1

    def pop(
        self, priorities: Iterable[int], now_ns: int, *, pieces: bool = True
    ) -> EncodedBundle | None:
        """Return the next bundle to send, or None.

        Expired best-effort bundles are skipped; expired reliable bundles are returned, to be sent as headers. If
        `pieces` is False, a piece of a large message stays queued and blocks the rest of its priority.
        """
        for priority in priorities:
            queue = self._queues[priority]
            while queue and (pieces or not queue[0][0].is_hidden):
                slot = queue.popleft()
                stored = slot[0]
                self.size_bytes -= stored.weight_bytes
                self.count -= 1
                if stored.header.to:
                    self._unicast_ids.discard(stored.header.unicast_id)
                if self._fresh.get(stored.stream) is slot:
                    del self._fresh[stored.stream]
                if stored.header.lane & KEPT or stored.remaining_ms(now_ns):
                    return stored
        return None

    def clear(self) -> None:
        """Drop all queued bundles."""
        for queue in self._queues:
            queue.clear()
        self._fresh.clear()
        self._unicast_ids.clear()
        self.size_bytes = self.count = 0

    def _conflate(self, stored: EncodedBundle) -> bool:
        """Replace the stream's queued best-effort bundle if `stored` covers its topics. Return whether it did."""
        slot = self._fresh.get(stored.stream)
        if slot is None:
            return False
        older, newer = slot[0].header, stored.header
        if older.position >= newer.position or not set(older.topics) <= set(newer.topics):
            return False
        self.size_bytes += stored.weight_bytes - slot[0].weight_bytes
        slot[0] = stored
        self.conflated += 1
        return True


class Credit:
    """Credit-based flow control for both directions of one link, with cumulative byte counts.

    Only bundle records count. Control records need no credit, so requests, repair and credit itself always get through.
    The receiver grants more when a bundle is logged, not when it has been forwarded, so a cycle of links cannot
    deadlock. Credit is withheld only while another neighbour that still reads has a long queue.

    Counts start at `link_up`. Each ping repeats the sender's count, which corrects the receiver's count after a lost
    record.
    """

    __slots__ = (
        "granted_bytes",
        "low_at_bytes",
        "received_bytes",
        "send_limit_bytes",
        "sent_bytes",
    )

    def __init__(self) -> None:
        self.sent_bytes = 0
        """Bytes sent to the neighbour."""
        self.send_limit_bytes = CREDIT_BYTES
        """Bytes that this device may send in total, as granted by the neighbour. The last record may exceed this."""
        self.received_bytes = 0
        """Bytes received from the neighbour and logged."""
        self.granted_bytes = CREDIT_BYTES
        """Bytes that the neighbour may send in total."""
        self.low_at_bytes = CREDIT_BYTES // 2
        """Low watermark: at this value of `received_bytes` the neighbour has used half of its credit."""

    def raise_send_limit(self, granted_bytes: int) -> None:
        """Apply a grant from the neighbour; an older one that arrives late changes nothing."""
        self.send_limit_bytes = max(self.send_limit_bytes, granted_bytes)

    def correct_received(self, spent_bytes: int) -> None:
        """Apply the neighbour's own count of sent bytes; it includes records that were lost."""
        if spent_bytes <= self.granted_bytes + CREDIT_BYTES:
            self.received_bytes = spent_bytes

    def should_grant(self, free_bytes: int) -> bool:
        """Return whether the neighbour has used half of its credit and there is capacity to grant more."""
        if self.received_bytes < self.low_at_bytes:
            return False
        left_bytes = self.granted_bytes - self.received_bytes
        return min(CREDIT_BYTES, free_bytes) - left_bytes >= CREDIT_STEP_BYTES

    def grant(self, free_bytes: int) -> None:
        """Raise the neighbour's limit as far as the free capacity allows."""
        self.granted_bytes = self.received_bytes + min(CREDIT_BYTES, free_bytes)
        self.low_at_bytes = self.granted_bytes - CREDIT_BYTES // 2


class FrameBuilder:
    """Fills frames for one neighbour.

    Args:
        outbox: The bundles queued for the neighbour.
        resends: The bundles that the neighbour requested, by stream and position.
        exchange: The records that reconcile retained values with the neighbour.
        credit: The flow control of the link.
        steady_bytes: The longest frame that fits the constant rate of a steady link; 0 for other links.
    """

    __slots__ = (
        "_control_bytes",
        "_credit",
        "_cycle_position",
        "_exchange",
        "_held",
        "_is_near",
        "_left_over",
        "_outbox",
        "_part_number",
        "_parts",
        "_pieces_bytes",
        "_pieces_ping_ns",
        "_record_bytes_max",
        "_resends",
        "_steady_bytes",
        "adapt_bundle",
        "barrier",
        "bundles_sent",
        "bytes_sent",
        "control",
        "exceeded",
        "frames_sent",
        "packs",
        "peer_clock",
        "queues",
    )

    def __init__(
        self,
        outbox: Outbox,
        resends: dict[tuple[Stream, Position], None],
        exchange: MapExchange,
        credit: Credit,
        steady_bytes: int = 0,
    ) -> None:
        self._outbox = outbox
        self._resends = resends
        self._exchange = exchange
        self._credit = credit
        self.control: deque[bytes] = deque()
        """Control records to send."""
        self.adapt_bundle: Callable[[EncodedBundle, int], EncodedBundle] | None = None
        """Adapts a bundle for a neighbour that runs release 0.1.0; None for newer ones."""
        self.barrier: WriteBarrier | None = None
        """The write barrier, while it holds bundles. Their retained values must not be sent either."""
        self._held: dict[tuple[Stream, Position], EncodedBundle] = {}
        self.packs = False
        """Whether the neighbour accepts packed bundles."""
        self.peer_clock: PeerClock | None = None
        """The neighbour's clock; None if the neighbour accepts no timed bundles."""
        self._control_bytes = 0
        self._parts: deque[bytes] = deque()
        self._part_number = 0
        self._left_over: list[bytes] = []
        """The record that did not fit into the last frame, if any."""
        own = (self.control, self._parts, self._left_over, resends)
        self.queues: list[Sized] = [*own, *exchange.queues]
        """All queues other than the outbox that may hold data to send."""
        self._cycle_position = 0
        self._pieces_bytes = 0
        """Bytes of pieces sent since the last pacing ping."""
        self._is_near = False
        """Whether the neighbour has answered the last ping within PIECES_NEAR_MS."""
        self._pieces_ping_ns = 0
        """When the unanswered pacing ping was sent; 0 if there is none."""
        self.frames_sent = self.bytes_sent = self.bundles_sent = 0
        self._steady_bytes = min(steady_bytes, FRAME_BYTES_MAX)
        self._record_bytes_max = (self._steady_bytes or FRAME_BYTES_MAX) - frame.HEAD_BYTES
        """Longer records are split, if possible."""
        self.exceeded = 0
        """The number of records, other than bulk, that were too long for a steady link."""

    def on_pong(self, sent_ns: int, now_ns: int) -> None:
        """Allow further pieces to be sent, since the neighbour has answered a ping."""
        if sent_ns >= self._pieces_ping_ns:
            self._pieces_ping_ns = 0
        self._is_near = now_ns - sent_ns < PIECES_NEAR_MS * MS

    def add_control(self, record: bytes) -> None:
        """Queue a control record. It is dropped when the queue is full, since the neighbour does not read."""
        if (
            len(self.control) < CONTROL_RECORDS_MAX
            and self._control_bytes + len(record) <= CONTROL_BYTES_MAX
        ):
            self.control.append(record)
            self._control_bytes += len(record)

    def requeue_held(self) -> None:
        """Queue the bundles again that the write barrier has held."""
        for key in sorted(self._held):
            self._outbox.add(self._held.pop(key))

    def build(
        self, budget_bytes: int, log: BundleLog, retained: RetainedMap, now_ns: int
    ) -> list[bytes]:
        """Build frames of about `budget_bytes` in total, and at least one if there is anything to send.

        On a steady link, the first record of a frame may be longer than the budget.
        """
        frames: list[bytes] = []
        has_more = True
        while has_more and budget_bytes > 0:
            filled: list[bytes] = []
            free_bytes = budget_bytes if self._steady_bytes else _RECORDS_BYTES_MAX
            while free_bytes > 0 and len(filled) < RECORDS_MAX:
                record: bytes | None = None
                if self._left_over:
                    record = self._left_over.pop()
                elif self._outbox.count or any(self.queues):
                    record = self._next_record(log, retained, now_ns)
                    if record == _HELD:
                        continue
                    if record and len(record) > self._record_bytes_max and self._split(record):
                        continue
                if record is None:
                    has_more = False
                    break
                if len(record) > free_bytes and filled:
                    self._left_over.append(record)
                    break
                filled.append(record)
                free_bytes -= len(record)
            if filled:
                data = frame.encode_frame(filled)
                frames.append(data)
                budget_bytes -= len(data)
                self.bytes_sent += len(data)
        self.frames_sent += len(frames)
        return frames

    def _split(self, record: bytes) -> bool:
        """Queue a long record in parts. Returns False if a steady link sends it whole, outside its constant rate."""
        part_bytes = PART_BYTES
        if self._steady_bytes:
            if record[0] == frame.PART:
                return False
            bulk = frame.is_bulk(record)
            shortest = -(-len(record) // PARTS_MAX)
            if not bulk and shortest + PART_HEAD_BYTES <= self._record_bytes_max:
                part_bytes = shortest
            else:
                self.exceeded += not bulk
                if len(record) <= _RECORDS_BYTES_MAX:
                    return False
        self._part_number = (self._part_number + 1) & 0xFFFFFFFF
        self._parts.extend(split_record(record, self._part_number, part_bytes))
        return True

    def _next_record(self, log: BundleLog, retained: RetainedMap, now_ns: int) -> bytes | None:
        if self.control:
            record = self.control.popleft()
            self._control_bytes -= len(record)
            return record
        if self._credit.sent_bytes >= self._credit.send_limit_bytes:
            return (
                self._parts.popleft() if self._parts else self._next_of_exchange(retained, now_ns)
            )
        self._cycle_position = (self._cycle_position + 1) % _CYCLE
        ping_ns = self._pieces_ping_ns
        wait_ms = PIECES_NEAR_WAIT_MS if self._is_near else PIECES_WAIT_MS
        pieces = not ping_ns or now_ns - ping_ns > wait_ms * MS
        preferred = _PREFERRED.get(self._cycle_position, _URGENT_PRIORITIES)
        stored = self._outbox.pop(preferred, now_ns, pieces=pieces)
        if stored is None and not (pieces and preferred is _URGENT_PRIORITIES):
            stored = self._outbox.pop(_URGENT_PRIORITIES, now_ns)
        if stored is None and self._parts:
            # Parts take seconds on a steady link, so normal bundles are interleaved with them.
            if self._steady_bytes and self._cycle_position & 1:
                stored = self._outbox.pop(_NORMAL_PRIORITY, now_ns, pieces=pieces)
            if stored is None:
                return self._parts.popleft()
        if (
            stored is None
            and self._resends
            and (requested := self._next_resend(log, pieces=pieces)) is not None
        ):
            return self._bundle(requested, RESENT, now_ns)
        if stored is None and (answer := self._next_of_exchange(retained, now_ns)):
            return answer
        stored = stored or self._outbox.pop(_OTHER_PRIORITIES, now_ns, pieces=pieces)
        return None if stored is None else self._bundle(stored, stored.hops, now_ns)

    def _next_of_exchange(self, retained: RetainedMap, now_ns: int) -> bytes | None:
        return self._exchange.next_record(retained, now_ns) if self.barrier is None else None

    def _next_resend(self, log: BundleLog, *, pieces: bool) -> EncodedBundle | None:
        """Return the next requested bundle that is still in the log. If `pieces` is False, stop at a piece."""
        while self._resends:
            requested = next(iter(self._resends))
            stored = log.get(*requested)
            if stored is not None:
                stored.is_hidden = seems_piece(stored.body)
                if stored.is_hidden and not pieces:
                    return None
            del self._resends[requested]
            if stored is not None:
                return stored
        return None

    def _bundle(self, stored: EncodedBundle, hops: int, now_ns: int) -> bytes:
        if self.barrier is not None and self.barrier.holds_bundle(stored.header):
            self._held[stored.stream, stored.header.position] = stored
            return _HELD
        if self.adapt_bundle is not None:
            stored = self.adapt_bundle(stored, now_ns)
        remaining_ms = NO_EXPIRY if stored.expires_ns is None else stored.remaining_ms(now_ns)
        head, body = stored.head, stored.body if remaining_ms else b""
        kind = frame.UNICAST if stored.header.to else frame.BUNDLE
        # Resent bundles are not packed: there may be thousands of them, each for only one neighbour.
        if (
            self.packs
            and hops != RESENT
            and is_packable(body)
            and (packed := stored.packed()) is not None
        ):
            kind, (head, body) = frame.PACKED, packed
        record = frame.encode_bundle(head, body, remaining_ms, hops, kind)
        if self.peer_clock is not None and 0 < remaining_ms < NO_EXPIRY and not stored.header.to:
            sent_ns = self.peer_clock.at_least_ns(stored.counted_from_ns(remaining_ms))
            record = frame.encode_timed(record, sent_ns, is_untimed=stored.is_untimed)
        self.bundles_sent += 1
        self._credit.sent_bytes += len(record)
        if stored.is_hidden:
            self._pieces_bytes += len(record)
            if self._pieces_bytes >= (PIECES_NEAR_BYTES_MAX if self._is_near else PIECES_BYTES_MAX):
                self._pieces_bytes, self._pieces_ping_ns = 0, now_ns
                ping = Ping(now_ns, self._credit.sent_bytes, self._credit.granted_bytes)
                self.add_control(encode_control(ping))
        return record
