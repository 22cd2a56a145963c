"""Runs the team's agent in its simulated yard on virtual time, without sockets and threads."""

from __future__ import annotations

import asyncio
import math
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from bench.team.folder import STEP_S, load
from rover_control import Agent, Report, Result
from rover_control.agent import report_pose
from rover_control.runner import HEARTBEAT

if TYPE_CHECKING:
    from collections.abc import Callable

    from rover_control.report import Message

__all__ = ["SIMULATOR", "VirtualRover"]

SIMULATOR: Final = load("shared_simulator")
DRIVER: Final = load("agent").Driver


class VirtualRover:
    """Calls an agent's methods as `rover_control.run` does.

    A pick returns at once. The agent's report and its next result then wait until the gripper has finished.

    Args:
        name: The rover's name.
        yard: The simulator's `Yard`, whose clock is the event loop's.
        site: The site in the topics of the rover's readings.
        send: Takes the messages of each report.
        driver: The agent's class.
    """

    def __init__(
        self,
        name: str,
        yard: Any,
        site: str,
        send: Callable[[list[Message]], None],
        driver: type[Agent] = DRIVER,
    ) -> None:
        self.name, self._yard, self._send = name, yard, send
        self._loop, self._readings = asyncio.get_running_loop(), f"flock/v1/{site}/sensor/{name}"
        requests = "drive", "pose", "detections", "markers"
        methods = {request: partial(self._ask, request) for request in requests}
        stop = partial(self._ask, "drive", 0, 0)
        self.agent = driver(SimpleNamespace(**methods, stop=stop, pick=self._pick))
        stop()  # puts the rover into the yard
        self._newest: asyncio.Queue[tuple[Result, float]] = asyncio.Queue(1)
        self._picks_s = 0.0

    def take(self, result: dict[str, Any]) -> None:
        """Keep an inference result for the agent, in place of one that is still waiting."""
        if self._newest.full():
            self._newest.get_nowait()
        self._newest.put_nowait((Result(result), self._loop.time()))

    async def run(self) -> None:
        """Sense and act until the task is cancelled."""
        await asyncio.gather(self._sense(), self._act())

    async def _sense(self) -> None:
        heartbeat_s = -math.inf
        while True:
            report = Report(self._readings)
            if self._loop.time() > heartbeat_s + 1 - STEP_S / 2:
                heartbeat_s = self._loop.time()
                report.messages.append(HEARTBEAT)
            self.agent.sense(report)
            report_pose(self.agent, report, "pose")
            self._send(report.messages)
            await asyncio.sleep(STEP_S)

    async def _act(self) -> None:
        timeout = None
        while True:
            result, at_s = await self._newest.get()
            if timeout:
                timeout.cancel()
            timeout = self._loop.call_at(at_s + self.agent.timeout_s, self.agent.rover.stop)
            self.agent.act(result, report := Report(self._readings))
            if self._picks_s:
                await asyncio.sleep(self._picks_s)
                self._picks_s = 0
            if report.messages:
                self._send(report.messages)

    def _pick(self) -> bool:
        has_piece, self._picks_s = self._ask("pick")
        return bool(has_piece)

    def _ask(self, *request: object) -> Any:
        return self._yard.answer(self._loop.time(), self.name, *request)
