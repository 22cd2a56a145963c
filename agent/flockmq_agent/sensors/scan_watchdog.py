"""Notices an observer that has gone blind: it hangs, or everything that it sees is refused.

Either way its obstacles expire, and the floor looks free although nobody knows. This module does no I/O.
"""

from __future__ import annotations

from typing import Final

from flockmq_agent.core.interfaces.sensor import BLIND, HUNG

REGULAR_SCANS: Final = 3
"""After this many scans in time, a sensor is expected to go on even while it sees nothing. One that reports only
changes may be silent for long, as long as its view is empty."""
REFUSED_S: Final = 2.0
"""How long all sightings must have been refused. A robot's first scans may come before its first pose."""
REFUSAL_LASTS_S: Final = 60.0
"""How long refusals stay a problem while nothing else is seen: the next object would be refused too."""


class ScanWatchdog:
    """Watches the scans of one sensor. Times are monotonic seconds.

    Args:
        ttl_ms: The sensor's `ttl_ms`.
    """

    def __init__(self, ttl_ms: int) -> None:
        self._ttl_s = ttl_ms / 1_000
        self._scanned_s = 0.0
        self._in_time = 0
        self._is_due = False
        self._refused: tuple[float, float] | None = None
        """The times of the first and the last refusal since a sighting was accepted."""

    def note(self, now_s: float, accepted: int) -> None:
        """Note a scan, and how many of its sightings were accepted."""
        self._in_time = self._in_time + 1 if now_s - self._scanned_s < self._ttl_s / 2 else 1
        self._scanned_s = now_s
        self._is_due = accepted > 0 or self._in_time >= REGULAR_SCANS
        if accepted > 0:
            self._refused = None

    def refuse(self, now_s: float) -> None:
        """Note that a sighting or a whole scan was refused."""
        is_streak = self._refused is not None and now_s - self._refused[1] <= REFUSAL_LASTS_S
        self._refused = (self._refused[0] if self._refused and is_streak else now_s), now_s

    def state(self, now_s: float) -> str:
        """Return `BLIND` or `HUNG`; empty if all is well."""
        first_s, last_s = self._refused or (0.0, 0.0)
        if last_s - first_s >= REFUSED_S and now_s - last_s <= REFUSAL_LASTS_S:
            return BLIND
        return HUNG if self._is_due and now_s - self._scanned_s > self._ttl_s else ""
