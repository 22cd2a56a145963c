"""Restores retained values older than the tombstone horizon on neighbours that run release 0.7.0 or earlier.

If such a neighbour lacks an old value, it has either never had the value, or has seen it deleted and has since dropped
the tombstone. It keeps no compacted tombstones, so it cannot say which. This device therefore floods an *inquiry*, a
hidden message that all releases relay. Any device that has a compacted tombstone for the topic answers with it, and
this device deletes the value. If no answer comes, the neighbour gets the value.

Sending the value with its old stamp is often not enough. The neighbour drops it again if another device of such a
release lacks it. Its world ignores a stamp that it has dropped once, and its map refuses the old placeholder of a large
value. So the value must be republished with a new stamp. But a new stamp also wins against deletions and newer values
that the publisher has missed. Therefore, as in those releases, only the value's origin republishes it, or any device
that holds a large value. A device that returns from a long absence first runs for ten days, to learn what it missed.

In a fleet of those releases, the origin republishes when a neighbour that has dropped the value requests it. Later
releases drop nothing, so the inquiry also asks the origin to republish. An origin of release 0.7.0 or earlier does not
understand inquiries, so its upgraded neighbours send it the request that it expects.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec

from flockmq_broker.mesh.limits import (
    BEST_EFFORT_PIECES_MS,
    MS,
    RANGES_MAX,
    TICK_MS,
    TOMBSTONES_PAUSE_MS,
)
from flockmq_broker.mesh.link.map_exchange import enqueue, take
from flockmq_broker.mesh.retained_map.compacted_tombstones import is_valid_tombstone
from flockmq_broker.mesh.retained_map.quotas import CONTROL, quota_group_of
from flockmq_broker.mesh.retained_map.retained_map import retained_message
from flockmq_broker.mesh.wire.bundle import (
    CONTROL_PRIORITY,
    NORMAL_PRIORITY,
    estimate_body_bytes,
    lane_of,
)
from flockmq_broker.mesh.wire.control import EntryRequest
from flockmq_broker.mesh.wire.hashes import HASH_MASK, text_hash
from flockmq_broker.mesh.wire.pieces import REQUESTS_TOPIC, is_large

if TYPE_CHECKING:
    from flockmq_broker.mesh.admission.validator import BundleValidator
    from flockmq_broker.mesh.link.map_exchange import MapExchange
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.retained.expiry import RetainedExpiry
    from flockmq_broker.mesh.retained.merger import RetainedMerger
    from flockmq_broker.mesh.retained_map.compacted_tombstones import CompactedTombstone
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.state import MeshState

_WAIT_NS: Final = TOMBSTONES_PAUSE_MS * MS
"""How long to wait for evidence that an old value was deleted, after asking the fleet and after the latest answer."""


class _Inquiry(msgspec.Struct, array_like=True, frozen=True):
    """A flooded message that requests or supplies compacted tombstones.

    Earlier releases read it as a request for large values that is addressed to no device.
    """

    device: Literal[""]
    topics: Annotated[list[int], msgspec.Meta(max_length=RANGES_MAX)]
    """The hashes of the topics whose compacted tombstones the sender asks for."""
    graves: Annotated[list[tuple[int, int, int]], msgspec.Meta(max_length=RANGES_MAX)]
    """The compacted tombstones that other devices have asked for. The field keeps its released name."""
    wanted: Annotated[list[int], msgspec.Meta(max_length=RANGES_MAX)]
    """The hashes of the topics whose origins should republish their retained values, unless these were deleted."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Inquiry).decode


class OldValues:
    """Asks the fleet whether old values were deleted, and restores the others on neighbours of earlier releases."""

    def __init__(
        self,
        state: MeshState,
        merger: RetainedMerger,
        validator: BundleValidator,
        expiry: RetainedExpiry,
    ) -> None:
        self._state = state
        self._merger = merger
        self._expiry = expiry
        self._validator = validator
        self._questions: dict[str, None] = {}
        self._wanted_topics: set[str] = set()
        """The queued topics for which the next inquiry also asks the origin to republish its value."""
        self._answers: dict[CompactedTombstone, None] = {}
        self._send_after_ns = self._answered_ns = 0
        self._due: dict[str, tuple[int, int]] = {}
        """By topic, the earliest first: the stamp of a value, and when to publish it again."""

    def on_lacking(
        self, exchange: MapExchange, topic: str, entry: RetainedEntry, now_ns: int
    ) -> None:
        """Ask the fleet whether an old value that a neighbour lacks was deleted, and offer or republish the value."""
        if topic not in self._due:
            enqueue(self._questions, [topic])
        if not exchange.may_drop(entry.clock):
            # The neighbour is new or was away, and waits for the whole map.
            exchange.offer(topic, entry.clock)
        elif self._may_republish(topic, entry):
            self._due.setdefault(topic, (entry.clock, now_ns + _WAIT_NS))
        else:
            if topic in self._questions:
                self._wanted_topics.add(topic)
                self._on_wanted(topic, now_ns)
            if now_ns >= exchange.lacks_since_ns(topic, entry.clock, now_ns) + _WAIT_NS:
                # The origin may be gone. The value then stays only if all such devices have it at once.
                for peer in self._state.peers.values():
                    if peer.exchange.may_drop(entry.clock):
                        peer.exchange.offer(topic, entry.clock)

    def _on_wanted(self, topic: str, now_ns: int) -> None:
        """Schedule a value's republication, if this device is its origin or a neighbour that must ask the origin."""
        state = self._state
        entry = state.retained.get(topic)
        if entry is None or entry.clock >= state.retained.horizon:
            return
        if entry.origin == state.device or self._earlier_origin(topic, entry) is not None:
            self._due.setdefault(topic, (entry.clock, now_ns + _WAIT_NS))

    def on_inquiry(self, payload: bytes, now_ns: int) -> list[CompactedTombstone]:
        """Queue the compacted tombstones that another device asks for, and return those that it has sent."""
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            inquiry, find = _decode(payload), self._state.retained.compacted.get
            tombstones = (find(key & HASH_MASK) for key in inquiry.topics)
            enqueue(self._answers, [tombstone for tombstone in tombstones if tombstone is not None])
            for key in inquiry.wanted:
                self._on_wanted(self._state.retained.find(key & HASH_MASK) or "", now_ns)
            for tombstone in inquiry.graves:
                self._answers.pop(tombstone, None)  # one answer is enough
                if self._state.retained.find(tombstone[1] & HASH_MASK) in self._due:
                    self._answered_ns = now_ns
            return [tombstone for tombstone in inquiry.graves if is_valid_tombstone(tombstone)]
        return []

    def on_timer(self, now_ns: int) -> None:
        """Send at most one inquiry for each tick, and republish the values for which no tombstone has come in time."""
        if (self._questions or self._answers) and now_ns >= self._send_after_ns:
            self._send_inquiry(now_ns)
        for topic, (clock, due_ns) in list(islice(self._due.items(), RANGES_MAX)):
            if topic in self._questions or now_ns < max(due_ns, self._answered_ns + _WAIT_NS):
                break
            del self._due[topic]
            entry = self._state.retained.get(topic)
            if entry is None or entry.clock != clock:
                continue
            if self._may_republish(topic, entry):
                self._republish(topic, entry, now_ns)
            elif (origin := self._earlier_origin(topic, entry)) is not None:
                origin.send(EntryRequest(self._state.retained.horizon, [text_hash(topic)], []))

    def _send_inquiry(self, now_ns: int) -> None:
        self._send_after_ns = now_ns + TICK_MS * MS
        topics = take(self._questions)
        for topic in filter(self._due.__contains__, topics):
            self._due[topic] = self._due[topic][0], now_ns + _WAIT_NS
        wanted_hashes = [text_hash(topic) for topic in topics if topic in self._wanted_topics]
        self._wanted_topics.difference_update(topics)
        payload = _encode(
            _Inquiry("", list(map(text_hash, topics)), take(self._answers), wanted_hashes)
        )
        lane, clock = lane_of(NORMAL_PRIORITY, reliable=True), self._state.clock.tick(now_ns)
        self._state.origin.add_hidden(lane, REQUESTS_TOPIC, payload, BEST_EFFORT_PIECES_MS, clock)

    def _earlier_origin(self, topic: str, entry: RetainedEntry) -> Peer | None:
        """Return a value's origin if it is a neighbour of release 0.7.0 or earlier, which republishes on request."""
        peer = self._state.peers.get(entry.origin)
        if peer is None or not entry.payload or self._validator.has_revoked_proof(topic):
            return None
        return peer if peer.exchange.may_drop(entry.clock) else None

    def _may_republish(self, topic: str, entry: RetainedEntry) -> bool:
        state, authenticator = self._state, self._state.authenticator
        return (
            bool(entry.payload)
            and self._expiry.known_since <= state.retained.horizon
            and (entry.origin == state.device or is_large(entry.payload))
            and not self._validator.has_revoked_proof(topic)
            and (
                authenticator is None
                or authenticator.may_publish(state.device, topic, entry.payload, entry.rank)
            )
        )

    def _republish(self, topic: str, entry: RetainedEntry, now_ns: int) -> None:
        state = self._state
        clock = self._merger.next_clock(topic, entry.payload, entry.rank, now_ns)
        properties = state.retained.current_properties(topic, now_ns)
        message = retained_message(topic, entry._replace(clock=clock, properties=properties))
        if self._merger.retain_own(message, now_ns):
            priority = CONTROL_PRIORITY if quota_group_of(topic) == CONTROL else NORMAL_PRIORITY
            size = estimate_body_bytes(topic, entry.payload, properties)
            state.origin.add(lane_of(priority, reliable=entry.qos > 0), message, size)
