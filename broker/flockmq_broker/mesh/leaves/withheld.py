"""Keeps the newest best-effort bundles that a spare has not carried, so that a failed uplink loses none of them."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.spread.log import EncodedBundle

__all__ = ["WITHHELD_MS", "Withheld"]

WITHHELD_MS: Final = 700
"""A leaf replaces a silent uplink within 400 ms. The rest is for one retransmission on the spare."""
WITHHELD_BYTES_MAX: Final = 128 * 1024
"""Five times what a robot receives in that time in a fleet of twelve. Beyond it the oldest bundles are dropped."""


class Withheld:
    """The bundles that one link would have carried lately, had it not been a spare."""

    __slots__ = ("_bundles", "_size_bytes")

    def __init__(self) -> None:
        self._bundles: deque[tuple[int, int, EncodedBundle]] = deque()
        """The time and weight of each bundle, oldest first."""
        self._size_bytes = 0

    def add(self, stored: EncodedBundle, now_ns: int) -> None:
        """Keep a bundle."""
        size_bytes = stored.weight_bytes
        self._bundles.append((now_ns, size_bytes, stored))
        self._size_bytes += size_bytes
        while self._size_bytes > WITHHELD_BYTES_MAX:
            self._size_bytes -= self._bundles.popleft()[1]

    def take(self, now_ns: int) -> list[EncodedBundle]:
        """Return the bundles of the last WITHHELD_MS in their order, and forget all."""
        since_ns = now_ns - WITHHELD_MS * MS
        recent = [stored for at_ns, _, stored in self._bundles if at_ns >= since_ns]
        self._bundles.clear()
        self._size_bytes = 0
        return recent
