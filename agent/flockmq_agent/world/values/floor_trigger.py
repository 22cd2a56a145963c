"""`FloorTrigger`: says when a decision that rests on the floor is made again."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.values.floor_news import FloorNews

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.decision.basis import FloorBasis
    from flockmq_agent.world.reducer import World

__all__ = ["FLOOR_PERIOD_NS", "RENEW_AHEAD_NS", "FloorTrigger"]

FLOOR_PERIOD_NS: Final = 100_000_000
"""Longest time between two decisions. Their inputs change without messages, as objects move on."""
SCAN_PERIOD_NS: Final = 80_000_000
"""A near scan causes a decision if no message has for this long. Steady decisions thus fall in step with an observer
that scans ten times a second, instead of leaving its scans waiting."""
RENEW_AHEAD_NS: Final = 2 * FLOOR_PERIOD_NS
"""A scan that will be too old within this time is replaced at once. The next steady decision may be a period away, and
the inference and the command's way to its controller may take another."""


class FloorTrigger:
    """Calls `decide` at once for news (`floor_news.py`), and otherwise at a steady rate."""

    def __init__(self, world: World, decide: Callable[[], None]) -> None:
        self._news, self._decide = FloorNews(world, RENEW_AHEAD_NS), decide
        self._due_ns = self._scan_due_ns = 0

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self._news.decided(basis.moments)
        self._due_ns = time.monotonic_ns() + FLOOR_PERIOD_NS

    def hear(self) -> None:
        """Decide if the messages that the world has applied are news, or a scan for which it is time."""
        has_scan, self._news.has_scan = self._news.has_scan, False
        if self._news.take() or (has_scan and time.monotonic_ns() >= self._scan_due_ns):
            self._scan_due_ns = time.monotonic_ns() + SCAN_PERIOD_NS
            self._decide()

    async def run(self) -> None:
        """Decide whenever nothing else has caused a decision for `FLOOR_PERIOD_NS`."""
        while True:
            if self._due_ns - time.monotonic_ns() < 2_000_000:  # timers are rounded
                self._due_ns = time.monotonic_ns() + FLOOR_PERIOD_NS
                self._decide()
            await asyncio.sleep((self._due_ns - time.monotonic_ns()) / 1e9)
