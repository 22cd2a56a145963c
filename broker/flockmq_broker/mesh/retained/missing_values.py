"""Requests the large retained values that this device lacks, and answers such requests.

In reconciliation, a large value is represented by a placeholder (`retained_map.py`). A device that has a placeholder
asks other devices for the value, one at a time: its neighbours, then the value's origin, then any device.

Only the device that was asked last may answer. A value is accepted only if it has the placeholder's version and, where
values need proofs, the placeholder's digest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.limits import (
    BEST_EFFORT_PIECES_MS,
    MS,
    RANGES_MAX,
    VALUE_ANSWER_MS,
    VALUE_DEADLINE_MS,
    VALUE_PAUSE_MAX_MS,
    VALUE_PAUSE_MS,
    VALUE_PIECE_MS,
    VALUE_REQUESTERS_MAX,
    VALUE_REQUESTS_MAX,
)
from flockmq_broker.mesh.retained.lifetimes import has_expired, proven_published_ns, published_ns_of
from flockmq_broker.mesh.retained_map.retained_map import retained_message
from flockmq_broker.mesh.wire.bundle import (
    BULK_PRIORITY,
    NORMAL_PRIORITY,
    QOS_SHIFT,
    InvalidBundleError,
    Message,
    decode_header,
    estimate_body_bytes,
    lane_of,
)
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.pieces import (
    PIECES_TOPIC,
    REQUESTS_TOPIC,
    cut,
    digest_of,
    is_large,
    join,
    read_digest,
    read_left_ms,
    read_piece,
    with_left_ms,
)

if TYPE_CHECKING:
    from flockmq_broker.mesh.admission.validator import BundleValidator
    from flockmq_broker.mesh.retained.merger import RetainedMerger
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.pieces import Piece


class _Request(msgspec.Struct, array_like=True, frozen=True):
    """Asks one device to send the first of the listed values that it has."""

    device: str
    topics: Annotated[list[int], msgspec.Meta(max_length=RANGES_MAX)]
    """The hashes of the topics whose large retained values are requested."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Request).decode


class MissingValues:
    """Requests and sends large retained values."""

    def __init__(
        self, state: MeshState, merger: RetainedMerger, validator: BundleValidator
    ) -> None:
        self._state = state
        self._merger = merger
        self._validator = validator
        self._asked_device = ""
        """The device that was asked last."""
        self._refused: set[str] = set()
        """Topics for which the device that was asked last sent a value that was not accepted."""
        self._due_ns = 0
        """When to ask the next device."""
        self._tries = 0
        """How many devices were asked since the last value arrived."""
        self._pause_ms = VALUE_PAUSE_MS
        self._clock = 0
        """The stamp of the value that is being received."""
        self._pieces: dict[int, Piece] = {}
        """The received pieces of the incoming value, by index."""

    # Requests.

    def on_link_up(self) -> None:
        """Request the missing large values again, because a new neighbour may have what the others lack."""
        self._due_ns = self._tries = 0

    def on_timer(self, now_ns: int) -> None:
        """Ask the next device if values are missing and the last request has timed out."""
        if self._state.retained.missing and self._state.peers and now_ns >= self._due_ns:
            self._tries += 1
            self._refused.clear()
            if self._tries <= VALUE_REQUESTS_MAX:
                self._ask(self._next_device(), now_ns)
                return
            self._tries = 0
            self._due_ns = now_ns + self._pause_ms * MS
            self._pause_ms = min(2 * self._pause_ms, VALUE_PAUSE_MAX_MS)

    def _next_device(self) -> str:
        state = self._state
        placeholder = state.retained.get(next(iter(state.retained.missing)))
        assert placeholder is not None, "a missing value has a placeholder"
        first = list(dict.fromkeys((*sorted(state.peers), placeholder.origin)))
        if self._tries <= len(first):
            return first[self._tries - 1]
        others = {*state.streams.incarnations, placeholder.origin} - {state.device}
        return state.random.choice(sorted(others or {placeholder.origin}))

    def _ask(self, device: str, now_ns: int) -> None:
        state = self._state
        self._asked_device, self._pieces = device, {}
        self._due_ns = now_ns + VALUE_ANSWER_MS * MS
        missing = [topic for topic in state.retained.missing if topic not in self._refused]
        topics = [text_hash(topic) for topic in missing[:RANGES_MAX]]
        state.counters["values_requested"] += 1
        request = _encode(_Request(device, topics))
        lane = lane_of(NORMAL_PRIORITY, reliable=True)
        clock = state.clock.tick(now_ns)
        state.origin.add_hidden(lane, REQUESTS_TOPIC, request, BEST_EFFORT_PIECES_MS, clock)

    def receive(self, sender: str, message: Message, now_ns: int) -> None:
        """Process a piece of a requested large value that was sent to this device by unicast."""
        if sender != self._asked_device:
            self._state.counters["pieces_unrequested"] += 1
            return
        self._due_ns = now_ns + VALUE_PIECE_MS * MS
        if message.clock != self._clock:
            self._clock, self._pieces = message.clock, {}
        try:
            piece = read_piece(message.payload)
            self._pieces[piece.number] = piece
            if len(self._pieces) < piece.total:
                return
            pieces, self._pieces = self._pieces, {}
            value = join([pieces[number] for number in sorted(pieces)])
        except InvalidBundleError:
            self._state.counters["large_incomplete"] += 1
            return
        missing = self._state.retained.missing
        if self._accept(value, read_left_ms(pieces[0]), now_ns):
            self._tries, self._pause_ms = 0, VALUE_PAUSE_MS
        elif value.topic in missing:
            self._refused.add(value.topic)
        if missing.keys() - self._refused:
            self._ask(sender, now_ns)
        else:
            self._due_ns = now_ns

    def _accept(self, value: Message, left_ms: int | None, now_ns: int) -> bool:
        """Store and deliver a value if it matches its placeholder. Return whether it was accepted."""
        state, topic = self._state, value.topic
        placeholder = state.retained.get(topic) if topic in state.retained.missing else None
        if placeholder is None or (placeholder.rank, placeholder.clock) != (
            value.rank,
            value.clock,
        ):
            return False
        if not self._is_proven(value) or not self._validator.may_publish(
            placeholder.origin, topic, value.payload, value.rank
        ):
            return False
        is_known = state.retained.missing[topic] == digest_of(value.payload)
        proof = state.retained.proof(topic)
        published_ns = (
            published_ns_of(state, value, now_ns, left_ms)
            if proof is None
            else proven_published_ns(state, value, left_ms, now_ns)
        )
        if published_ns is None or not self._merger.retain(
            placeholder.origin, value, published_ns, now_ns, reconciled=True
        ):
            return False
        if proof is not None:
            state.changes.proofs[topic] = proof  # the store drops the proof with the placeholder
        if not is_known and not has_expired(value, published_ns, now_ns):
            state.deliver(placeholder.origin, 0, [value], published_ns=published_ns)
        return True

    def _is_proven(self, value: Message) -> bool:
        authenticator = self._state.authenticator
        if authenticator is None or not authenticator.needs_proof(value.topic):
            return True
        proof = self._state.retained.proof(value.topic)
        if proof is None:
            return False
        digest = read_digest(proof.body, compressed=decode_header(proof.head).compressed)
        return digest == digest_of(value.payload, value.properties)

    # Answers.

    def answer_requests(self, requests: list[tuple[str, bytes]], now_ns: int) -> None:
        """Answer the requests of this turn that name this device: the latest one of each sender."""
        state = self._state
        by_sender: dict[str, list[int]] = {}
        for sender, payload in requests:
            try:
                request = _decode(payload)
            except (msgspec.DecodeError, UnicodeDecodeError):
                continue
            if request.device == state.device and len(by_sender) < VALUE_REQUESTERS_MAX:
                by_sender[sender] = request.topics
        for sender, topics in by_sender.items():
            for topic in filter(None, map(state.retained.find, topics)):
                entry = state.retained.get(topic)
                if entry is not None and is_large(entry.payload):
                    self._send(sender, topic, entry, now_ns)
                    break

    def _send(self, to: str, topic: str, entry: RetainedEntry, now_ns: int) -> None:
        state, flags = self._state, 1 << QOS_SHIFT
        value = with_left_ms(retained_message(topic, entry), state.retained.left_ms(topic, now_ns))
        try:
            for payload in cut(value):
                piece = Message(entry.clock, flags, VALUE_DEADLINE_MS, 0, PIECES_TOPIC, payload)
                size = estimate_body_bytes(PIECES_TOPIC, payload, b"")
                state.flights.add(to, BULK_PRIORITY, piece, size, now_ns)
        except MeshFullError:
            state.counters["values_refused"] += 1  # the requester will ask another device
        else:
            state.counters["values_sent"] += 1
