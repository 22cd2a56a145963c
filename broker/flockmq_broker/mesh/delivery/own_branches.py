"""Fetches the abandoned branches of this device's own streams: bundles that it has sent, but that its disk lacks.

The next incarnation continues the stream from before such bundles, so no gap shows (`forks.py`). Without them, a device
that was killed would be the only one not to know of its last obstacles. After a lost disk, they may hold the last copy
of its changes to a set (`retained_map/read_back.py`). They are delivered as history, since programs have had them.

While a device fetches history after its start, it asks each neighbour for whatever lies between its incarnations. That
needs no announcement. An announced branch is searched for in the whole mesh,
at any time. The progress is stored with the forks, so that a later start does not merge the same values again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import FORK_INCARNATIONS_MAX, SEARCH_HOPS_MAX
from flockmq_broker.mesh.wire.bundle import START
from flockmq_broker.mesh.wire.tags import CONTROL_LANES

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Position, Stream
    from flockmq_broker.mesh.wire.control import BundleRange, BundleRequest


def requests(state: MeshState, asked: dict[tuple[Stream, int], Position]) -> list[BundleRequest]:
    """Return the new requests to a neighbour for own bundles that the disk may have lost, and add them to `asked`.

    That has, by stream and incarnation, the last lost position that was known at the request, or START.
    """
    possible: list[BundleRange] = []
    announced: list[BundleRange] = []
    for lane in sorted(state.rebuild.lanes):
        stream = (state.device, lane)
        # The control lane has only retained values, which are reconciled.
        if lane < CONTROL_LANES or stream not in state.streams.reliable:
            continue
        ends = dict.fromkeys(_incarnations(state, stream), START) if state.rebuild.is_active else {}
        for incarnation, end in (ends | state.forks.ends.get(stream, {})).items():
            if asked.get((stream, incarnation)) == end:
                continue
            if (first := state.log.get(stream, (incarnation, 1))) is None:
                continue  # it may still arrive as history
            asked[stream, incarnation] = end
            after = _admit(state, first.header)
            announced += _missing(state, stream, after, end)
            if state.rebuild.is_active:
                possible += _missing(state, stream, max(after, end), (incarnation, 0))
    return state.repair.pages(announced, SEARCH_HOPS_MAX) + state.repair.pages(possible)


def on_received(state: MeshState, header: Header) -> bool:
    """Return whether a bundle or skip record is a lost own one that was requested; if so, store that it has arrived."""
    span = state.streams.reliable[header.stream].branch_at(header.position)
    if span is not None:
        state.forks.enter(header.stream, span[1][0], header.position)
    return span is not None


def on_revoked(state: MeshState, header: Header) -> None:
    """Stop fetching lost own bundles up to one signed with a revoked key, or each new link would resend it."""
    if header.stream in state.streams.reliable and on_received(state, header):
        mine, at = state.streams.reliable[header.stream], header.position
        mine.branches = tuple(
            (at if after < at < upto else after, upto) for after, upto in mine.branches
        )


def _incarnations(state: MeshState, stream: Stream) -> list[int]:
    """Return a stream's latest incarnations, as far back as the log has their first bundles."""
    incarnations: list[int] = []
    incarnation = state.streams.reliable[stream].position[0]
    while len(incarnations) < FORK_INCARNATIONS_MAX:
        if (first := state.log.get(stream, (incarnation, 1))) is None:
            break
        incarnations.append(incarnation)
        incarnation = first.header.previous[0]
    return incarnations


def _admit(state: MeshState, first: Header) -> Position:
    """Let a stream accept the lost, unfetched bundles before the incarnation of `first`. Return where they begin."""
    mine, start = state.streams.reliable[first.stream], (first.incarnation, 0)
    if (span := mine.branch_at(start)) is None:
        fetched = state.forks.entered_from(first.stream, first.incarnation)
        span = (max(first.previous, fetched), start)
        mine.branches += (span,)
    return span[0]


def _missing(
    state: MeshState, stream: Stream, after: Position, upto: Position
) -> list[BundleRange]:
    """Return the parts of (after, upto] that the log lacks."""
    gaps = state.log.gaps(stream, after, upto) if after < upto else []
    return [(*stream, *gap[0], *gap[1]) for gap in gaps]
