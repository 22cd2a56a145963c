"""The ticks, at which a device does the work that nobody waits for: the multiples of TICK_MS on the monotonic clock.

Periodic work shares every tenth tick, so that it wakes the device once a second.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS, TICK_MS

TICK_NS: Final = TICK_MS * MS
SECOND_NS: Final = 1_000 * MS


def next_tick_ns(now_ns: int) -> int:
    """Return the first tick after a time."""
    return now_ns - now_ns % TICK_NS + TICK_NS


def nearest_tick_ns(at_ns: int) -> int:
    """Return the tick that is nearest to a time."""
    return (at_ns + TICK_NS // 2) // TICK_NS * TICK_NS


class Seconds:
    """The ticks of one device's periodic work. They count from its start, so devices on one machine take turns."""

    def __init__(self, start_ns: int) -> None:
        self._first_ns = nearest_tick_ns(start_ns)

    def end_ns(self, period_ns: int, now_ns: int) -> int:
        """Return when a period that begins now ends: at its last second, or the nearest tick if it is shorter.

        So a period is never more than half a tick longer than asked, which timeouts elsewhere rely on.
        """
        at_ns = now_ns + period_ns
        if period_ns < SECOND_NS:
            return nearest_tick_ns(at_ns) if period_ns >= 2 * TICK_NS else at_ns
        return self.next_ns(at_ns + TICK_NS // 2) - SECOND_NS

    def next_ns(self, now_ns: int) -> int:
        """Return the first second after a time."""
        return now_ns - (now_ns - self._first_ns) % SECOND_NS + SECOND_NS

    def pause_s(self, period_s: float, now_ns: int) -> float:
        """Return how long a periodic task should sleep."""
        return (self.end_ns(round(period_s * 1e9), now_ns) - now_ns) / 1e9
