"""Keeps a step of the clock from changing the lifetime of messages.

In memory, lifetimes end on the monotonic clock. But stamps decide in two places: a restart computes the remaining
lifetime from stored stamps, and receivers compare a bundle's stamp with its origin's newest (`origin_clocks.py`). So
all stored expiry times move with the clock, and after a forward step the device's own bundles get new headers.

After a backward step, own bundles keep their stamps, since a receiver would take lower ones for replays. A restart
would then renew their lifetime, so their expiry times are stored beside them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.wire.bundle import PRIORITIES, RELIABLE, START
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle


def follow_step(state: MeshState, step_ms: int, now_ns: int, first: int = 0) -> None:
    """Shift stored expiry times by a jump of the clock; if it is forward, also restamp own bundles from `first` on."""
    step = step_ms << LOGICAL_BITS
    state.changes.postpone_expiries(step)
    last = state.clock.read(now_ns) - step
    state.newest_events.restamp_own(step, first, last, state.authenticator)
    state.newest_events.store_own(START, state.clock, state.changes)
    if step < 0:
        _store_own_expiries(state, now_ns)
        return
    bundles = [flight.stored for flight in state.flights.in_flight() if flight.stored is not None]
    for stored in (*bundles, *_own_bundles(state)):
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


def _store_own_expiries(state: MeshState, now_ns: int) -> None:
    """Store the true expiry times of this device's bundles whose stamps make them look unexpired."""
    for stored in _own_bundles(state):
        header, expires_ns = stored.header, stored.expires_ns
        left_ms = header.lifetime_ms + state.clock.ahead_ms(header.clock, now_ns)
        if header.lifetime_ms and left_ms > 0 and expires_ns is not None:
            key = header.lane, header.incarnation, header.sequence
            state.changes.own_expiries[key] = state.clock.read(expires_ns)


def _own_bundles(state: MeshState) -> Iterator[EncodedBundle]:
    for lane in range(RELIABLE, 2 * PRIORITIES, 2):
        if (own := state.streams.reliable.get((state.device, lane))) is not None:
            yield from state.log.between((state.device, lane), START, own.position)
