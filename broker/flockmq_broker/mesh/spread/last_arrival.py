"""Finds the last message on a topic that has reached this device, in what the mesh remembers anyway."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.wire.bundle import decode_body
from flockmq_broker.mesh.wire.hashes import shortened

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.state import State

__all__ = ["Arrival", "last_arrivals"]


class Arrival(NamedTuple):
    """A message that has arrived, or was published here."""

    origin: str
    clock: int
    """The hybrid clock at which it was published."""
    rank: int = 0
    qos: int = 0
    retained: bool = False
    payload: bytes = b""
    """Empty at QoS 0, since the mesh does not keep such messages."""


def last_arrivals(state: State, topic: str) -> Iterator[Arrival | None]:
    """Yield the last message of each device at QoS 0, then the last one in each bundle, the newest first, or None.

    The caller decides how far to search, and when others may run.
    """
    for origin, incarnation in list(state.incarnations.items()):
        clock = state.newest_clocks.get((shortened(topic), origin, incarnation))
        if clock is not None:
            yield Arrival(origin, clock)
    for stored in state.log.search(topic.encode()):
        messages = [] if stored is None else decode_body(stored.header, stored.body)
        last = next((each for each in reversed(messages) if each.topic == topic), None)
        if last is None or stored is None:
            yield None
            continue
        origin = stored.header.origin
        yield Arrival(origin, last.clock, last.rank, last.qos, last.retained, last.payload)
