"""The part that retains the reasons why a robot may not move on `local/flockmq/stop`.

Without this signal, an agent could only wait until the model's next result is overdue. The device repeats it, so
that the agent notices if the device is frozen. The agent answers on `local/flockmq/motors`, and the device passes
that on to the fleet, by which `flockmq swarm stop` knows that the motors have stopped. The answer also says
whether the motors follow the model, and if not, why.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.local_topics import (
    CALL_CAUSE,
    MODEL_CAUSE,
    MOTORS_CAUSE,
    MOTORS_TOPIC,
    OPERATOR_CAUSE,
    START_CAUSE,
    STOP_TOPIC,
)
from flockmq_agent.contract.payloads.problem import NO_PERMIT, NOTE, STOP, TEXT_CHARACTERS_MAX
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON, STOP_UNHEARD
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    MotionEvent,
    PermitEvent,
    ResourcesChangedEvent,
    StopEvent,
)
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.stop_signal.keeper import PermitKeeper
from flockmq_agent.fleet.stop_signal.motors import UNREPORTED, VALID_S, IdleMotors, MotorsReport
from flockmq_agent.fleet.stop_signal.permit import NEW_BOARD, STOPPED, STOPPED_ALONE, SUSPENDED
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

ANNOUNCE_S: Final = 0.2
"""How long changes are collected before the fleet is told. A healthy agent's answer then goes in the same message."""
REPEAT_S: Final = 1.0
"""The interval at which the device repeats the signal."""
_AGENT: Final = ""
"""Stands for a swarm's agent among the topics of a device's commands."""


class StopSignalPart(Part):
    """The stop signal of a device."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._emit = context.parts.emit
        self._world = context.world
        config = context.config
        self._is_robot = config.is_robot
        self._is_new_rover = context.node.joining and not config.command
        self._noun = "rover" if config.swarm else "robot"
        self._keeper = context.parts.require(PermitKeeper)
        self._permit = self._keeper.permit
        self._is_started = False
        self._signal: dict[str, str] | None = None
        self._movers = {command.for_device(config.device).topic for command in config.command}
        """What moves something on this device. Each must report that its motors have stopped."""
        if config.swarm:
            self._movers.add(_AGENT)
        self._stopped: set[str] = set()
        self._idle_motors = IdleMotors()
        self._announced = self._state()
        self._changed = asyncio.Event()

    def listens(self) -> Listeners:
        if not self._is_robot:
            return {StopEvent: self._on_stop}
        return {
            StopEvent: self._on_stop,
            PermitEvent: lambda _: self._publish(),
            MOTORS_TOPIC: self._on_motors,
        }

    async def start(self) -> None:
        self._is_started, self._signal = True, None
        self._publish()

    def runs(self) -> PartTasks:
        return {"stop signal": self._repeat} | (
            {"stop state": self._announce} if self._is_robot else {}
        )

    def report(self, report: dict[str, Any]) -> None:
        if self._is_robot:
            report["stop_reasons"] = self._reasons()

    def resources(self, resources: Resources) -> Resources:
        if not self._is_robot:
            return resources
        stop, reasons, orders = self._announced = self._state()
        is_unused = (
            self._is_new_rover and not self._local_device.node.clients.router.has_had_program
        )
        return msgspec.structs.replace(
            resources,
            stop=stop,
            stop_reasons=reasons,
            orders=orders,
            awaits_first_agent=is_unused and stop == STOP_UNHEARD,
        )

    def problems(self) -> Iterator[ProblemFinding]:
        yield from self._idle_motors.problems(self._noun, time.monotonic())
        signal = self._signal or {}
        if why := signal.get(OPERATOR_CAUSE):
            what, do = "is stopped", "run `flockmq swarm go` to resume"
            if why == STOPPED_ALONE:
                device = self._local_device.device
                do = f"run `flockmq setting set {STOP_SETTING} null --device {device}` to resume"
            elif why != STOPPED:
                do = "wait a few seconds; if it stays stopped, run `flockmq swarm go` again"
            if not self._motors_have_stopped:
                what, why = "is told to stop", f"{why}, but the motors are not reported as stopped"
            yield ProblemFinding(STOP, f"the {self._noun} {what}", why, do, NOTE)
        elif (why := signal.get(START_CAUSE)) == SUSPENDED:
            yield ProblemFinding(
                STOP, f"the {self._noun} has stopped briefly", why, "wait a few seconds", NOTE,
                about=NO_PERMIT[1],
            )  # fmt: skip
        elif why:
            do = "run `flockmq swarm go` once it is safe to move"
            if awaited := self._keeper.awaited:
                do += f"; it is still catching up with {', '.join(awaited)}"
            elif why != NEW_BOARD:
                do += "; to let it resume unattended, write drive_alone = true at the top of device.toml"
            what = f"the {self._noun} waits for a `go`"
            yield ProblemFinding(STOP, what, why, do, NOTE, about=NO_PERMIT[1])
        elif self._movers == {_AGENT} and not self._idle_motors.are_reported and self._has_result():
            yield UNREPORTED

    def _has_result(self) -> bool:
        """Return whether a model of this device has just given a result."""
        since_ns = time.monotonic_ns() - VALID_S * 1e9
        return any(
            device == self._local_device.device and heard.heard_ns > since_ns
            for (device, _), heard in self._world.snapshot().inferences.items()
        )

    @property
    def _motors_have_stopped(self) -> bool:
        return self._movers <= self._stopped

    def _reasons(self) -> dict[str, str]:
        """Return why the robot does not follow its model, by cause."""
        motors, now_s = self._idle_motors, time.monotonic()
        reported = {MOTORS_CAUSE: motors.why(now_s), CALL_CAUSE: motors.running_call(now_s)}
        return self._permit.reasons | {cause: why for cause, why in reported.items() if why}

    def _state(self) -> tuple[str, dict[str, str], tuple[str, ...]]:
        """Return `stop`, `stop_reasons` and `orders` of the device's resources."""
        stop = STOP_OFF
        if self._permit.was_stopped:
            stop = STOP_ON if self._motors_have_stopped else STOP_UNHEARD
        reasons = {cause: why[:TEXT_CHARACTERS_MAX] for cause, why in self._reasons().items()}
        return stop, reasons, self._keeper.orders

    def _on_stop(self, stop: StopEvent) -> None:
        if stop.cause == MODEL_CAUSE:
            self._permit.sensors = stop.why
            self._publish()

    def _on_motors(self, message: Delivered, _: object) -> None:
        if message.rebuild:
            return
        try:
            motors = msgspec.json.decode(message.payload, type=MotorsReport)
        except (ValueError, RecursionError) as error:
            logger.warning("%s: %s is ignored: %s", self._local_device.device, MOTORS_TOPIC, error)
            return
        meant = self._movers.intersection(
            motors.commands or (self._movers if len(self._movers) == 1 else [_AGENT])
        )
        if not meant:
            logger.warning(
                '%s: a report on %s names none of the commands; add "commands" with some of %s',
                self._local_device.device,
                MOTORS_TOPIC,
                sorted(self._movers - {_AGENT}),
            )
        if motors.stopped:
            self._stopped |= meant
        else:
            self._stopped -= meant or self._movers
        if not motors.commands:
            self._permit.awaits_joystick = motors.awaits_joystick
            self._idle_motors.note(motors, time.monotonic(), is_held=bool(self._permit.reasons))
        self._publish()

    def _publish(self) -> None:
        if not self._is_started:
            return
        if not self._permit.was_stopped:
            self._stopped.clear()
        signal = self._permit.signal
        if not self._is_robot:  # nothing moves here, so only the model can lack something
            signal = {cause: why for cause, why in signal.items() if cause == MODEL_CAUSE}
        if signal != self._signal:
            before, self._signal = self._signal or {}, signal
            self._local_device.publish_local(STOP_TOPIC, signal)
            # A new cause goes first, so that the robot is never free between two of them.
            for cause in sorted((OPERATOR_CAUSE, START_CAUSE), key=lambda each: each not in signal):
                if signal.get(cause) != before.get(cause):
                    self._emit(StopEvent(cause, signal.get(cause, "")))
        self._changed.set()

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(self._local_device.node.seconds_to_tick(REPEAT_S))
            self._emit(MotionEvent())
            self._local_device.publish_local(STOP_TOPIC, self._signal or {})
            if self._is_robot and self._state() != self._announced:  # a report has expired
                self._changed.set()

    async def _announce(self) -> None:
        while True:
            await self._changed.wait()
            await asyncio.sleep(ANNOUNCE_S)
            self._changed.clear()
            if self._state() != self._announced:
                self._emit(ResourcesChangedEvent())
