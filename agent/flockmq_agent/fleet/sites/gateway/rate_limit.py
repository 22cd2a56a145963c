"""How fast a gateway takes in what the broker sends, so that a broker or other sites cannot keep its site busy; no I/O.

Beyond that it reads nothing until the next tick. The broker then waits, and skips messages if it must.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS

__all__ = ["Pace"]

BYTES_MAX: Final = 256 * 1024
"""In a tick of 0.1 s: 20 Mbit/s, which is what twenty sites may send."""
BUSY_MS_MAX: Final = 25
"""Processor time in a tick: a quarter of a core. Some messages are signed, and take a millisecond to check."""


class Pace:
    """What was taken in since the last tick."""

    def __init__(self) -> None:
        self._bytes = self._busy_ns = 0

    @property
    def is_full(self) -> bool:
        """Whether to read nothing until the next tick."""
        return self._bytes >= BYTES_MAX or self._busy_ns >= BUSY_MS_MAX * MS

    def count(self, size_bytes: int, busy_ns: int) -> None:
        """Count a message, and how long it took to handle."""
        self._bytes += size_bytes
        self._busy_ns += busy_ns

    def tick(self) -> None:
        """Start again."""
        self._bytes = self._busy_ns = 0
