"""Remembers the times that neighbours have stated in their recent hellos.

A neighbour whose clock lags adopts this device's time as soon as they are linked. What its part of the fleet has just
written keeps the stamps of the old clock, and so looks older than it is. Only the hello shows by how much. That part
may also have learnt the time just before the link, so a hello states the clocks that its sender has recently left.
"""

from collections import deque
from typing import Final

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.limits import CLOCK_STEP_MS, MS

NEIGHBOUR_CLOCKS_MAX: Final = 128
"""The readings that are remembered: several for each neighbour, which sends another hello whenever its clock steps."""
FORMER_CLOCK_MS: Final = 20_000
"""For how long hellos state a clock that the device has left. An operation's wait, with a restart, is no longer."""


class RecentClocks:
    """The last readings of clocks other than the one that the device now uses."""

    __slots__ = ("_readings",)

    def __init__(self, readings_max: int) -> None:
        self._readings: deque[tuple[int, int]] = deque(maxlen=readings_max)
        """What each clock has shown, in ms since 1970, and the monotonic time of that reading."""

    def note(self, stamp: int, now_ns: int, lag_ms: int = 0) -> None:
        """Record a clock that is now `lag_ms` behind `stamp`."""
        self._readings.append((wall_ms_of(stamp) - lag_ms, now_ns))

    def lags_ms(self, present: int, now_ns: int, within_ms: int) -> set[int]:
        """Return how far each clock that was read in the last `within_ms` would now be behind `present`."""
        lags_ms: set[int] = set()
        for shown_ms, read_ns in self._readings:
            age_ms = (now_ns - read_ns) // MS
            lag_ms = wall_ms_of(present) - shown_ms - age_ms
            if age_ms <= within_ms and lag_ms > CLOCK_STEP_MS:
                lags_ms.add(lag_ms)
        return lags_ms
