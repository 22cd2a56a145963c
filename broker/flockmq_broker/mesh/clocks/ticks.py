"""The ticks, at which a device does the work that nobody waits for: the multiples of TICK_MS on the monotonic clock."""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.limits import MS, TICK_MS

TICK_NS: Final = TICK_MS * MS


def next_tick_ns(now_ns: int) -> int:
    """Return the first tick after a time."""
    return now_ns - now_ns % TICK_NS + TICK_NS


def nearest_tick_ns(at_ns: int) -> int:
    """Return the tick that is nearest to a time."""
    return (at_ns + TICK_NS // 2) // TICK_NS * TICK_NS
