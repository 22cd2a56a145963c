"""Buffers the recent bundles that idle links did not carry, to send them if such a link is needed after all."""

from __future__ import annotations

from collections import deque
from typing import Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire.frame import RESENT

WITHHELD_MS: Final = 700
"""How long an unsent bundle is buffered: 400 ms for a leaf to replace a silent uplink, plus one retransmission."""
WITHHELD_BYTES_MAX: Final = 128 * 1024
"""The size limit of a link's buffer of unsent bundles, beyond which the oldest are dropped. It is five times what a
robot in a fleet of twelve receives within WITHHELD_MS."""


class Withheld:
    """Buffers the recent bundles that were not pushed over a standby link, to send them if that link takes over."""

    __slots__ = ("_bundles", "size_bytes")

    def __init__(self) -> None:
        self._bundles: deque[tuple[int, EncodedBundle]] = deque()
        """Each bundle with the time until which it is worth repeating, oldest first."""
        self.size_bytes = 0

    def add(self, stored: EncodedBundle, now_ns: int) -> None:
        """Buffer a bundle, and drop the oldest ones that exceed the age or size limit."""
        bundles = self._bundles
        bundles.append((now_ns + WITHHELD_MS * MS, stored))
        self.size_bytes += stored.weight_bytes
        while bundles and (bundles[0][0] < now_ns or self.size_bytes > WITHHELD_BYTES_MAX):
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


def as_resent(stored: EncodedBundle) -> EncodedBundle:
    """Return a copy marked as resent. An unmarked duplicate would prune the link that has just taken over."""
    copy = EncodedBundle(stored.header, stored.head, stored.body, stored.expires_ns, RESENT)
    copy.is_hidden, copy.is_untimed = stored.is_hidden, stored.is_untimed
    return copy
