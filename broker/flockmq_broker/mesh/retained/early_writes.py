"""Keeps older values from replacing those that this device has written while its clock lagged.

A value that has left its device keeps its early date (`write_times.py`). So the device remembers the monotonic time of
each retained value, record and deletion that its users write under a clock that may lag. If a rival with a greater
stamp arrives, and the write is the later one (`tables/write_order.py`), the rival is refused. At the end of the turn
the write gets its date on the present clock, with which it wins on all devices.

A rival is known to be later if it comes straight from its publisher, or if its stamp was raised just above the write's.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.clock import is_will, wall_ms_of
from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.mesh.retained.restamp import can_restamp
from flockmq_broker.mesh.retained_map.quotas import is_of_users, quota_group_of

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message

_HEARD_MS: Final = 1_000
"""The interval of `note_links`. An older frame was noted by the previous call, perhaps before a step of the clock."""


class EarlyWrites:
    """The last write to each topic under a clock that may lag, until a later write replaces it."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._written_ns: OrderedDict[str, int] = OrderedDict()
        self.contested: dict[str, int] = {}
        """By topic: the greatest stamp that was refused in this turn."""
        self._offset_ms = 0
        """The clock's offset from monotonic time when the links were last noted."""

    def resume(self, restored: RestoredState) -> None:
        """Watch the values that earlier processes of this boot have written."""
        state = self._state
        for topic, entry in restored.retained.items() if state.clock.may_lag else ():
            if entry.origin == state.device and not is_will(entry.clock):
                written_ns = state.write_order.written_ns(entry.clock)
                if written_ns is not None:
                    self._watch(topic, written_ns)

    def on_published(self, origin: str, message: Message, written_ns: int) -> None:
        """Record a value that was just published. It is watched if it is from this device or one of its programs."""
        self.forget(message.topic)
        if self._state.clock.may_lag and self._is_local(origin) and not is_will(message.clock):
            self._watch(message.topic, written_ns)

    def forget(self, topic: str) -> None:
        """Stop watching a topic, since its value has been replaced."""
        if self._written_ns.pop(topic, None) is not None:
            self.contested.pop(topic, None)

    def refuses(self, topic: str, origin: str, rank: int, stamp: int, now_ns: int) -> bool:
        """Return whether a value or deletion of unknown age must not replace a write. If so, that is `contested`.

        A compacted tombstone has no origin.
        """
        state, written_ns = self._state, self._written_ns.get(topic)
        if written_ns is None:
            return False
        if (own := state.retained.get(topic)) is None:
            # A step of the clock by over ten days has compacted the write, if that is a deletion.
            own_stamp = 0 if rank else state.retained.after_deletion(topic, 0)
        else:
            own_stamp = own.clock if own.rank == rank and can_restamp(state, topic) else 0
        is_ahead = own_stamp > 0 and wall_ms_of(stamp) - wall_ms_of(own_stamp) > 1
        order = state.write_order
        if not (is_ahead and order.is_later(written_ns, origin, stamp)):
            return False
        if order.may_follow_unheard(own_stamp, written_ns, origin, stamp, now_ns):
            return False
        self.contested[topic] = max(stamp, self.contested.get(topic, 0))
        return True

    def take_contested(self) -> list[tuple[int, int, str]]:
        """Return and forget the contested writes as (monotonic time, rival's stamp, topic), the oldest first."""
        contested, self.contested = self.contested, {}
        return sorted((self._written_ns[topic], rival, topic) for topic, rival in contested.items())

    def note_links(self, now_ns: int) -> None:
        """Record the contact with each neighbour, since a plain broker sends no heartbeats that would show it."""
        state, before_ms = self._state, self._offset_ms
        self._offset_ms = wall_ms_of(state.clock.read(now_ns)) - now_ns // MS
        if state.clock.may_lag and not is_step(abs(self._offset_ms - before_ms)):
            for peer in state.peers.values():
                if peer.established and now_ns - peer.last_received_ns <= _HEARD_MS * MS:
                    state.write_order.on_heard(peer.name, 0, peer.last_received_ns)

    def _watch(self, topic: str, written_ns: int) -> None:
        if is_of_users(quota_group_of(topic)):
            if len(self._written_ns) >= RETAINED_ENTRIES_MAX:
                self.forget(next(iter(self._written_ns)))
            self._written_ns[topic] = written_ns

    def _is_local(self, origin: str) -> bool:
        if origin == self._state.device:
            return True
        peer = self._state.peers.get(origin)
        return peer is not None and peer.hello is not None and peer.hello.is_program
