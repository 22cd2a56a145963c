"""A robot's *step*, from its own pose to its model's result. It takes one wake-up, and no commit.

1. **Pose.** The agent publishes it, after the step's scans and obstacles (`on_pose`).
2. **Neighbours.** Their waiting datagrams are read now. The world gets them and the pose (`run`).
3. **Rows.** The pose has woken the inference loop, which fills the model's inputs from the world.
4. **Worker.** The loop waits for a quick model without yielding.
5. **Result.** It is written to the agent's connection while it is published.

Only then comes all that the motors do not wait for (`after_model`), such as the robot's report to the others. The step
ends by sending everything together. A neighbour's new obstacle, or a reading that the model takes, begins at `run`.

While the poses come steadily, the device wakes for them anyway, and changes of the map wait for the next one. So
datagrams wait for it too (`services/datagrams/`), and turns that have nothing to store share one flush (`tick.py`).
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from flockmq_broker.base.runtime.tasks import report_defect
from flockmq_broker.mesh.limits import MS, STEADY_MS

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.node.turn_schedule import TurnSchedule


class Steps:
    """The steps of one device."""

    def __init__(self, device: str, schedule: TurnSchedule) -> None:
        self._device, self._schedule = device, schedule
        self.pose_topic = ""
        """The topic of the robot's poses; empty on a device on which nothing may wait for them."""
        self.are_steady = False
        self.is_running = False
        """Whether a step has begun, and not yet ended."""
        self.watchers: list[Callable[[], None]] = []
        """Called at each steady pose, ahead of its delivery, and once more when the next one is late."""
        self._after_model: list[Callable[[], None]] = []
        self._is_end_scheduled = False
        self._pose_ns = -STEADY_MS * MS
        self._timer: asyncio.TimerHandle | None = None

    def drive(self, deliver_inputs: Callable[[], None], send_outputs: Callable[[], None]) -> None:
        """Set the turn's functions that deliver what a model waits for, and that send and deliver all the rest."""
        self._deliver_inputs, self._send_outputs = deliver_inputs, send_outputs

    def on_pose(self) -> None:
        """Begin a step, and read the neighbours' datagrams. The turn's next advance calls `run`."""
        self.is_running = True
        if not self._schedule.advances:
            self._schedule.request_advance()
        now_ns, before_ns = time.monotonic_ns(), self._pose_ns
        self._pose_ns = now_ns
        if self.are_steady or now_ns - before_ns < STEADY_MS * MS:
            self._expect_next_pose()
            self._call_watchers()

    def run(self) -> None:
        """Deliver the model's inputs, and end the step after the tasks that they wake.

        A tracker is such a task. It calls this again, to add the report of the step's scan before the model starts.
        """
        self.is_running = True
        self._schedule.advances = True  # no other advance may come before the model
        try:
            self._deliver_inputs()
        finally:
            if not self._is_end_scheduled:
                self._is_end_scheduled = True
                asyncio.get_running_loop().call_soon(self._end)

    def after_model(self, work: Callable[[], None]) -> None:
        """Call a function at the end of this step, or now if none is running."""
        if self.is_running:
            self._after_model.append(work)
        else:
            work()

    def _end(self) -> None:
        self.is_running = self._is_end_scheduled = False
        waiting, self._after_model = self._after_model, []
        for work in waiting:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - the step must still end
                report_defect(f"{self._device} ending a step", error)
        self._schedule.advances = False
        self._send_outputs()

    def _expect_next_pose(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(STEADY_MS / 1000, self._on_late_pose)
        self.are_steady = True

    def _on_late_pose(self) -> None:
        self.are_steady, self._timer = False, None
        self._schedule.request()
        self._call_watchers()

    def _call_watchers(self) -> None:
        for watcher in self.watchers:
            watcher()
