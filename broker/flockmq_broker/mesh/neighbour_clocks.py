"""Remembers the times that neighbours have stated in their recent hellos.

A neighbour whose clock lags adopts this device's time as soon as they are linked. What its part of the fleet has just
written keeps the stamps of the old clock, and so looks older than it is. Only the hello shows by how much.
"""

from collections import deque
from typing import Final

from flockmq_broker.mesh.clock import wall_ms_of
from flockmq_broker.mesh.limits import CLOCK_STEP_MS, MS

HELLOS_MAX: Final = 128
"""The hellos that are remembered: several for each neighbour, which sends another whenever its clock steps."""


class NeighbourClocks:
    """The clocks in the last hellos that one device has received."""

    __slots__ = ("_hellos",)

    def __init__(self) -> None:
        self._hellos: deque[tuple[int, int]] = deque(maxlen=HELLOS_MAX)
        """The stamp of each hello, and the monotonic time of its arrival."""

    def note(self, stamp: int, now_ns: int) -> None:
        """Record the stamp in a hello."""
        self._hellos.append((stamp, now_ns))

    def lags_ms(self, present: int, now_ns: int, within_ms: int) -> set[int]:
        """Return how far each clock that was heard of in the last `within_ms` would now be behind `present`."""
        lags_ms: set[int] = set()
        for stamp, arrived_ns in self._hellos:
            age_ms = (now_ns - arrived_ns) // MS
            lag_ms = wall_ms_of(present) - wall_ms_of(stamp) - age_ms
            if age_ms <= within_ms and lag_ms > CLOCK_STEP_MS:
                lags_ms.add(lag_ms)
        return lags_ms
