"""Deduplicates wills that are published by several neighbours of a lost device which cannot reach each other.

Each partition of a split network must learn that a client is lost, but no subscriber may get the will twice. All
devices publish a will with the same number, which the client's device has assigned.

- A retained will has the stamp of the value that it replaces, except for the last bits, which come from the number. So
  devices that knew the same value choose the same stamp, and anything that the client publishes later, on any device,
  replaces the will.
- The `rank` of any other will is its number. Devices remember the numbers of the wills that they have delivered.

A will is alone in its bundle, whose clock shows when the will was published.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.mesh.clocks.clock import LARGE_MARK, LOGICAL_BITS, is_will, will_stamp
from flockmq_broker.mesh.events import ValueReplaced
from flockmq_broker.mesh.limits import WILLS_KNOWN_MAX
from flockmq_broker.mesh.wire.expiry import expiry_ms

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message


class PublishedWills:
    """The wills that one device has published or received."""

    def __init__(self, state: MeshState, restored: RestoredState) -> None:
        self._state = state
        self._delivered: OrderedDict[int, None] = OrderedDict.fromkeys(restored.wills)
        """Numbers of the delivered non-retained wills, for deduplication: two neighbours of a lost device may publish
        the same will."""
        self.watched_topics: Counter[str] = Counter()
        """Topics for which `ValueReplaced` is reported, with a reference count. The driver maintains them."""

    def published(self, topic_hash: int) -> int:
        """Return the stamp of a topic's retained value, or of its deletion; 0 if another device has published it."""
        topic = self._state.retained.find(topic_hash)
        entry = None if topic is None else self._state.retained.get(topic)
        return entry.clock if entry is not None and entry.origin == self._state.device else 0

    def has(self, topic: str, payload: bytes, number: int) -> bool:
        """Return whether another device has published a will, and nothing has replaced it."""
        state, entry = self._state, self._state.retained.get(topic)
        return number in self._delivered or (
            entry is not None
            and is_will(entry.clock)
            and entry.clock & LARGE_MARK == will_stamp(0, number)
            and entry.payload == payload
            and entry.origin != state.device
        )

    def stamp(self, will: Message, number: int) -> Message:
        """Return a will of this device with the stamp and rank that it has on the wire."""
        clock = will.clock - (1 << LOGICAL_BITS)
        if not will.retained:
            self._record_delivery(number)
            return msgspec.structs.replace(will, clock=will_stamp(clock, number), rank=number)
        entry = self._state.retained.get(will.topic)
        if entry is not None and entry.rank == will.rank:
            # The expiry of a value may be counted from its stamp.
            clock = max(entry.clock, clock) if expiry_ms(will.properties) else entry.clock
        clock = self._state.retained.after_deletion(will.topic, clock)
        return msgspec.structs.replace(will, clock=will_stamp(clock, number))

    def is_new(self, will: Message) -> bool:
        """Return whether a will has not been delivered yet, as far as its number shows."""
        return will.retained or self._record_delivery(will.rank)

    def replaced(self, message: Message) -> ValueReplaced | None:
        """Return the event to report if a remote message replaces a watched value, or is a will over an own value."""
        state, topic = self._state, message.topic
        former = state.retained.get(topic)
        by_will = is_will(message.clock)
        is_overruled = by_will and former is not None and former.origin == state.device
        if topic in state.retained.missing or not (topic in self.watched_topics or is_overruled):
            return None
        expires_ns = state.retained.expires_ns(topic)
        return ValueReplaced(topic, message.payload, former, expires_ns, by_will)

    def _record_delivery(self, number: int) -> bool:
        """Record that a non-retained will was delivered. Returns False if it was recorded before."""
        wills = self._delivered
        if number in wills:
            return False
        wills[number] = None
        self._state.changes.wills.append(number)
        if len(wills) > WILLS_KNOWN_MAX:
            wills.popitem(last=False)
        return True


def as_published(will: Message, clock: int) -> Message:
    """Return a received will with the clock at which it was published."""
    return msgspec.structs.replace(will, clock=clock, rank=will.rank if will.retained else 0)


def is_copy(before: RetainedEntry | None, after: RetainedEntry | None) -> bool:
    """Return whether `after` is the same will as `before`, published by another device."""
    return (
        before is not None
        and after is not None
        and is_will(after.clock)
        and before.clock & LARGE_MARK == after.clock & LARGE_MARK
        and before.payload == after.payload
        and before.origin != after.origin
    )
