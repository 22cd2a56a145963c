"""Deduplicates bundles that this device has delivered, and that their origin has since renumbered.

An origin that finds that its disk was restored or replaced renumbers its latest bundles into a new incarnation
(`lifecycle/incarnations.py`). It cannot know which devices already have them. They come first in that incarnation, with
unchanged bodies. A body contains the stamps of its messages, so one that the log holds at an earlier position is a
duplicate. If the log has evicted the earlier copy, the bundle is delivered again.

The renumbered copy may also come first, and the original later, through a hole (`delivered_copies.py`).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Span


class RepeatFilter:
    """Recognises the first bundles of a new incarnation as duplicates if their bodies are in the `delivered` ranges."""

    __slots__ = ("_delivered", "_hashes")

    def __init__(self, delivered: list[Span]) -> None:
        self._delivered = delivered
        self._hashes: set[bytes] | None = None
        """Digests of the earlier bodies. They are computed only after a repetition, which is rare."""

    def is_repeat(self, stored: EncodedBundle, log: BundleLog) -> bool:
        """Return whether an unexpired bundle was delivered before. If not, no later bundle is a duplicate either."""
        if self._hashes is None:
            bodies = [
                body
                for after, upto in self._delivered
                for _, body in log.encoded(stored.stream, after, upto)
            ]
            self._hashes = {_digest(body) for body in bodies} if stored.body in bodies else set()
        return _digest(stored.body) in self._hashes


def _digest(body: bytes) -> bytes:
    return blake2b(body, digest_size=16).digest()
