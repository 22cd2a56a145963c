"""`FloorTrigger`: follows a `FloorSchedule` on the device's clock."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from flockmq_agent.world.evidence.floor_schedule import CHANGE_WAIT_NS, FloorSchedule

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.reducer import World


class FloorTrigger:
    """Calls `decide` whenever a change of the floor, a scan or the timer is due to cause a decision."""

    def __init__(self, world: World, decide: Callable[[], None], pose_topic: str = "") -> None:
        self.schedule, self._decide = FloorSchedule(world, pose_topic), decide
        self._timer: asyncio.TimerHandle | None = None
        self._has_fired = asyncio.Event()

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self.schedule.decided(basis)
        asyncio.get_running_loop().call_soon(self._after_decision)

    def hear(self) -> None:
        """Trigger a decision if the applied messages call for one."""
        if self.schedule.decides_after_messages(time.monotonic_ns()):
            self._decide()

    async def run(self) -> None:
        """Decide whenever the schedule's timer is due."""
        try:
            while True:
                now_ns = time.monotonic_ns()
                if self.schedule.due_ns - now_ns < 2_000_000:  # timers are rounded
                    self.schedule.note_attempt(now_ns)
                    self._decide()
                self._has_fired.clear()
                self._set_timer(now_ns)
                await self._has_fired.wait()
        finally:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = None

    def _after_decision(self) -> None:
        now_ns = time.monotonic_ns()
        if not self.schedule.waits_for_pose(now_ns):
            self.schedule.changes.prepare()
        if self._timer is not None:  # so frequent poses need no other wake-ups
            self._set_timer(now_ns)

    def _set_timer(self, now_ns: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # A change can bring the schedule's timer forward, but never to less than this from its arrival.
        delay_ns = min(self.schedule.earliest_due_ns - now_ns, CHANGE_WAIT_NS)
        self._timer = asyncio.get_running_loop().call_later(delay_ns / 1e9, self._has_fired.set)
