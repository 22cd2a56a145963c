"""Timestamps of log entries, which stay correct when the wall clock is stepped.

A Raspberry Pi boots with an old time, and learns the right time later. Entries are not rewritten then. Instead the log
stores an offset for the entries written since the process started, and applies it when they are read.
"""

from __future__ import annotations

import time
from typing import Final

from flockmq_broker.mesh.limits import CLOCK_STEP_MS

__all__ = ["LogClock", "Shift"]

Shift = tuple[int, int, int]
"""A time correction: first position, end position (exclusive), and the milliseconds to add to these entries."""

SHIFTS_MAX: Final = 64
"""Number of most recent corrections that are kept; there is usually one per boot. The value is an estimate."""
DOUBT_MS: Final = 3_600_000
"""After the clock jumps forward by more than this, nothing is dropped for its age for this long, so that a wrong time
can be corrected. The value is an estimate."""
_SINCE_BOOT: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def _running_ms() -> int:
    return time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000


class LogClock:
    """The wall clock of one log.

    Args:
        first: The position of the first entry that this process writes.
        shifts: The stored corrections.
    """

    def __init__(self, first: int, shifts: list[Shift]) -> None:
        self.shifts = shifts
        self.first = first
        self._offset_ms = time.time_ns() // 1_000_000 - _running_ms()
        self._doubted_until_ms = 0

    def now_ms(self) -> int:
        """Return the wall time. A step of the system clock takes effect only when `follow` is called."""
        return _running_ms() + self._offset_ms

    @property
    def may_be_wrong(self) -> bool:
        """Whether the wall clock has recently jumped far forward, and so may be wrong."""
        return _running_ms() < self._doubted_until_ms

    def follow(self, end: int) -> int:
        """Apply any step of the system clock, also to this process's entries before `end`. Return the step in ms."""
        step_ms = time.time_ns() // 1_000_000 - self.now_ms()
        if abs(step_ms) <= CLOCK_STEP_MS:
            return 0
        self._offset_ms += step_ms
        if step_ms > DOUBT_MS:
            self._doubted_until_ms = _running_ms() + DOUBT_MS
        if end > self.first:
            self.shifts = [*self.shifts, (self.first, end, step_ms)][-SHIFTS_MAX:]
        return step_ms

    def corrected(self, position: int, at_ms: int) -> int:
        """Return the corrected time of an entry, given its position and its stored time."""
        return at_ms + sum(by_ms for first, end, by_ms in self.shifts if first <= position < end)
