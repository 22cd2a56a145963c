"""Finds the bundles that an origin has sent, but no longer knows of.

The first bundle of an incarnation names the position that it continues. After the origin has lost its disk or its last
writes, other devices may be beyond that position: the stream has *forked*. A device that was away sees no gap, and
would pass over the abandoned branch. So the devices on that branch announce where it ends, and any device that has
entered the new incarnation from an earlier position opens a hole (`holes.py`) for the rest.

Nothing here is stored. A device that has restarted since it entered the incarnation opens no hole.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import FORK_ENTRIES_MAX, FORK_INCARNATIONS_MAX
from flockmq_broker.mesh.wire.bundle import KEPT, PRIORITIES, START
from flockmq_broker.mesh.wire.control import Forks
from flockmq_broker.mesh.wire.frame import InvalidFrameError
from flockmq_broker.mesh.wire.tags import CONTROL_LANES

if TYPE_CHECKING:
    from flockmq_broker.mesh.peer.peer import Peer
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream

__all__ = ["on_new_incarnation", "on_new_neighbour", "on_record"]


def on_new_incarnation(
    state: MeshState, first: Header, before: Position, now_ns: int, *, is_repeat: bool
) -> None:
    """Note that a stream has moved from `before` to the first bundle of an incarnation.

    If that bundle `is_repeat`, the origin has moved the branch instead of abandoning it.
    """
    stream = first.stream
    is_history = before == START and (
        state.joining or state.departures.may_have_forgotten(first.origin)
    )
    # The control lane has only retained values, which are reconciled.
    if is_history or first.lane < CONTROL_LANES or first.origin == state.device:
        return
    entered = state.forks.entered_from.setdefault(stream, {})
    entered[first.incarnation] = before
    if len(entered) > FORK_INCARNATIONS_MAX:
        del entered[min(entered)]
    _open_hole(state, stream, now_ns)
    before_large, last_piece = state.kept[stream].large
    end = before_large if before_large < before < last_piece else before
    if end > first.previous and not is_repeat and state.forks.learn(stream, first.incarnation, end):
        _announce(state, list(state.peers.values()), [stream])


def on_new_neighbour(state: MeshState, peer: Peer) -> None:
    """Send all known forks over a new link."""
    _announce(state, [peer], list(state.forks.latest))


def on_record(state: MeshState, peer: Peer, record: Forks, now_ns: int) -> None:
    """Apply and forward the forks that are new.

    Raises:
        InvalidFrameError: A fork is invalid, or the neighbour sends too many.
    """
    peer.work_budget.charge(1 + len(record.entries), "forks", now_ns)
    new: list[Stream] = []
    for origin, lane, incarnation, last, sequence in record.entries:
        if not (lane & KEPT and lane < 2 * PRIORITIES and last < incarnation):
            raise InvalidFrameError("fork with an invalid stream or position")
        stream = (origin, lane)
        if state.knows_origin(origin) and state.forks.learn(stream, incarnation, (last, sequence)):
            new.append(stream)
            _open_hole(state, stream, now_ns)
    _announce(state, [other for other in state.peers.values() if other is not peer], new)


def _open_hole(state: MeshState, stream: Stream, now_ns: int) -> None:
    incarnation, end = state.forks.latest.get(stream, (0, START))
    entered = state.forks.entered_from.get(stream, {})
    if (after := entered.get(incarnation, end)) < end:
        entered[incarnation] = end
        state.open_hole(stream, after, end, now_ns)


def _announce(state: MeshState, peers: list[Peer], streams: list[Stream]) -> None:
    rows: list[tuple[str, int, int, int, int]] = []
    for stream in streams:
        incarnation, end = state.forks.latest[stream]
        rows.append((stream[0], stream[1], incarnation, end[0], end[1]))
    for at in range(0, len(rows), FORK_ENTRIES_MAX):
        for peer in peers:
            if peer.hello is not None:
                peer.send(Forks(rows[at : at + FORK_ENTRIES_MAX]))
