"""Ingress rate limit of a gateway, so that the broker or remote sites cannot overload its site.

When the byte or CPU budget of a tick is used up, the gateway stops reading until the next tick. The broker then buffers
messages, and drops them if it must. This module does no I/O.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.api.node import MS

BYTES_MAX: Final = 256 * 1024
"""Byte budget for a tick of 0.1 s: 20 Mbit/s, as much as twenty sites may send."""
BUSY_MS_MAX: Final = 25
"""CPU time budget for a tick: a quarter of a core. Verifying a signed message takes a millisecond."""


class IngressLimit:
    """Tracks the bytes and CPU time spent on incoming messages since the last tick."""

    def __init__(self) -> None:
        self._bytes = self._busy_ns = 0

    @property
    def is_full(self) -> bool:
        """Whether a budget is used up, so that reading must pause until the next tick."""
        return self._bytes >= BYTES_MAX or self._busy_ns >= BUSY_MS_MAX * MS

    def count(self, size_bytes: int, busy_ns: int) -> None:
        """Count a message, and how long it took to handle."""
        self._bytes += size_bytes
        self._busy_ns += busy_ns

    def tick(self) -> None:
        """Reset both budgets."""
        self._bytes = self._busy_ns = 0
