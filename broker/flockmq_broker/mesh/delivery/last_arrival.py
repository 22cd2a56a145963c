"""Finds the last messages received on a topic, using only state that the mesh keeps anyway."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.wire.bundle import decode_body
from flockmq_broker.mesh.wire.hashes import shortened

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.delivery.delivery import BundleDelivery
    from flockmq_broker.mesh.state import MeshState


class Arrival(NamedTuple):
    """A message that has arrived, or was published here."""

    origin: str
    clock: int
    """The hybrid clock at which the message was published."""
    rank: int = 0
    qos: int = 0
    retained: bool = False
    payload: bytes = b""
    """The message's payload; empty at QoS 0, since the mesh does not keep best-effort messages."""


def last_arrivals(
    state: MeshState, delivery: BundleDelivery, topic: str
) -> Iterator[Arrival | None]:
    """Yield each device's last QoS 0 message on a topic, then the last match in each logged bundle, newest first.

    Yields None for a bundle without a match, so that the caller can decide how far to search and when to let other
    tasks run.
    """
    for origin, incarnation in list(state.streams.incarnations.items()):
        newest = delivery.newest_clocks.get((shortened(topic), origin))
        if newest is not None and newest[0] == incarnation:
            yield Arrival(origin, newest[1])
    for stored in state.log.search(topic.encode()):
        messages = [] if stored is None else decode_body(stored.header, stored.body)
        last = next((message for message in reversed(messages) if message.topic == topic), None)
        if last is None or stored is None:
            yield None
            continue
        origin = stored.header.origin
        yield Arrival(origin, last.clock, last.rank, last.qos, last.retained, last.payload)
