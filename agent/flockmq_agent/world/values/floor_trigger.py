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

__all__ = ["CALM_LEASE_NS", "FLOOR_PERIOD_NS", "RENEW_AHEAD_NS", "FloorTrigger"]

FLOOR_PERIOD_NS: Final = 100_000_000
"""The time between two decisions while a command is in a hurry. Inputs change without messages, as objects move on."""
CALM_PERIOD_NS: Final = 200_000_000
"""That time otherwise. It is the period of an observer that has nothing new to report."""
JITTER_NS: Final = 20_000_000
"""A near scan causes a decision this much before the period ends, and the timer waits this much longer for one. Steady
decisions thus fall in step with an observer, instead of leaving its scans waiting."""
RENEW_AHEAD_NS: Final = 2 * FLOOR_PERIOD_NS
"""A scan that will be too old within this time is replaced at once. The next steady decision may be a period away, and
the inference and the command's way to its controller may take another."""
CALM_LEASE_NS: Final = CALM_PERIOD_NS + FLOOR_PERIOD_NS
"""Likewise, a command is in a hurry if its evidence holds for less than this."""


class FloorTrigger:
    """Calls `decide` at once for news (`floor_news.py`), and otherwise at a steady rate."""

    def __init__(self, world: World, decide: Callable[[], None]) -> None:
        self._news, self._decide = FloorNews(world, RENEW_AHEAD_NS), decide
        self._state = world.floor_state
        self._decided_ns = self._heard_ns = -CALM_LEASE_NS
        """When the last decision was made, and the last one that a message has caused."""

    @property
    def _period_ns(self) -> int:
        return FLOOR_PERIOD_NS if self._state.required.hurried else CALM_PERIOD_NS

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self._news.decided(basis.moments)
        self._decided_ns = time.monotonic_ns()

    def hear(self) -> None:
        """Decide if the messages that the world has applied are news, or a scan for which it is time."""
        has_scan, self._news.has_scan = self._news.has_scan, False
        now_ns = time.monotonic_ns()
        if self._news.take() or (
            has_scan and now_ns >= self._heard_ns + self._period_ns - JITTER_NS
        ):
            self._heard_ns = now_ns
            self._decide()

    async def run(self) -> None:
        """Decide whenever nothing else has caused a decision for a period."""
        while True:
            now_ns, period_ns = time.monotonic_ns(), self._period_ns
            due_ns = max(self._decided_ns, self._heard_ns + JITTER_NS) + period_ns
            if due_ns - now_ns < 2_000_000:  # timers are rounded
                self._decided_ns, due_ns = now_ns, now_ns + period_ns
                self._decide()
            # A command may get into a hurry meanwhile.
            await asyncio.sleep(min(due_ns - now_ns, FLOOR_PERIOD_NS) / 1e9)
