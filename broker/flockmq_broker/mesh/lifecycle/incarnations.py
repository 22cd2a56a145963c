"""Keeps a device whose disk was restored or replaced from reusing stream positions that it has already used.

Each start of a device has an incarnation number, which is part of every position. A *lost start* is one that the
present disk has no record of. Devices that knew it would drop new bundles with lower positions as duplicates.

A start cannot know whether its disk is the latest one, so it is *provisional* until its first link. The store remembers
the last incarnation that has had a link. Nothing published since then has left the device, however often it restarted.
So if the first neighbour knows a later incarnation, that was a lost start. The provisional bundles are then renumbered
("moved") into an incarnation above it. Each stream continues from the lost start's last position, so that devices which
were away still fetch that start's messages from the others. The lost start may not have known the position that the
stream has continued until then, so that is announced as a fork (`delivery/forks.py`).

The first neighbour may have missed the lost starts. If another neighbour knows a higher incarnation while this device
is still fetching history, the same bundles are renumbered, and devices that already have them drop the duplicates
(`tables/repeats.py`). After that time, there may be more bundles than other logs hold for that comparison, so only
those that no neighbour has yet are renumbered. The others are counted as *stranded*: devices that knew the lost start
have dropped them as old.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.delivery.forks import leave_branch
from flockmq_broker.mesh.delivery.jumps import start_stream
from flockmq_broker.mesh.delivery.large_messages import bundles_after
from flockmq_broker.mesh.events import OwnBundle
from flockmq_broker.mesh.limits import INCARNATION_JITTER, INCARNATION_KNOWN_MAX
from flockmq_broker.mesh.tables.counting import counted_messages
from flockmq_broker.mesh.tables.newest_events import EVENTS_LANE
from flockmq_broker.mesh.wire.bundle import PRIORITIES, RELIABLE, START, decode_body
from flockmq_broker.mesh.wire.tags import CONTROL_LANES

if TYPE_CHECKING:
    from flockmq_broker.mesh.delivery.log_writer import LogWriter
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position, Stream
    from flockmq_broker.mesh.wire.control import Hello

_CONTINUED_LANES: Final = tuple(range(CONTROL_LANES | RELIABLE, 2 * PRIORITIES, 2))
"""The lanes whose streams resume at a neighbour's position after this device's disk was restored or replaced. The
control lane does not: it has only retained values, which a replaced board has signed with a key that may be revoked."""


def known_start(state: MeshState, peer: Peer) -> int:
    """Return the incarnation below which a neighbour's bundles would be dropped, for the hello to that neighbour.

    The replay check also counts a start that has only said hello. The hello on this link is not from a lost start.
    """
    seen_incarnation = state.origin_clocks.incarnation(peer.name)
    if peer.hello is not None and peer.hello.incarnation == seen_incarnation:
        seen_incarnation = 0
    return max(
        state.streams.known_incarnation(peer.name), min(seen_incarnation, INCARNATION_KNOWN_MAX)
    )


def positions_of_origin(state: MeshState, origin: str) -> list[tuple[int, int, int]]:
    """Return lane and position of a neighbour's streams, for the hello to that neighbour."""
    streams = [(lane, state.streams.reliable.get((origin, lane))) for lane in _CONTINUED_LANES]
    return [
        (lane, *reliable.position_to_store) for lane, reliable in streams if reliable is not None
    ]


def start_incarnation(state: MeshState, incarnation: int) -> None:
    """Start a higher incarnation, as after a boot; its first bundles close the present one."""
    state.counters["incarnation_raised"] += 1
    state.origin.start_incarnation(incarnation)
    state.streams.note_incarnation(state.device, incarnation)
    state.changes.incarnation = incarnation


class ProvisionalStart:
    """Detects lost starts of this device, and moves its bundles above them."""

    def __init__(self, state: MeshState, restored: RestoredState, log_writer: LogWriter) -> None:
        self._state = state
        self._log_writer = log_writer
        self.last_linked = restored.incarnation - 1 if restored.linked is None else restored.linked
        """The last earlier incarnation that has had a link, as far as this disk knows."""
        self._after = self.last_linked
        """The incarnation after which own bundles may still get new positions."""

    def check_incarnation(self, hello: Hello) -> None:
        """Compare this device's incarnation with what a new neighbour knows, before anything is sent to it."""
        state = self._state
        if hello.known > (state.origin.incarnation if state.startup.has_linked else self._after):
            positions = {lane: (number, sequence) for lane, number, sequence in hello.positions}
            self.on_lost_start(hello.known, positions)
        if not state.startup.has_linked:
            state.changes.is_linked = True
            state.changes.incarnation = state.origin.incarnation

    def on_lost_start(self, lost_incarnation: int, positions: dict[int, Position]) -> None:
        """Resume this device's streams after an earlier run that its disk has no record of, but that a neighbour knows.

        `lost_incarnation` is the incarnation of that run, and `positions` has its last position in some lanes.
        """
        state = self._state
        present, after = state.origin.incarnation, self._after
        provisional = {stream: _provisional(state, stream, after) for stream in _own_streams(state)}
        if not state.rebuild.is_active:
            moving = {stream: _unreplicated(state, stream) for stream in provisional}
            state.counters["messages_stranded"] += _count_messages(provisional) - _count_messages(
                moving
            )
            self._after = lost_incarnation
            _move(state, self._log_writer, moving, _above(lost_incarnation, present))
            return
        first = min([present, *(rows[0].position[0] for rows in provisional.values() if rows)])
        must_move = lost_incarnation >= first
        for lane, last in positions.items():
            if lane in _CONTINUED_LANES and after < last[0] <= lost_incarnation:
                stream = (state.device, lane)
                bundles = provisional.get(stream)
                if (reliable := state.streams.reliable.get(stream)) is not None:
                    end = bundles[0].header.previous if bundles else reliable.position_to_store
                    leave_branch(state, stream, end, last[0])
                start_stream(state, stream, last)
                state.loss_counts.forget(stream)
                if bundles:
                    must_move = True
                    bundles[0].header = bundles[0].header._replace(sequence=1, closes=last)
        self._after = max(lost_incarnation, present) if must_move else lost_incarnation
        if must_move:
            _move(state, self._log_writer, provisional, _above(lost_incarnation, present))


def _above(lost_incarnation: int, present: int) -> int:
    """Return an incarnation above `lost_incarnation` and `present`, which keeps the random part of `present`.

    A lost start that this neighbour has missed may have gone above `lost_incarnation` too. With the same number,
    each would take the positions of the other.
    """
    return (
        present + 1
        if lost_incarnation < present
        else lost_incarnation + 1 + present % INCARNATION_JITTER
    )


def _provisional(state: MeshState, stream: Stream, after: int) -> list[EncodedBundle]:
    """Return this device's bundles that may still be renumbered, except lost ones that it has fetched back."""
    bundles = state.log.between(stream, (after + 1, 0), (state.origin.incarnation + 1, 0))
    return [
        stored
        for stored in bundles
        if state.streams.reliable[stream].branch_at(stored.position) is None
    ]


def _count_messages(bundles: dict[Stream, list[EncodedBundle]]) -> int:
    return sum([counted_messages(stored.header) for rows in bundles.values() for stored in rows])


def _unreplicated(state: MeshState, stream: Stream) -> list[EncodedBundle]:
    """Return the bundles of the present incarnation that no neighbour is known to have."""
    start = (state.origin.incarnation, 0)
    return bundles_after(state.log, stream, max(_replicated_upto(state, stream), start))


def _own_streams(state: MeshState) -> list[Stream]:
    return [stream for stream in state.streams.reliable if stream[0] == state.device]


def _replicated_upto(state: MeshState, stream: Stream) -> Position:
    """Return the furthest position of any neighbour in an own stream, ignoring those beyond this device's position."""
    mine = state.streams.reliable[stream].position
    positions = (
        peer.progress.entries[stream][0]
        for peer in state.peers.values()
        if stream in peer.progress.entries
    )
    return max((position for position in positions if position <= mine), default=START)


def _move(
    state: MeshState,
    log_writer: LogWriter,
    moving: dict[Stream, list[EncodedBundle]],
    incarnation: int,
) -> None:
    """Renumber the last bundles of each own stream into a new incarnation, and store the result."""
    state.counters["incarnation_raised"] += 1
    end = (state.origin.incarnation + 1, 0)
    moved = state.origin.restart_above(incarnation, [s for rows in moving.values() for s in rows])
    for stream, old in moving.items():
        state.loss_counts.forget(stream)
        if old:
            new = [stored for stored in moved if stored.stream == stream]
            state.log.replace(stream, old[0].position, end, new)
            state.streams.renumber_own(stream, new[-1].position)
            state.vector.mark_advanced(stream, state.changes)
    for stored in moved:
        if stored.header.lane == EVENTS_LANE and stored.body:
            state.newest_events.add(stored, decode_body(stored.header, stored.body))
    for peer in state.peers.values():
        peer.outbox.clear()
    state.streams.note_incarnation(state.device, incarnation)
    state.changes.incarnation = incarnation
    state.changes.own_replaced = True
    log_writer.store_skips()
    state.changes.own = [
        OwnBundle(stream[1], stored.position, stored.head, stored.body)
        for stream in moving
        for stored in state.log.between(stream, START, (incarnation + 1, 0))
    ]
