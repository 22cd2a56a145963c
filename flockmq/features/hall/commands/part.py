"""The part that turns the results of a device's curves and model into its commands, and reports on them.

Each command that leaves the device also has a will, which the neighbours publish if the device is lost. With
`safe` it has the safest value, since a replica of the will cannot keep up with the results. The will of a
`[command.pause]` is its pause.

A command may use a result only if the scans behind the model's inputs are fresh enough. This part checks that while the
worker is still computing, so the command is sent as soon as the result arrives, and needs no correction. Only the
published result needs the exact age of the inputs, so that is computed after the command is sent.
bench/warehouse/scan_path.py counts the bytecodes between a scan and its command.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq.features.hall.commands.command import Command
from flockmq.features.hall.commands.curve_runner import CurveRunner
from flockmq.features.hall.commands.outputs import OutputMismatchError, find_output
from flockmq.features.hall.commands.problems import CommandProblems
from flockmq.features.hall.commands.safety_keys import missing_safety_keys
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.local_topics import MODEL_CAUSE
from flockmq_agent.contract.payloads.resources import STOP_ON, STOP_UNHEARD
from flockmq_agent.core.config.own_sensors import own_sensors
from flockmq_agent.core.optional_names.commands import curve_warning
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    BatchEvent,
    CommandPublishedEvent,
    MotionEvent,
    NoResultEvent,
    Origin,
    ReleasedEvent,
    ResourcesChangedEvent,
    ResultEvent,
    SightEvent,
    StopEvent,
)
from flockmq_agent.core.parts.protocols import RunsModel
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.mqtt import client_packets
from flockmq_broker.api.node import with_expiry
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq.features.hall.commands.outputs import OutputPosition
    from flockmq.features.hall.commands.pauser import Pauser
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_broker.api.node import RegisteredWill

logger = get_logger(__name__)

ANNOUNCE_S: Final = 0.25
"""Minimum time between two `Resources` messages that a switch to or from a fallback causes."""
STOP_FRACTION: Final = 0.01
"""The fraction of a command's range that the history counts as a stop. A model or a curve rarely gives exactly 0."""
WILL_KEEP_ALIVE_S: Final = 1
"""The shortest that MQTT allows, so that neighbours publish the will as soon as they can."""


class CommandsPart(Part):
    """The commands of a device with `[[command]]`. Raises ConfigError if one lacks a key that makes it safe."""

    def __init__(self, context: PartContext) -> None:
        config = context.config
        self._node, self._emit = context.node, context.parts.emit
        self._switched = asyncio.Event()
        tables = [table.for_device(context.local_device.device) for table in config.command]
        for table in tables:
            for problem in missing_safety_keys(table, config):
                raise ConfigError(f"[[command]] {table.topic!r}: {problem}")
        blind_cameras = context.local_device.blind_cameras
        self._commands = [
            Command(table, config.floor, context.world, blind_cameras, self._node)
            for table in tables
        ]
        for table in tables:
            self._node.leased_topics.own(table.topic, is_exclusive=bool(table.safe))
            if warning := curve_warning(table):
                logger.warning("[[command]] %s: %s", table.topic, warning)
        self._holds: dict[str, str] = {}
        """By cause: why the robot has no permit; empty once that cause has ended."""
        self._wills: list[RegisteredWill] = []
        self._curves = [
            CurveRunner(
                command,
                context.world,
                own_sensors(config, command.config.age_max_ms),
                blind_cameras,
            )
            for command in self._commands
            if command.config.curve
        ]
        self._pausers: list[Pauser] = []
        self._problems: list[CommandProblems] = []
        for command in self._commands:
            pauser = _pauser_for(command, context) if command.config.pause else None
            problems = CommandProblems(
                command, context.local_device.device, pauser.latch if pauser else None
            )
            self._pausers += [pauser] if pauser else []
            self._problems.append(problems)
            command.before_deciding = partial(self._emit, MotionEvent())
            command.on_switch = self._switched.set
            command.on_publish.append(partial(_note_problems, problems))
            command.on_publish.append(partial(self._tell_history, command, pauser))
        for pauser in self._pausers:
            pauser.on_report = self._switched.set
        self._has_agent = bool(config.swarm)
        self._of_model = [command for command in self._commands if not command.config.curve]
        self._positions: dict[str, tuple[Sequence[TensorInfo], OutputPosition]] = {}
        """By `output`: the outputs of the model that gave the last result, and where the number is in them."""
        if self._of_model:
            model = context.parts.require(RunsModel)
            model.require_outputs(self._describe_mismatch)
            model.check_meanwhile(self._check_ground)

    def listens(self) -> Listeners:
        return {
            BatchEvent: self._on_batch,
            ResultEvent: self._on_result,
            NoResultEvent: self._on_failure,
            ReleasedEvent: self._on_release,
            SightEvent: self._on_sight,
            StopEvent: self._on_stop,
            **dict.fromkeys(("tracks", "sensor"), self._on_observation),
        }

    async def start(self) -> None:
        for number, command in enumerate(self._commands):
            command.start()
            will = command.payload(command.settings.safest)
            self._hold_will(f"@command-{number}", command.config.topic, will)
        for number, pauser in enumerate(self._pausers):
            self._hold_will(f"@pause-{number}", pauser.topic, pauser.will_payload)

    def runs(self) -> PartTasks:
        return {
            "commands": self._announce_switches,
            **{
                f"curve {number}": curve.trigger.run for number, curve in enumerate(self._curves, 1)
            },
            **{f"pause {pauser.topic}": pauser.run for pauser in self._pausers},
        }

    async def stop(self) -> None:
        self._stop_commands()
        for will in self._wills:
            self._node.clients.wills.discard(will)
        await asyncio.gather(*(pauser.stop() for pauser in self._pausers))

    def report(self, report: dict[str, Any]) -> None:
        report["commands"] = [command.status for command in self._commands]

    def resources(self, resources: Resources) -> Resources:
        statuses = tuple(command.status for command in self._commands)
        stop, paused = resources.stop, sum(bool(each.latch.reported) for each in self._pausers)
        if stop == STOP_UNHEARD and paused == len(self._commands) and not self._has_agent:
            stop = STOP_ON  # each machine has reported its pause
        return msgspec.structs.replace(resources, commands=statuses, stop=stop)

    def problems(self) -> Iterator[ProblemFinding]:
        for pauser in self._pausers:
            yield from pauser.problems()
        for command, problems in zip(self._commands, self._problems, strict=True):
            topic = command.config.topic
            yield from problems.problems(time.monotonic_ns())
            if writers := self._node.leased_topics.other_writers(topic):
                do = "stop them, or give each command a topic of its own, as in robots/{device}/speed"
                if not command.config.safe:
                    do += "; with safe in [[command]], no other message reaches the controller"
                yield ProblemFinding(
                    "command_writer",
                    f"other publishers write to {topic}",
                    ", ".join(writers),
                    do,
                    about=topic,
                )

    def _hold_will(self, session: str, topic: str, payload: bytes) -> None:
        """Replace the will that a killed run may have left under this name."""
        wills = self._node.clients.wills
        wills.client_returned(session, same_session=False)
        if not topic.startswith("local/"):
            will = client_packets.Will(topic, payload, 0, retained=False, properties=with_expiry(1))
            self._wills.append(wills.register(session, self._node.device, will, WILL_KEEP_ALIVE_S))

    def _on_batch(self, _: BatchEvent) -> None:
        for runner in self._curves:
            runner.trigger.hear()

    def _tell_history(self, command: Command, pauser: Pauser | None, value: float) -> None:
        config, why = command.config, command.decision.why
        stop_value = command.settings.safest if config.safe else 0
        span = 0 if config.min is None or config.max is None else config.max - config.min
        is_stop = (
            pauser.latch.is_wanted if pauser else abs(value - stop_value) <= span * STOP_FRACTION
        )
        if is_stop and command.decision.step_ns < math.inf:
            return  # the first steps of a gradual rise are no new stop
        self._emit(
            CommandPublishedEvent(
                config.topic, value, why, is_stop, config.age_max_ms, command.origin
            )
        )

    def _on_release(self, _: ReleasedEvent) -> None:
        for command in self._commands:
            command.release()

    def _on_sight(self, _: SightEvent) -> None:
        for command in self._commands:
            command.on_sight()

    def _on_stop(self, stop: StopEvent) -> None:
        if stop.cause != MODEL_CAUSE:  # each command checks its own evidence
            self._holds[stop.cause] = stop.why
            for command in self._commands:
                command.hold(next(filter(None, self._holds.values()), ""))

    def _check_ground(self, basis: FloorBasis) -> None:
        for command in self._of_model:
            command.check_ground(basis)

    def _on_result(self, result: ResultEvent) -> None:
        origin = Origin(
            result.captured_ns,
            result.filled_ns,
            result.basis,
            result.model,
            result.inputs,
            result.lacks,
        )
        for command in self._of_model:
            try:
                value = self._position_of(command.config.output, result.tensors).read(result)
            except OutputMismatchError as error:
                command.on_failure(str(error))
            else:
                command.on_value(value, origin)

    def _position_of(self, output: str, tensors: Sequence[TensorInfo]) -> OutputPosition:
        if output not in self._positions or self._positions[output][0] is not tensors:
            self._positions[output] = tensors, find_output(output, tensors)
        return self._positions[output][1]

    def _on_failure(self, failure: NoResultEvent) -> None:
        for command in self._of_model:
            command.on_failure(f"the model gives no result: {failure.reason}")

    def _on_observation(self, *_: object) -> None:
        for command in self._commands:
            command.on_observation()

    def _describe_mismatch(self, tensors: Sequence[TensorInfo]) -> str:
        """Return why a model with these outputs cannot give the commands; empty if it can."""
        for command in self._of_model:
            try:
                find_output(command.config.output, tensors)
            except OutputMismatchError as error:
                return f"[[command]] {command.config.topic}: {error}"
        return ""

    async def _announce_switches(self) -> None:
        """Tell other devices of each switch. The cancellation of this task is the first sign that the device stops."""
        try:
            while True:
                await self._switched.wait()
                self._switched.clear()
                self._emit(ResourcesChangedEvent())
                await asyncio.sleep(ANNOUNCE_S)
        finally:
            self._stop_commands()

    def _stop_commands(self) -> None:
        for command in self._commands:
            command.stop()


def _note_problems(problems: CommandProblems, _: float) -> None:
    problems.note(time.monotonic_ns())


def _pauser_for(command: Command, context: PartContext) -> Pauser:
    from flockmq.features.hall.commands.pauser import Pauser  # noqa: PLC0415 - few devices need it

    pauser = Pauser(command.config, context.node, Path(context.config.state))
    command.on_publish.append(pauser.on_value)
    return pauser
