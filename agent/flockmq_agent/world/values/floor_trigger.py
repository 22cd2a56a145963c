"""`FloorTrigger`: says when a decision that rests on the floor is made again."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.floor_basis import FloorBasis

__all__ = ["FLOOR_PERIOD_NS", "FloorTrigger"]

FLOOR_PERIOD_NS: Final = 100_000_000
"""Longest time between two decisions. Their inputs change without messages, as objects move on."""


class FloorTrigger:
    """Calls `decide` when the floor changes, and at a steady rate while it does not."""

    def __init__(self, world: World, decide: Callable[[], None]) -> None:
        self._world, self._decide = world, decide
        self._floors: object = None
        self._due_ns = 0

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self._floors, self._due_ns = basis.floors, time.monotonic_ns() + FLOOR_PERIOD_NS

    def hear(self) -> None:
        """Decide if the messages that the world has applied have changed the floor."""
        if self._world.floors() is not self._floors:
            self._decide()

    async def run(self) -> None:
        """Decide whenever nothing else has caused a decision for `FLOOR_PERIOD_NS`."""
        while True:
            if self._due_ns - time.monotonic_ns() < 2_000_000:  # timers are rounded
                self._decide()
            await asyncio.sleep((self._due_ns - time.monotonic_ns()) / 1e9)
