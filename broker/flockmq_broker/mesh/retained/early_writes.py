"""Finds this device's writes that may have lost to older ones because its clock lagged. It changes no value or stamp.

A value that has left its device keeps its early date (`write_times.py`). So the device remembers the monotonic time of
each retained value, record and deletion that its users write under a clock that may lag. Once the clock is corrected,
that gives the true date. The write is reported if another value with an earlier date than that has replaced it, whether
before or after the correction.

Linked rovers share their lag, so their ordinary replacements have early dates too. A replacement is therefore not
reported if it is known to be the later write: it came straight from its publisher, its stamp was raised just above
that of the write, or the contacts with its device date it (`contacts.py`).

Nothing here is stored, so a restart forgets both the writes and the report.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.clocks.contacts import Contacts
from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.events import LostWrite, WritesLost
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.mesh.retained_map.quotas import is_of_users, quota_group_of
from flockmq_broker.mesh.wire.pieces import is_large

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message

LOST_VALUE_BYTES_MAX: Final = 512
"""How much of a lost value is kept for the log: the mean size of a record when the tables are full."""
_HEARD_MS: Final = 1_000
"""The interval of reviews. An older frame was noted by the previous one, and may be from before a step of the clock."""


class _Write(NamedTuple):
    written_ns: int
    stamp: int
    head: bytes
    size_bytes: int
    fingerprint: int | None
    """None for a large value, which would take milliseconds to hash."""


class EarlyWrites:
    """The last write to each topic under a clock that may lag, until a later write replaces it."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self.contacts = Contacts()
        self._writes: OrderedDict[str, _Write] = OrderedDict()
        self._replaced: dict[str, tuple[str, int]] = {}
        """By topic: the origin and the stamp of the value that has replaced the write."""
        self._unjudged: set[str] = set()
        self._lost: set[str] = set()
        self._offset_ms = 0
        """The clock's offset from monotonic time when all replacements were last judged."""

    def lost_topics(self) -> tuple[str, ...]:
        """Return the topics of the writes that may have lost, and that nobody has written since."""
        return tuple(self._lost)

    def on_published(self, origin: str, message: Message, written_ns: int) -> None:
        """Record a value that was just published. It is watched if it is from this device or one of its programs."""
        topic, payload = message.topic, message.payload
        if topic in self._writes:
            self._forget(topic)
        if (
            self._state.clock.may_lag
            and self._is_local(origin)
            and is_of_users(quota_group_of(topic))
        ):
            if len(self._writes) >= RETAINED_ENTRIES_MAX:
                self._forget(next(iter(self._writes)))
            head = payload[:LOST_VALUE_BYTES_MAX]
            fingerprint = None if is_large(payload) else crc32(payload)
            self._writes[topic] = _Write(written_ns, message.clock, head, len(payload), fingerprint)

    def on_fetched(self, topic: str, origin: str, stamp: int) -> None:
        """Record that a value or deletion of unknown age has won. A compacted tombstone has no origin."""
        if topic in self._writes:
            self._replaced[topic] = origin, stamp
            self._unjudged.add(topic)

    def on_heard(self, device: str, stamp: int, now_ns: int) -> None:
        """Record a fresh stamp of another device. If that lags, the device is about to adopt this one's time."""
        self.contacts.note(device, max(stamp, self._state.clock.read(now_ns)), now_ns)

    def review(self, now_ns: int) -> None:
        """Judge the new replacements, or all after a step of the clock. Emit `WritesLost` for new losses."""
        state = self._state
        offset_ms = wall_ms_of(state.clock.read(now_ns)) - now_ns // MS
        if is_step(abs(offset_ms - self._offset_ms)):
            self._offset_ms = offset_ms
            self._unjudged.update(self._replaced)
        elif (
            state.clock.may_lag
        ):  # a plain broker sends no heartbeats, so its link has to show the contact
            for peer in state.peers.values():
                if peer.established and now_ns - peer.last_received_ns <= _HEARD_MS * MS:
                    self.on_heard(peer.name, 0, peer.last_received_ns)
        topics, self._unjudged = sorted(self._unjudged), set()
        new_losses = []
        for topic in topics:
            write = self._writes[topic]
            if not self._may_have_lost(topic, write):
                self._lost.discard(topic)
            elif topic not in self._lost:
                self._lost.add(topic)
                new_losses.append(LostWrite(topic, write.head, write.size_bytes))
        if new_losses:
            state.events.append(WritesLost(new_losses))

    def _may_have_lost(self, topic: str, write: _Write) -> bool:
        (origin, stamp), retained = self._replaced[topic], self._state.retained
        entry = retained.get(topic)
        payload = b"" if entry is None else entry.payload
        is_same = len(payload) == write.size_bytes and crc32(payload) == write.fingerprint
        is_dated_earlier = is_step(-self._state.clock.ahead_ms(stamp, write.written_ns))
        was_raised = wall_ms_of(stamp) - wall_ms_of(write.stamp) <= 1
        return is_dated_earlier and not (
            is_same or was_raised or self.contacts.has_issued_since(origin, stamp, write.written_ns)
        )

    def _is_local(self, origin: str) -> bool:
        if origin == self._state.device:
            return True
        peer = self._state.peers.get(origin)
        return peer is not None and peer.hello is not None and peer.hello.is_program

    def _forget(self, topic: str) -> None:
        del self._writes[topic]
        self._replaced.pop(topic, None)
        self._unjudged.discard(topic)
        self._lost.discard(topic)
