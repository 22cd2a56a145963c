"""`FloorTrigger`: follows a `FloorSchedule` on the device's clock."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from flockmq_agent.world.evidence.floor_schedule import FLOOR_PERIOD_NS, FloorSchedule

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.reducer import World


class FloorTrigger:
    """Calls `decide` whenever a change of the floor, a scan or the timer is due to cause a decision."""

    def __init__(self, world: World, decide: Callable[[], None], pose_topic: str = "") -> None:
        self.schedule, self._decide = FloorSchedule(world, pose_topic), decide

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self.schedule.decided(basis)
        asyncio.get_running_loop().call_soon(self.schedule.changes.prepare)

    def hear(self) -> None:
        """Trigger a decision if the applied messages call for one."""
        if self.schedule.decides_after_messages(time.monotonic_ns()):
            self._decide()

    async def run(self) -> None:
        """Decide whenever the schedule's timer is due."""
        while True:
            now_ns = time.monotonic_ns()
            if self.schedule.due_ns - now_ns < 2_000_000:  # timers are rounded
                self.schedule.note_attempt(now_ns)
                self._decide()
            # A message can bring the timer forward, but never to less than a period from its arrival.
            await asyncio.sleep(min(self.schedule.due_ns - now_ns, FLOOR_PERIOD_NS) / 1e9)
