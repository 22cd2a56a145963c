"""`FloorTrigger`: says when a decision that rests on the floor is made again."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.evidence.floor_changes import FloorChanges

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.reducer import World

FLOOR_PERIOD_NS: Final = 100_000_000
"""The interval between periodic decisions. They are needed because predicted positions change without any message."""
EARLY_NS: Final = FLOOR_PERIOD_NS // 2
"""The burst tolerance of the rate limit for scans. Without it, a scan that the network has delayed would keep the next
one from deciding."""
JITTER_NS: Final = 20_000_000
"""How long the periodic timer waits beyond its period, so that it does not decide just before a late scan arrives."""
RENEW_AHEAD_NS: Final = 2 * FLOOR_PERIOD_NS
"""If the last decision's scan will be too old within this time, a newer scan triggers a decision at once. The next
periodic decision may be a period away, and inference and delivery to the controller may take another."""


class FloorTrigger:
    """Calls `decide` at once for a relevant change (`floor_changes.py`), and for nearby scans at up to 10 Hz.

    While no scans come, a timer keeps that rate.
    """

    def __init__(self, world: World, decide: Callable[[], None]) -> None:
        self._floor_changes, self._decide = FloorChanges(world, RENEW_AHEAD_NS), decide
        self._decided_ns = self._received_ns = -2 * FLOOR_PERIOD_NS
        """When the last decision was made, and the last one that a message has caused."""
        self._slot_ns = 0
        """When the rate limit expects the next scan: the theoretical arrival time of a leaky bucket."""

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self._floor_changes.decided(basis.moments)
        self._decided_ns = time.monotonic_ns()
        asyncio.get_running_loop().call_soon(self._floor_changes.prepare)

    def hear(self) -> None:
        """Trigger a decision if the applied messages bring a relevant change, or a scan that the rate limit allows."""
        has_scan, self._floor_changes.has_scan = self._floor_changes.has_scan, False
        now_ns = time.monotonic_ns()
        if self._floor_changes.take() or (has_scan and now_ns >= self._slot_ns - EARLY_NS):
            self._slot_ns = min(max(self._slot_ns, now_ns), now_ns + EARLY_NS) + FLOOR_PERIOD_NS
            self._received_ns = now_ns
            self._decide()

    async def run(self) -> None:
        """Decide whenever nothing else has caused a decision for a period."""
        while True:
            now_ns = time.monotonic_ns()
            due_ns = max(self._decided_ns, self._received_ns + JITTER_NS) + FLOOR_PERIOD_NS
            if due_ns - now_ns < 2_000_000:  # timers are rounded
                self._decided_ns, due_ns = now_ns, now_ns + FLOOR_PERIOD_NS
                self._decide()
            await asyncio.sleep((due_ns - now_ns) / 1e9)
