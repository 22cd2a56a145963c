"""Deduplicates bundles that this device has delivered, and that their origin has since renumbered.

An origin that finds that its disk was restored or replaced renumbers its latest bundles into a new incarnation
(`mesh/incarnations.py`). It cannot know which devices already have them. They come first in that incarnation, with
unchanged bodies. A body contains the stamps of its messages, so one that the log holds at an earlier position is a
duplicate. If the log has evicted the earlier copy, the bundle is delivered again.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.bundle import START

if TYPE_CHECKING:
    from flockmq_broker.mesh.spread.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position

__all__ = ["RepeatFilter"]


class RepeatFilter:
    """Checks the first bundles of one incarnation of a stream, which had come as far as `upto` before it."""

    __slots__ = ("_hashes", "_upto")

    def __init__(self, upto: Position) -> None:
        self._upto = upto
        self._hashes: set[bytes] | None = None
        """Digests of the earlier bodies. They are computed only after a repetition, which is rare."""

    def is_repeat(self, stored: EncodedBundle, log: BundleLog) -> bool:
        """Return whether an unexpired bundle was delivered before. If not, none that follows was either."""
        if self._hashes is None:
            bodies = [body for _, body in log.encoded(stored.stream, START, self._upto)]
            self._hashes = {_digest(body) for body in bodies} if stored.body in bodies else set()
        return _digest(stored.body) in self._hashes


def _digest(body: bytes) -> bytes:
    return blake2b(body, digest_size=16).digest()
