"""Repairs forked streams: fetches the bundles that an origin has sent, but has lost from its own disk.

The first bundle of an incarnation names the position that it continues. If the origin has lost its disk or its last
writes, other devices may already be beyond that position: the stream has *forked*. A device that was away sees no gap,
and would skip the abandoned branch. So the devices that have the branch announce its last position. Any device that has
entered the new incarnation from an earlier position then records the rest as a hole (`holes.py`), and requests it.
The origin itself fetches the branch as history (`own_branches.py`).

A device with a restored disk may also have published under a lower incarnation than one that it has lost
(`lifecycle/incarnations.py`). Devices that knew the higher one have dropped those bundles as old. They record a hole
when a later incarnation names such a bundle as its predecessor.

So a position is announced whenever a stream has left it for an incarnation that is not known to continue it. That
includes one whose first bundle is in a hole, and a lost start that the origin continues. If the incarnation does
continue the position, no device has passed over it, and none opens a hole.

Forks are stored in the same commit as positions and holes, so a device that restarts still repairs them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.delivery.jumps import open_hole
from flockmq_broker.mesh.limits import FORK_ENTRIES_MAX
from flockmq_broker.mesh.wire.bundle import PRIORITIES, RELIABLE, START, is_device_id
from flockmq_broker.mesh.wire.control import Forks
from flockmq_broker.mesh.wire.frame import InvalidFrameError
from flockmq_broker.mesh.wire.tags import CONTROL_LANES

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream


def on_new_incarnation(
    state: MeshState, first: Header, before: Position, now_ns: int, *, is_repeat: bool
) -> None:
    """Note that a stream has moved from `before` to the first bundle of an incarnation.

    If that bundle `is_repeat`, the origin has moved the branch instead of abandoning it.
    """
    stream = first.stream
    is_history = before == START and (
        state.startup.is_joining or state.departures.may_have_forgotten(first.origin)
    )
    if is_history or not _may_fork(state, first):
        return
    _enter(state, first, before, now_ns)
    if is_repeat:
        return
    before_large, last_piece = state.streams.reliable[stream].large
    end = before_large if before_large < before < last_piece else before
    if end > first.previous:
        leave_branch(state, stream, end, first.incarnation)


def leave_branch(state: MeshState, stream: Stream, end: Position, incarnation: int) -> None:
    """Announce a possible fork: a stream has moved from `end` to an incarnation that may not continue from there."""
    may_be_branch = stream[1] >= CONTROL_LANES and START < end < (incarnation, 0)
    if may_be_branch and state.forks.learn(stream, incarnation, end):
        _announce(state, list(state.peers.values()), [stream])


def fill_hole(state: MeshState, first: Header, last: Position, messages: int, now_ns: int) -> None:
    """Mark the bundles from `first` to `last` as no longer missing; if they begin an incarnation, check for a fork."""
    spans = state.holes.spans(first.stream)
    state.holes.fill(first, last)
    state.loss_counts.on_filled(first.stream, last, messages)
    if first.sequence == 1 and _may_fork(state, first):
        for after, upto in spans:
            if after < first.position <= upto:
                _enter(state, first, max(after, first.previous), now_ns)


def on_new_neighbour(state: MeshState, peer: Peer) -> None:
    """Tell a new neighbour of all known forks: bundles that their origin has sent and then lost from its disk."""
    _announce(state, [peer], list(state.forks.ends))


def on_record(state: MeshState, peer: Peer, record: Forks, now_ns: int) -> None:
    """Record the new stream forks that a neighbour announces, mark their bundles as missing, and tell other neighbours.

    Raises:
        InvalidFrameError: A fork is invalid, or the neighbour sends too many.
    """
    peer.work_budget.charge(1 + len(record.entries), "forks", now_ns)
    new: dict[Stream, None] = {}
    for origin, lane, incarnation, last, sequence in record.entries:
        if not (
            is_device_id(origin)
            and lane & RELIABLE
            and lane < 2 * PRIORITIES
            and last < incarnation
        ):
            raise InvalidFrameError("fork with an invalid stream or position")
        stream = (origin, lane)
        # Forks come first on a link, so an unknown origin's bundles may still follow.
        is_forgotten = not state.streams.knows_origin(origin) and state.streams.may_have_forgotten(
            stream
        )
        if not is_forgotten and state.forks.learn(stream, incarnation, (last, sequence)):
            new[stream] = None
            if origin != state.device:
                _open_holes(state, stream, [(last, sequence)], now_ns)
    _announce(state, [other for other in state.peers.values() if other is not peer], list(new))


def _may_fork(state: MeshState, first: Header) -> bool:
    # The control lane has only retained values, which are reconciled.
    return first.lane >= CONTROL_LANES and first.origin != state.device


def _enter(state: MeshState, first: Header, before: Position, now_ns: int) -> None:
    stream = first.stream
    state.forks.enter(stream, first.incarnation, before)
    _open_holes(state, stream, [first.previous, *state.forks.ends.get(stream, {}).values()], now_ns)


def _open_holes(state: MeshState, stream: Stream, ends: list[Position], now_ns: int) -> None:
    for end in ends:
        if (span := state.forks.take_skipped(stream, end)) is not None:
            open_hole(state, stream, span[0], span[1], now_ns)


def _announce(state: MeshState, peers: list[Peer], streams: list[Stream]) -> None:
    rows = [
        (stream[0], stream[1], incarnation, end[0], end[1])
        for stream in streams
        for incarnation, end in state.forks.ends[stream].items()
    ]
    for at in range(0, len(rows), FORK_ENTRIES_MAX):
        for peer in peers:
            if peer.hello is not None:
                peer.send(Forks(rows[at : at + FORK_ENTRIES_MAX]))
