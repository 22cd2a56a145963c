"""Calls an agent's sensing methods at a steady rate, each in a thread of its own.

The pose is read last, so that it is fresh and the model's run for it sees the step's other reports. The whole step
then reaches the device in one write. The pose waits only briefly for a slow method, whose report is sent when it is
ready.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final, Protocol

from rover_control.process import Bell, start_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from rover_control.process import Process
    from rover_control.reads import Reads
    from rover_control.report import Report

WAIT_S: Final = 0.02
"""How long the pose waits for the other methods, unless that is more than a fifth of a step."""
SLOW_CALLS: Final = 3
"""A method counts as slow after this many slow calls in a row. A single one may be due to a busy machine."""


class Outbox(Protocol):
    """Takes the reports of the steps."""

    def new_report(self) -> Report:
        """Wait until the device is connected, and return an empty report."""

    def add(self, report: Report) -> None:
        """Keep a report for the next write."""

    def flush(self) -> None:
        """Send the reports."""

    def end_step(self, report: Report) -> None:
        """Send the reports, and the last one of their step."""


class Steps:
    """The steps of one agent.

    Args:
        step_s: The time between two steps.
        senses: The methods that come before the pose, by name.
        locate: The method that reports the pose.
        outbox: Takes the reports.
        reads: Calls the methods.
        process: Prints warnings.
    """

    def __init__(
        self,
        step_s: float,
        senses: Mapping[str, Callable[[Report], None]],
        locate: Callable[[Report], None],
        outbox: Outbox,
        reads: Reads,
        process: Process,
    ) -> None:
        self._step_s, self._senses, self._locate = step_s, senses, locate
        self._outbox, self._reads, self._process = outbox, reads, process
        self._began_at_s = 0.0
        self._sensed = dict.fromkeys(senses, 0)
        """The number of the step that each method has finished last."""
        self._unheard = set(senses)
        """The methods that have not reported since the agent has connected."""
        self._awaited = 0
        """The step for which the pose is waiting, or 0."""
        self._has_sensed = Bell()
        self._slow_calls = dict.fromkeys([*senses, "pose"], 0)

    def start(self) -> None:
        """Start the threads."""
        self._began_at_s = time.monotonic()
        start_thread(self._run_poses)
        for name in self._senses:
            start_thread(self._run_sense, name)

    def have_all_sensed(self) -> bool:
        """Return whether each method has reported since the agent has connected."""
        return not self._unheard

    def on_connect(self) -> None:
        """Wait for each method again. The device may have forgotten its reports, or they may have expired."""
        self._unheard = set(self._senses)

    def _run_sense(self, name: str) -> None:
        while not self._process.ends:
            step, at_s = self._next_step()
            time.sleep(max(at_s - time.monotonic(), 0))
            self._outbox.add(self._call(name, self._senses[name]))
            self._sensed[name] = step
            self._unheard.discard(name)
            if step != self._awaited:  # the pose has not waited, or is late itself
                self._outbox.flush()
            elif min(self._sensed.values()) >= step:
                self._has_sensed.ring()

    def _run_poses(self) -> None:
        wait_s = min(WAIT_S, self._step_s / 5) if self._senses else 0
        while not self._process.ends:
            step, at_s = self._next_step()
            self._awaited = step
            while min(self._sensed.values(), default=0) < step:
                if (left_s := at_s + wait_s - time.monotonic()) <= 0:
                    break
                self._has_sensed.wait(left_s)
            self._awaited = 0
            self._outbox.end_step(self._call("pose", self._locate))

    def _next_step(self) -> tuple[int, float]:
        """Return the number and the time of the next step. Missed steps are skipped."""
        step = math.floor((time.monotonic() - self._began_at_s) / self._step_s) + 1
        return step, self._began_at_s + step * self._step_s

    def _call(self, name: str, method: Callable[[Report], None]) -> Report:
        report = self._outbox.new_report()
        taken_s = self._reads.call(method, report)
        self._slow_calls[name] = self._slow_calls[name] + 1 if taken_s > self._step_s else 0
        if self._slow_calls[name] == SLOW_CALLS and not name.startswith("sense_"):
            self._process.warn(
                f"`{name}` takes {taken_s:.2f} s, so it misses steps of {self._step_s} s; raise step_s, or move "
                "the slow sensor to a method of its own whose name begins with `sense_`",
                about=name,
            )
        return report
