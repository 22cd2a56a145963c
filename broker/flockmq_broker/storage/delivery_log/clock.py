"""The times of entries, which stay right when the wall clock is set.

A Raspberry Pi boots with an old time, and learns the right one later. Entries are not written again then. Instead the
log stores by how much the times of this run's entries are off, and corrects them when they are read.
"""

from __future__ import annotations

import time
from typing import Final

from flockmq_broker.mesh.limits import CLOCK_STEP_MS

__all__ = ["LogClock", "Shift"]

Shift = tuple[int, int, int]
"""The first position, the one after the last, and the milliseconds to add to the times of these entries."""

SHIFTS_MAX: Final = 64
"""Corrections that are remembered, the newest: usually one for each boot. Guess."""
DOUBT_MS: Final = 3_600_000
"""How long nothing is dropped for its age after the clock was set, so that a wrong time can be put right. Guess."""
_SINCE_BOOT: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def _running_ms() -> int:
    return time.clock_gettime_ns(_SINCE_BOOT) // 1_000_000


class LogClock:
    """The wall clock of one log.

    Args:
        first: The position of the first entry of this run.
        shifts: The stored corrections.
    """

    def __init__(self, first: int, shifts: list[Shift]) -> None:
        self.shifts = shifts
        self.first = first
        self._offset_ms = time.time_ns() // 1_000_000 - _running_ms()
        self._doubted_until_ms = 0

    def now_ms(self) -> int:
        """Return the wall time. It does not jump before `follow`."""
        return _running_ms() + self._offset_ms

    @property
    def is_doubted(self) -> bool:
        """Whether the wall clock was set lately."""
        return _running_ms() < self._doubted_until_ms

    def follow(self, end: int) -> int:
        """Follow the wall clock, and correct this run's entries before `end`. Returns by how many ms it was set."""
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
        """Return when an entry was logged, from the time that it has."""
        return at_ms + sum(by_ms for first, end, by_ms in self.shifts if first <= position < end)
