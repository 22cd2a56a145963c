"""Finds this device's obstacles that have outlived their lifetime because its clock missed a power cut.

A board without a real-time clock resumes the lifetimes of its obstacles where they stopped, and its neighbours take
them as recent. Once its clock is synchronised, the node can tell when their events were really published
(`flockmq_broker/mesh/retained/power_cut.py`). A world never shortens a lifetime, so the device must then publish a
removal: at once for last week's obstacles, and at their true end for those that have some time left.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode

if TYPE_CHECKING:
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode

_MS: Final = 1_000_000


def end_of(event: Obstacle, published_ns: int) -> int:
    """Return when the lifetime ends that an obstacle's observer has given its event."""
    return published_ns + (event.shortened_ms or event.ttl_ms) * _MS


class OverdueObstacles:
    """The true ends of the obstacles that this device has restored from its disk, whoever has reported them."""

    def __init__(self, node: BrokerNode, world: World) -> None:
        self._node, self._world = node, world
        self._ends: dict[str, tuple[Obstacle, int]] = {}
        """By topic: the restored event, and when it really ends. An entry is dropped after that end."""

    def find(self, now_ns: int) -> list[tuple[str, Obstacle, int]]:
        """Return the topic and event of each obstacle that is shown beyond its end, and until when worlds keep it."""
        if not self._node.has_restored:
            return []
        for topic, (payload, published_ns) in self._node.take_dated_events().items():
            with suppress(PayloadInvalid):  # the world has refused that event, too
                event = cast("Obstacle", decode("obstacle", payload))
                self._ends[topic] = event, end_of(event, published_ns)
        overdue = []
        for topic, (event, ends_ns) in list(self._ends.items()):
            if ends_ns > now_ns:
                continue
            newest, kept_until_ns = self._world.obstacle_event(topic) or (None, 0)
            if newest == event and event.state == "present" and kept_until_ns > now_ns:
                overdue.append((topic, event, kept_until_ns))
            else:
                del self._ends[topic]
        return overdue
