"""Anti-entropy for retained values: reconciles two maps by sending only their differences.

This is range-based set reconciliation (`ranges.py`). Each digest contains a hash of the whole map. If a difference
persists (`map_exchange.py`), the device with the smaller id starts; a device that is joining starts at once. The other
device repeats its digest until the maps agree.

- The first record has the fingerprints of the sixteen widest ranges, or the whole map as a list if it is small.
- Fingerprints are answered, for each range that differs, with narrower fingerprints or a list of versions.
- A list is answered with the values that the sender lacks or has in an older version, and with a request for the values
  that the receiver lacks or has in an older version.

No answer depends on an earlier one. Entries may change meanwhile, both sides may start, and links may fail at any time;
the next digest shows any remaining difference. New values are forwarded to the other neighbours at once.

If a neighbour lacks an entry older than its tombstone floor, the entry may have been deleted there, and is not simply
sent: `horizon.py` explains what happens. Each record contains its sender's floor, so records may overtake each other.

A dishonest neighbour can cause at most RECONCILE_WORK_MAX steps of work in each time window. Where values need a proof
(`Authenticator.needs_proof`), it can only send values that their origins have published. It can forge other values, in
the name of devices that may publish them. By claiming to lack values, it can delete values that are older than the
horizon and whose origin is gone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import (
    CLOCK_MAX,
    MESSAGE_BYTES_MAX,
    TOPIC_CHARACTERS_MAX,
    WORK_PROOF,
)
from flockmq_broker.mesh.retained.horizon import horizon_of
from flockmq_broker.mesh.retained.map_exchange import enqueue
from flockmq_broker.mesh.retained.ranges import DIGITS, WIDTH, contains
from flockmq_broker.mesh.retained.retained_map import RetainedEntry, retained_message
from flockmq_broker.mesh.spread.log import EncodedBundle
from flockmq_broker.mesh.spread.will_deduplication import is_copy
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import (
    INTEGER_MAX,
    START,
    InvalidBundleError,
    decode_body,
    decode_header,
    estimate_body_bytes,
    is_device_id,
    is_private,
    lane_of,
)
from flockmq_broker.mesh.wire.control import (
    Entries,
    EntryRequest,
    Proofs,
    Ranges,
    encode_control_body,
    unpack_sums,
)
from flockmq_broker.mesh.wire.frame import RESENT, InvalidFrameError
from flockmq_broker.mesh.wire.hashes import HASH_MASK
from flockmq_broker.mesh.wire.pieces import is_large

if TYPE_CHECKING:
    from flockmq_broker.mesh.peer.peer import Peer
    from flockmq_broker.mesh.retained.ranges import Range
    from flockmq_broker.mesh.retained.retained_map import Row, Version
    from flockmq_broker.mesh.spread.intake import BundleIntake
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.trust.guard import BundleGuard
    from flockmq_broker.mesh.wire.bundle import Message
    from flockmq_broker.mesh.wire.control import Digest, EntryRow

__all__ = ["Reconciler"]

_WORK: Final = "ranges and retained values"
_CONTROL: Final = 0
_NORMAL: Final = 2
"""Priority of republished values. The core only knows which topics have priority control."""


class Reconciler:
    """Reconciles this device's retained map with those of its neighbours."""

    __slots__ = ("_guard", "_intake", "_policy", "_state")

    def __init__(self, state: MeshState, intake: BundleIntake, guard: BundleGuard) -> None:
        self._guard = guard
        self._state = state
        self._intake = intake
        self._policy = state.authenticator.policy if state.authenticator is not None else None

    # Start.

    def on_digest(self, peer: Peer, digest: Digest, now_ns: int) -> None:
        """Compare maps when a digest arrives, and start a reconciliation if it is due."""
        state, exchange = self._state, peer.exchange
        _check_floor(digest.floor)
        state.purge_tombstones(now_ns)
        exchange.floor = digest.floor
        before = exchange.difference
        exchange.update_difference((digest.retained_hash - state.retained.hash) & HASH_MASK, now_ns)
        if exchange.difference == 0:
            if digest.settled:
                state.horizon.agree(digest.floor, state.clock.read(now_ns))
            if before:
                peer.digest_due = True
        elif state.joining or state.device < peer.name:
            logs_can_repair = self._logs_can_repair(peer)
            if exchange.start_if_due(
                now_ns, logs_can_repair=logs_can_repair, at_once=state.joining
            ):
                state.counters["reconciliations"] += 1
        else:
            exchange.schedule_recheck(now_ns)

    def _logs_can_repair(self, peer: Peer) -> bool:
        """Return whether one side lacks bundles that the other's log can still supply."""
        state = self._state
        for stream, (position, held) in peer.progress.entries.items():
            mine = state.kept.get(stream)
            if position > (mine.position if mine else START) >= held:
                return True
        for stream, kept in state.kept.items():
            theirs = peer.progress.entries.get(stream, (START, START))[0]
            if kept.position > theirs >= state.log.floors.get(stream, START):
                return True
        return False

    def on_timer(self, now_ns: int) -> None:
        """Repeat the digests that are due, and check all values again if signers were added or revoked."""
        authenticator = self._state.authenticator
        if authenticator is not None and authenticator.policy is not self._policy:
            self._policy = authenticator.policy
            self._drop_untrusted()
        for peer in self._state.peers.values():
            exchange = peer.exchange
            if exchange.recheck_ns is None or now_ns < exchange.recheck_ns:
                continue
            exchange.recheck_ns = None
            exchange.schedule_recheck(now_ns)
            peer.digest_due = True

    def _drop_untrusted(self) -> None:
        """Drop the values that their origins may no longer publish, for instance because a signer was revoked."""
        for topic, entry in list(self._state.retained.items()):
            if not self._guard.may_publish(entry.origin, topic, entry.payload, entry.rank):
                self._drop(topic, entry)

    # Records.

    def on_record(
        self, peer: Peer, control: Ranges | Entries | Proofs | EntryRequest, now_ns: int
    ) -> None:
        """Process a record from a neighbour.

        Raises:
            InvalidFrameError: It is invalid, or the neighbour sends too many.
        """
        exchange = peer.exchange
        exchange.postpone(now_ns)
        match control:
            case Ranges(floor=floor, sums=sums, lists=lists):
                _check_floor(floor)
                exchange.work.charge(len(sums) + len(lists), _WORK, now_ns)
                for digits, prefix, packed in sums:
                    self._compare_sums(peer, (digits, prefix), packed, now_ns)
                for digits, prefix, rows in lists:
                    self._compare_list(peer, floor, (digits, prefix), rows, now_ns)
            case EntryRequest(floor=floor, unknown=unknown, newer=newer):
                _check_floor(floor)
                exchange.work.charge(len(unknown) + len(newer), _WORK, now_ns)
                find = self._state.retained.find
                self._send_missing(
                    peer, floor, [t for t in map(find, unknown) if t is not None], now_ns
                )
                enqueue(exchange.entries_due, [t for t in map(find, newer) if t is not None])
            case Entries(entries=rows, properties=properties, left_ms=left_ms):
                exchange.work.charge(len(rows), _WORK, now_ns)
                self._receive_entries(peer, rows, dict(properties), dict(left_ms), now_ns)
            case Proofs(values=values):
                exchange.work.charge(WORK_PROOF * len(values), _WORK, now_ns)
                for topic, head, body in values:
                    self._receive_proof(peer, topic, head, body, now_ns)

    def _compare_sums(self, peer: Peer, within: Range, packed: bytes, now_ns: int) -> None:
        digits, prefix = within
        if not 0 <= digits < DIGITS or not 0 <= prefix < 1 << (4 * digits):
            raise InvalidFrameError("fingerprints of an invalid range")
        mine = self._state.retained.sums_below(within)
        different = [
            (digits + 1, prefix * WIDTH + digit)
            for digit, total in enumerate(unpack_sums(packed))
            if total != mine[digit]
        ]
        peer.exchange.work.charge(len(different), _WORK, now_ns)
        enqueue(peer.exchange.ranges_due, different)

    def _compare_list(
        self, peer: Peer, floor: int, within: Range, rows: list[Row], now_ns: int
    ) -> None:
        digits, prefix = within
        if not 0 <= digits <= DIGITS or not 0 <= prefix < 1 << (4 * digits):
            raise InvalidFrameError("list of an invalid range")
        if not all(contains(within, row[0]) for row in rows):
            raise InvalidFrameError("range list with entries outside its range")
        exchange = peer.exchange
        comparison = self._state.retained.compare(within, rows)
        exchange.work.charge(len(comparison.newer_here) + len(comparison.only_here), _WORK, now_ns)
        enqueue(exchange.entries_due, comparison.newer_here)
        self._send_missing(peer, floor, comparison.only_here, now_ns)
        enqueue(exchange.newer, comparison.newer_there)
        enqueue(exchange.unknown, comparison.only_there)

    def _receive_entries(
        self,
        peer: Peer,
        rows: list[EntryRow],
        properties: dict[str, bytes],
        left_ms: dict[str, int],
        now_ns: int,
    ) -> None:
        for topic, payload, qos, rank, clock, origin in rows:
            if (
                not 0 < len(topic) <= TOPIC_CHARACTERS_MAX
                or any(c in topic for c in "\0+#")
                or is_private(topic)
                or len(payload) > MESSAGE_BYTES_MAX
                or not 0 <= qos <= 2
                or not 0 <= rank < INTEGER_MAX
                or not 0 < clock < CLOCK_MAX
                or not is_device_id(origin)
            ):
                raise InvalidFrameError("retained value outside its limits")
        state, authenticator = self._state, self._state.authenticator
        for topic, payload, qos, rank, clock, origin in rows:
            if authenticator is not None and authenticator.needs_proof(topic):
                state.counters["retained_unproven"] += 1
                continue
            if not self._guard.may_publish(origin, topic, payload, rank):
                continue
            entry = RetainedEntry(rank, clock, origin, payload, qos, properties.get(topic, b""))
            self._accept(
                peer, origin, retained_message(topic, entry), now_ns, left_ms=left_ms.get(topic)
            )

    def _receive_proof(self, peer: Peer, topic: str, head: bytes, body: bytes, now_ns: int) -> None:
        """Process a value that comes with its proof.

        The bundle's other messages are ignored: their topics may have been deleted since.
        """
        try:
            header = decode_header(head)
            if (
                header.to
                or header.lifetime_ms
                or not self._guard.requires_signature(header.lane)
                or not body
            ):
                raise InvalidFrameError("bundle that cannot prove a retained value")
            messages = decode_body(header, body)
        except InvalidBundleError as error:
            raise InvalidFrameError(str(error)) from None
        matching = [message for message in messages if message.retained and message.topic == topic]
        if not matching:
            raise InvalidFrameError("proof without the retained value")
        message, origin, guard = matching[-1], header.origin, self._guard
        version = (message.rank, message.clock, origin)
        held, proof = self._state.retained.get(topic), self._state.retained.proof(topic)
        if held is not None and (held.version, proof is not None) >= (version, True):
            # Nothing would change, so skip verifying the tag, which costs more than everything else here.
            self._dequeue(peer, topic, version)
            return
        record_body = encode_control_body(Proofs([(topic, head, body)]))
        if not guard.is_authentic(peer, frame.PROOFS, record_body, header, head, body, now_ns):
            return
        if guard.may_publish(origin, topic, message.payload, message.rank):
            self._accept(
                peer, origin, message, now_ns, EncodedBundle(header, head, body, None, RESENT)
            )

    def _accept(
        self,
        peer: Peer,
        origin: str,
        message: Message,
        now_ns: int,
        stored: EncodedBundle | None = None,
        left_ms: int | None = None,
    ) -> None:
        """Accept a value from a neighbour.

        `stored` is the bundle that proves it, where a proof is needed. `left_ms` is its remaining lifetime, if the
        neighbour has sent that.
        """
        state, topic, clock = self._state, message.topic, message.clock
        before = state.retained.get(topic)
        made_ns = state.made_ns(message, now_ns, left_ms)
        accepted = self._intake.retain(origin, message, made_ns, reconciled=True)
        if stored is not None:
            state.store_proofs(stored, [message])
        if accepted:
            state.counters["reconciled"] += 1
            if topic in state.retained.missing or is_copy(before, state.retained.get(topic)):
                pass  # the value is delivered once it arrives, or was delivered already
            elif before is not None and _has_same_content(before, state.retained.get(topic)):
                self._intake.expect_duplicate(topic, clock)
            elif not state.has_expired(message, made_ns, now_ns):
                state.deliver(origin, 0, [message], made_ns=made_ns)
            self._forward(peer, topic, clock)
        self._dequeue(peer, topic, (message.rank, clock, origin))

    def _dequeue(self, peer: Peer, topic: str, version: Version) -> None:
        """Remove a value from a neighbour's queue, because the neighbour has shown that it has this version."""
        held = self._state.retained.get(topic)
        if held is not None and held.version == version:
            peer.exchange.entries_due.pop(topic, None)

    def _forward(self, peer: Peer, topic: str, clock: int) -> None:
        """Forward a new value to the other neighbours, except to neighbours that may have deleted it."""
        for other in self._state.peers.values():
            floor = other.exchange.floor
            if other is peer or floor is None:
                continue
            if clock >= floor:
                enqueue(other.exchange.entries_due, [topic])
            else:
                other.digest_due = True

    # Values that a neighbour lacks.

    def _send_missing(self, peer: Peer, floor: int, topics: list[str], now_ns: int) -> None:
        """Send the values that a neighbour lacks, except values below `floor`, which it may have deleted."""
        state = self._state
        state.purge_tombstones(now_ns)
        # A neighbour whose clock is ahead has too high a floor, so the floor is capped by this device's clock.
        floor = min(floor, horizon_of(state.clock.read(now_ns)))
        before = state.retained.hash
        for topic in topics:
            entry = state.retained.get(topic)
            if entry is None:
                continue
            if entry.clock >= floor:
                enqueue(peer.exchange.entries_due, [topic])
            elif (
                entry.payload
                and not state.horizon.stale
                and (entry.origin == state.device or is_large(entry.payload))
            ):
                self._republish(topic, entry, now_ns)
            else:
                self._drop(topic, entry)
        if state.retained.hash != before:
            for other in state.peers.values():
                other.digest_due = True

    def _republish(self, topic: str, entry: RetainedEntry, now_ns: int) -> None:
        """Publish a value again with a new clock, because it is still valid."""
        state = self._state
        clock = self._intake.next_clock(topic, entry.payload, entry.rank, now_ns)
        properties = state.retained.current_properties(topic, now_ns)
        message = retained_message(topic, entry._replace(clock=clock, properties=properties))
        if self._intake.retain(state.device, message, now_ns):
            state.counters["retained_asserted"] += 1
            size = estimate_body_bytes(topic, entry.payload, properties)
            is_control = state.authenticator is not None and state.authenticator.is_control_topic(
                topic
            )
            priority = _CONTROL if is_control else _NORMAL
            state.origin.add(lane_of(priority, kept=entry.qos > 0), message, size)

    def _drop(self, topic: str, entry: RetainedEntry) -> None:
        """Drop an entry that was deleted elsewhere and whose tombstone is gone, and deliver the deletion."""
        state = self._state
        state.retained.drop(topic)
        state.log.supersede(topic)
        state.changes.retain(topic, None)
        state.counters["retained_dropped"] += 1
        if entry.payload:
            deletion = entry._replace(clock=entry.clock + 1, payload=b"", properties=b"")
            state.deliver(entry.origin, 0, [retained_message(topic, deletion)])


def _has_same_content(before: RetainedEntry, after: RetainedEntry | None) -> bool:
    """Return whether only the stamp has changed, because the origin corrected it or republished the value."""
    return after is not None and after._replace(clock=before.clock) == before


def _check_floor(floor: int) -> None:
    if not 0 <= floor < CLOCK_MAX:
        raise InvalidFrameError("tombstone floor out of range")
