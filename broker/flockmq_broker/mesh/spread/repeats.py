"""Deduplicates bundles that this device has delivered, and that their origin has since renumbered.

An origin that finds that its disk was restored or replaced renumbers its latest bundles into a new incarnation
(`mesh/incarnations.py`). It cannot know which devices already have them. They come first in that incarnation, with
unchanged bodies. A body contains the stamps of its messages, so one that the log holds at an earlier position is a
duplicate. If the log has evicted the earlier copy, the bundle is delivered again.

The renumbered copy may also come first, and the original later, through a hole. In both orders, only a copy that was
delivered counts. The log may also hold bundles that no subscriber has got: those in a hole, and a branch that the
stream has passed over and fetched as history after a boot.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import CLOCK_MAX, LOG_BUNDLES_MAX
from flockmq_broker.mesh.spread.log import gaps_between

if TYPE_CHECKING:
    from flockmq_broker.mesh.spread.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Position, Span, Stream

__all__ = ["RepeatFilter", "delivered_spans", "has_delivered_copy"]


class RepeatFilter:
    """Checks the first bundles of one incarnation of a stream against the ranges that it has `delivered` before."""

    __slots__ = ("_delivered", "_hashes")

    def __init__(self, delivered: list[Span]) -> None:
        self._delivered = delivered
        self._hashes: set[bytes] | None = None
        """Digests of the earlier bodies. They are computed only after a repetition, which is rare."""

    def is_repeat(self, stored: EncodedBundle, log: BundleLog) -> bool:
        """Return whether an unexpired bundle was delivered before. If not, none that follows was either."""
        if self._hashes is None:
            bodies = [
                body
                for after, upto in self._delivered
                for _, body in log.encoded(stored.stream, after, upto)
            ]
            self._hashes = {_digest(body) for body in bodies} if stored.body in bodies else set()
        return _digest(stored.body) in self._hashes


def delivered_spans(state: MeshState, stream: Stream, upto: Position) -> list[Span]:
    """Return the ranges of a stream up to a position that were neither passed over nor left as holes."""
    holes = state.holes.spans(stream)
    return [
        span
        for after, end in state.forks.followed(stream, upto)
        for span in gaps_between([hole for hole in holes if hole[0] < end], after, end)
    ]


def has_delivered_copy(state: MeshState, stored: EncodedBundle) -> bool:
    """Return whether a bundle from a hole was delivered already, renumbered into a later incarnation.

    A renumbered bundle keeps its stamp, so a binary search finds it. If the search misses, the bundle is repeated.
    """
    stream, upto = stored.stream, state.kept[stored.stream].position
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


def _digest(body: bytes) -> bytes:
    return blake2b(body, digest_size=16).digest()
