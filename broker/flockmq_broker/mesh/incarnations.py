"""Keeps a device whose disk was restored or replaced from reusing the positions of its lost starts.

A start cannot know whether its disk is the latest one, so it is *provisional* until its first link. The store remembers
the last incarnation that has had a link. Nothing that was published since has left the device, however often it has
restarted. So if the first neighbour knows a later incarnation, that was a lost start. The provisional bundles then move
to an incarnation above it. Each stream continues where the lost start has left it, so that devices which were away
still fetch that start's messages from the others.

If only a later neighbour knows a higher incarnation, the bundles that no neighbour has yet are moved.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.spread.large_messages import bundles_after
from flockmq_broker.mesh.wire.bundle import KEPT, PRIORITIES, START
from flockmq_broker.mesh.wire.tags import CONTROL_LANES

if TYPE_CHECKING:
    from flockmq_broker.mesh.spread.log import EncodedBundle
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.mesh.wire.control import Hello

__all__ = ["check_incarnation", "held_positions", "raise_incarnation"]

_CONTINUED_LANES: Final = tuple(range(CONTROL_LANES | KEPT, 2 * PRIORITIES, 2))
"""The lanes that continue a lost start. The control lane has only retained values, and a replaced board has signed them
with a key that may be revoked."""


def held_positions(state: MeshState, origin: str) -> list[tuple[int, int, int]]:
    """Return lane and position of a neighbour's streams, for the hello to that neighbour."""
    streams = [(lane, state.kept.get((origin, lane))) for lane in _CONTINUED_LANES]
    return [(lane, *kept.position_to_store) for lane, kept in streams if kept is not None]


def check_incarnation(state: MeshState, hello: Hello) -> None:
    """Compare this device's incarnation with what a new neighbour knows, before anything is sent to it."""
    if state.provisional_after is not None:
        _end_provisional_starts(state, hello, state.provisional_after)
        state.provisional_after = None
        state.changes.incarnation, state.changes.is_linked = state.origin.incarnation, True
    elif hello.known > state.origin.incarnation:
        raise_incarnation(state, hello.known)


def _end_provisional_starts(state: MeshState, hello: Hello, linked: int) -> None:
    if hello.known <= linked:
        return
    present = state.origin.incarnation
    unsent = {
        stream: state.log.between(stream, (linked + 1, 0), (present + 1, 0))
        for stream in _own_streams(state)
    }
    first = min([present, *(bundles[0].position[0] for bundles in unsent.values() if bundles)])
    must_move = hello.known >= first
    for lane, incarnation, sequence in hello.positions:
        if lane in _CONTINUED_LANES and linked < incarnation <= hello.known:
            stream, last = (state.device, lane), (incarnation, sequence)
            state.start_stream(stream, last)
            state.tallies.forget(stream)
            if bundles := unsent.get(stream):
                must_move = True
                bundles[0].header = bundles[0].header._replace(sequence=1, closes=last)
    if must_move:
        _move(state, unsent, max(hello.known, present) + 1)


def raise_incarnation(state: MeshState, known: int) -> None:
    """Continue above an incarnation that a neighbour knows. Bundles that any neighbour has keep their positions."""
    start = (state.origin.incarnation, 0)
    not_held = {
        stream: bundles_after(state.log, stream, max(_held_by_neighbours(state, stream), start))
        for stream in _own_streams(state)
    }
    _move(state, not_held, known + 1)


def _own_streams(state: MeshState) -> list[Stream]:
    return [stream for stream in state.kept if stream[0] == state.device]


def _held_by_neighbours(state: MeshState, stream: Stream) -> Position:
    """Return the highest position that a neighbour has in an own stream, ignoring those of lost starts."""
    mine = state.kept[stream].position
    positions = (
        peer.progress.entries[stream][0]
        for peer in state.peers.values()
        if stream in peer.progress.entries
    )
    return max((position for position in positions if position <= mine), default=START)


def _move(state: MeshState, moving: dict[Stream, list[EncodedBundle]], incarnation: int) -> None:
    """Start an incarnation with the last bundles of each own stream, and store the result."""
    state.counters["incarnation_raised"] += 1
    end = (state.origin.incarnation + 1, 0)
    moved = state.origin.restart_above(incarnation, [s for rows in moving.values() for s in rows])
    for stream, old in moving.items():
        state.tallies.forget(stream)
        if old:
            new = [stored for stored in moved if stored.stream == stream]
            state.log.replace(stream, old[0].position, end, new)
            state.kept[stream].position = new[-1].position
            state.mark_advanced(stream)
    for peer in state.peers.values():
        peer.outbox.clear()
    state.note_incarnation(state.device, incarnation)
    state.changes.incarnation = incarnation
    state.changes.own_replaced = True
    state.store_skips()
    state.changes.own = [
        OwnBundle(stream[1], stored.position, stored.head, stored.body)
        for stream in moving
        for stored in state.log.between(stream, START, (incarnation + 1, 0))
    ]
