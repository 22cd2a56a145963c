"""Finds this device's obstacles that have outlived their lifetime because its clock missed a power cut.

A board without a real-time clock resumes the lifetimes of its obstacles where they stopped, and its neighbours take
them as recent. If its clock was synchronised before the cut, the node knows when their events were really published
(`flockmq_broker/mesh/retained/power_cut.py`). A world never shortens a lifetime, so once the clock is synchronised
again, the device must publish a removal: at once for last week's obstacles, and at their true end for the others.

Only the first process after the boot gets these dates, because its first commit replaces the stored clock. That same
commit stores them, since the true time may come some starts later.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import msgspec

from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode
from flockmq_broker.api.node import wall_ms_of

if TYPE_CHECKING:
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode

_STORED: Final = "obstacle ends"


def lifetime_ms(event: Obstacle) -> int:
    """Return the lifetime that an obstacle's observer has given its event."""
    return event.shortened_ms or event.ttl_ms


class _TrueEnd(NamedTuple):
    """When the event with this version and `at_ms` really ends, in milliseconds since 1970."""

    version: int
    at_ms: int
    ends_ms: int

    def is_of(self, event: Obstacle) -> bool:
        """Return whether an event is the dated one, and shows its obstacle."""
        return (event.state, event.version, event.at_ms) == ("present", self.version, self.at_ms)


class OverdueObstacles:
    """The true ends of the obstacles that this device has restored from its disk, whoever has reported them."""

    def __init__(self, node: BrokerNode, world: World) -> None:
        self._node, self._world = node, world
        self._ends: dict[str, _TrueEnd] = {}
        """By topic. An entry lasts only while the world shows its event, so the world's quota limits them."""
        with suppress(msgspec.DecodeError):  # without dates, the obstacles only last longer
            stored = node.operation_values.restored(_STORED).get("", b"")
            self._ends = msgspec.json.decode(stored, type=dict[str, _TrueEnd])
        if self._take_dates():
            node.operation_values.set_before_start(_STORED, msgspec.json.encode(self._ends))

    def find(self, now_ns: int) -> list[tuple[str, Obstacle, int]]:
        """Return the topic and event of each obstacle that is shown beyond its end, and until when worlds keep it."""
        node = self._node
        if not node.has_restored or not self._ends:
            return []
        overdue, now_ms = [], wall_ms_of(node.clock())
        for topic, end in list(self._ends.items()):
            event, stored_until_ns = self._world.obstacle_event(topic) or (None, 0)
            if event is None or not end.is_of(event) or stored_until_ns <= now_ns:
                del self._ends[topic]
            elif end.ends_ms <= now_ms and node.clock_state.is_synchronised:
                overdue.append((topic, event, stored_until_ns))
        if not self._ends:
            node.operation_values.set(_STORED, None)
        return overdue

    def _take_dates(self) -> bool:
        """Add the node's dates, and return whether it had any. A stored one stays, as later ones may omit a cut."""
        dated = self._node.take_dated_events()
        for topic, (payload, published_ms) in dated.items():
            with suppress(PayloadInvalid):  # the world has refused that event, too
                event = cast("Obstacle", decode("obstacle", payload))
                if topic not in self._ends or not self._ends[topic].is_of(event):
                    ends_ms = published_ms + lifetime_ms(event)
                    self._ends[topic] = _TrueEnd(event.version, event.at_ms, ends_ms)
        return bool(dated)
