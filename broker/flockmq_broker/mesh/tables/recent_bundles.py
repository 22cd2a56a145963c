"""A buffer of recent bundles, for those that may have to be sent a moment later."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.tables.log import EncodedBundle


class RecentBundles:
    """Keeps the bundles of the last `kept_ms`. Beyond `bytes_max`, it drops the oldest."""

    __slots__ = ("_bundles", "_bytes_max", "_kept_ns", "size_bytes")

    def __init__(self, kept_ms: int, bytes_max: int) -> None:
        self._kept_ns, self._bytes_max = kept_ms * MS, bytes_max
        self._bundles: deque[tuple[int, EncodedBundle]] = deque()
        """Each bundle with the time until which it is kept, oldest first."""
        self.size_bytes = 0

    def add(self, stored: EncodedBundle, now_ns: int) -> None:
        """Buffer a bundle, and drop the oldest ones that exceed the age or size limit."""
        bundles = self._bundles
        bundles.append((now_ns + self._kept_ns, stored))
        self.size_bytes += stored.weight_bytes
        while bundles and (bundles[0][0] < now_ns or self.size_bytes > self._bytes_max):
            self.size_bytes -= bundles.popleft()[1].weight_bytes

    def take(self, origin: str | None, now_ns: int) -> list[EncodedBundle]:
        """Remove the buffered bundles of one origin, or all if it is None. Return the recent ones, in order."""
        bundles, recent = self._bundles, []
        self._bundles = deque()
        for until_ns, stored in bundles:
            if origin is not None and stored.header.origin != origin:
                self._bundles.append((until_ns, stored))
                continue
            self.size_bytes -= stored.weight_bytes
            if until_ns >= now_ns:
                recent.append(stored)
        return recent
