"""The part that tells a device's `Permit` what is known, and retains its reasons on `local/flockmq/stop`.

Without this signal, an agent could only wait until the model's next result is overdue. The agent answers on
`local/flockmq/motors`, and the device passes that on to the fleet, by which `flockmq swarm stop` knows that the motors
have stopped.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.catch_up import ALONE
from flockmq_agent.contract.local_topics import (
    MODEL_CAUSE,
    MOTORS_TOPIC,
    OPERATOR_CAUSE,
    START_CAUSE,
    STOP_TOPIC,
)
from flockmq_agent.contract.payloads.problem import NOTE, TEXT_CHARACTERS_MAX
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON, STOP_UNHEARD
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ResourcesChangedEvent, StopEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.stop_signal.operators import OperatorWatch
from flockmq_agent.fleet.stop_signal.permit import STOPPED, UNINFORMED, Permit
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
_AGENT: Final = ""
"""Stands for a swarm's agent among the topics of a device's commands."""


class _Motors(msgspec.Struct):
    """An agent's message on MOTORS_TOPIC."""

    stopped: bool
    awaits_joystick: bool = False
    commands: tuple[str, ...] = ()
    """The topics of the commands whose motors are meant; empty for those of a swarm's agent, or of the only command."""


class StopSignalPart(Part):
    """The stop signal of a device."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._emit = context.parts.emit
        config = context.config
        self._world = context.world
        self._is_robot = config.is_robot
        self._is_new_rover = context.node.joining and not config.command
        self._noun = "rover" if config.swarm else "robot"
        self._permit = Permit("", drives_alone=config.drive_alone)
        self._watch = (
            OperatorWatch(context, self._permit, self._publish) if self._is_robot else None
        )
        self._signal: dict[str, str] | None = None
        self._movers = {command.for_device(config.device).topic for command in config.command}
        """What moves something on this device. Each must report that its motors have stopped."""
        if config.swarm:
            self._movers.add(_AGENT)
        self._stopped: set[str] = set()
        self._announced = self._state()
        self._changed = asyncio.Event()

    def listens(self) -> Listeners:
        if self._watch is None:
            return {StopEvent: self._on_stop}
        return {StopEvent: self._on_stop, "local": self._on_local, **self._watch.listens()}

    async def start(self) -> None:
        self._signal = None
        self._publish()
        if self._watch is not None:
            self._watch.start()

    def runs(self) -> PartTasks:
        return {} if self._watch is None else {"stop signal": self._announce, **self._watch.runs()}

    def report(self, report: dict[str, Any]) -> None:
        if self._is_robot:
            report["stop_reasons"] = self._permit.reasons

    def resources(self, resources: Resources) -> Resources:
        if not self._is_robot:
            return resources
        stop, reasons = self._announced = self._state()
        is_unused = (
            self._is_new_rover and not self._local_device.node.clients.router.has_had_program
        )
        return msgspec.structs.replace(
            resources,
            stop=stop,
            stop_reasons=reasons,
            awaits_first_agent=is_unused and stop == STOP_UNHEARD,
        )

    def problems(self) -> Iterator[ProblemFinding]:
        if self._permit.operators == STOPPED:
            do = "run `flockmq swarm go` to resume"
            what, why = "is stopped", STOPPED
            if not self._motors_have_stopped:
                what, why = "is told to stop", f"{why}, but the motors are not reported as stopped"
            yield ProblemFinding("stop", f"the {self._noun} {what}", why, do, NOTE)
        elif self._permit.operators == UNINFORMED and self._world.catch_up == ALONE:
            yield ProblemFinding(
                "stop", f"the {self._noun} waits for its fleet", UNINFORMED,
                "switch on another device, or run `flockmq swarm go` at this one; to let it start alone, write "
                "drive_alone = true at the top of device.toml", NOTE,
            )  # fmt: skip

    @property
    def _motors_have_stopped(self) -> bool:
        return self._movers <= self._stopped

    def _state(self) -> tuple[str, dict[str, str]]:
        """Return `stop` and `stop_reasons` of the device's resources."""
        stop = STOP_OFF
        if self._permit.operators == STOPPED:
            stop = STOP_ON if self._motors_have_stopped else STOP_UNHEARD
        reasons = self._permit.reasons.items()
        return stop, {cause: why[:TEXT_CHARACTERS_MAX] for cause, why in reasons}

    def _on_stop(self, stop: StopEvent) -> None:
        if stop.cause == MODEL_CAUSE:
            self._permit.sensors = stop.why
            self._publish()

    def _on_local(self, message: Delivered, _: object) -> None:
        if message.topic != MOTORS_TOPIC or message.rebuild:
            return
        try:
            motors = msgspec.json.decode(message.payload, type=_Motors)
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
        self._publish()

    def _publish(self) -> None:
        if self._permit.operators != STOPPED:
            self._stopped.clear()
        if (signal := self._permit.signal) != self._signal:
            before, self._signal = self._signal or {}, signal
            self._local_device.publish_local(STOP_TOPIC, signal)
            # A new cause goes first, so that the robot is never free between two of them.
            for cause in sorted((OPERATOR_CAUSE, START_CAUSE), key=lambda each: each not in signal):
                if signal.get(cause) != before.get(cause):
                    self._emit(StopEvent(cause, signal.get(cause, "")))
        self._changed.set()

    async def _announce(self) -> None:
        while True:
            await self._changed.wait()
            await asyncio.sleep(ANNOUNCE_S)
            self._changed.clear()
            if self._state() != self._announced:
                self._emit(ResourcesChangedEvent())
