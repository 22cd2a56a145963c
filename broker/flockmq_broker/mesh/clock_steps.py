"""Keeps a step of the clock from changing the lifetime of messages.

In memory, lifetimes end on the monotonic clock. But stamps decide in two places: a restart computes the remaining
lifetime from stored stamps, and receivers compare a bundle's stamp with its origin's newest (`origin_clocks.py`). So
all stored expiry times move with the clock, and after a forward step the device's own bundles get new headers.

After a backward step, own bundles keep their stamps, since a receiver would take lower ones for replays. A restart may
then renew their lifetime.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.wire.bundle import KEPT, PRIORITIES, START
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState

__all__ = ["follow_step"]


def follow_step(state: MeshState, step_ms: int, now_ns: int, first: int = 0) -> None:
    """Apply a step that the clock has just made. Own bundles with stamps below `first` keep their stamps."""
    step = step_ms << LOGICAL_BITS
    state.changes.postpone_expiries(step)
    if step < 0:
        return
    last = state.clock.read(now_ns) - step
    bundles = [flight.stored for flight in state.flights.in_flight() if flight.stored is not None]
    for lane in range(KEPT, 2 * PRIORITIES, 2):
        if (own := state.kept.get((state.device, lane))) is not None:
            bundles += state.log.between((state.device, lane), START, own.position)
    for stored in bundles:
        header = stored.header
        is_alive = stored.body and stored.remaining_ms(now_ns)
        if header.lifetime_ms and is_alive and first <= header.clock <= last:
            header = header._replace(clock=header.clock + step)
            stored.replace_header(*with_tag(header, stored.body, state.authenticator))
            if not header.to:
                state.log.replace_header(stored)
                state.changes.own.append(
                    OwnBundle(header.lane, header.position, stored.head, stored.body)
                )
