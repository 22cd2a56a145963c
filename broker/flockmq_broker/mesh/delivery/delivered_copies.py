"""Finds out whether a bundle that its origin has renumbered (`repeats.py`) was delivered under its other position.

The log may also hold bundles that no subscriber has got: those in a hole, and a branch that the stream has passed over
and fetched as history after a boot.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import partial
from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import CLOCK_MAX, LOG_BUNDLES_MAX
from flockmq_broker.mesh.tables.log import gaps_between

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position, Span, Stream


def delivered_spans(state: MeshState, stream: Stream, upto: Position) -> list[Span]:
    """Return the delivered ranges of a stream up to a position: all but missing bundles and those skipped at a fork."""
    holes = state.holes.spans(stream)
    return [
        span
        for after, end in state.forks.followed(stream, upto)
        for span in gaps_between([hole for hole in holes if hole[0] < end], after, end)
    ]


def has_delivered_copy(state: MeshState, stored: EncodedBundle) -> bool:
    """Return whether a late bundle was already delivered as a copy that its origin renumbered in a later incarnation.

    A renumbered bundle keeps its stamp, so a binary search finds it. If the search misses, the bundle is repeated.
    """
    stream, upto = stored.stream, state.streams.reliable[stored.stream].position
    for after, _ in state.forks.followed(stream, upto):
        if after > stored.position:
            stamp_at = partial(_stamp_at, state.log, stream, after[0])
            sequence = bisect_left(range(LOG_BUNDLES_MAX), stored.header.clock, 1, key=stamp_at)
            position = (after[0], sequence)
            copy = state.log.get(stream, position)
            if copy is not None and copy.body == stored.body:
                return any(a < position <= b for a, b in delivered_spans(state, stream, upto))
    return False


def _stamp_at(log: BundleLog, stream: Stream, incarnation: int, sequence: int) -> int:
    stored = log.get(stream, (incarnation, sequence))
    return CLOCK_MAX if stored is None else stored.header.clock
