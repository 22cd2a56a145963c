"""The part that turns the results of a device's model into its commands, and reports on them.

Each command that leaves the device also has a will with its fallback. Devices of this release need none, since they
fall back when a lease ends; the will reaches the subscribers of earlier releases.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.actions.commands.command import Command
from flockmq_agent.actions.commands.observers import RequiredObservers
from flockmq_agent.actions.commands.outputs import OutputMismatchError, find_output
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import NoResultEvent, ResourcesChangedEvent, ResultEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.mqtt import client_packets
from flockmq_broker.api.node import with_expiry

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.node import HeldWill

__all__ = ["CommandsPart"]

LASTS_S: Final = 3.0
"""A fallback is a problem once it has lasted this long. A shorter one, as when a radio stalls, is only counted."""
START_S: Final = 10.0
"""The time that replaces LASTS_S after the start, while the model loads and the observers are found."""
ANNOUNCE_S: Final = 0.25
"""Minimum time between two `Resources` messages that a switch to or from a fallback causes."""
WILL_KEEP_ALIVE_S: Final = 1
"""The shortest that MQTT allows, so that neighbours publish the will as soon as they can."""


class CommandsPart(Part):
    """The commands of a device with `[[command]]`."""

    def __init__(self, context: PartContext) -> None:
        config = context.config
        self._node, self._emit = context.node, context.parts.emit
        self._switched = asyncio.Event()
        frame = None if config.floor is None else config.floor.frame
        reading = config.floor and config.floor.pose_reading
        self._pose = f"{context.here.device}/{reading}" if reading else ""
        self._commands = [
            Command(
                each,
                RequiredObservers(
                    each.requires, each.age_max_ms * 1_000_000, context.world, frame, self._pose
                ),
                context.node,
                self._switched.set,
            )
            for each in config.command
        ]
        self._wills: list[HeldWill] = []
        context.parts.get("inference").require_outputs(self._describe_misfit)

    def listens(self) -> Listeners:
        listeners: dict[Any, Any] = {ResultEvent: self._on_result, NoResultEvent: self._on_failure}
        if self._pose or any(command.config.requires for command in self._commands):
            listeners |= dict.fromkeys(("tracks", "sensor"), self._on_observation)
        return listeners

    async def start(self) -> None:
        wills = self._node.clients.wills
        for number, command in enumerate(self._commands):
            command.start()
            session = (
                f"@command-{number}"  # a run that was killed has left its will under this name
            )
            wills.client_returned(session, same_session=False)
            topic = command.config.topic
            if not topic.startswith("local/"):
                will = client_packets.Will(
                    topic, command.fallback_payload, 0, retained=False, properties=with_expiry(1)
                )
                self._wills.append(wills.hold(session, self._node.device, will, WILL_KEEP_ALIVE_S))

    def runs(self) -> PartTasks:
        return {"commands": self._announce_switches}

    async def stop(self) -> None:
        self._stop_commands()
        for will in self._wills:
            self._node.clients.wills.discard(will)

    def report(self, report: dict[str, Any]) -> None:
        report["commands"] = [command.status for command in self._commands]

    def resources(self, resources: Resources) -> Resources:
        statuses = tuple(command.status for command in self._commands)
        return msgspec.structs.replace(resources, commands=statuses)

    def problems(self) -> Iterator[ProblemFinding]:
        for command in self._commands:
            status = command.status
            if not status.why:
                continue
            do = "see the model's state in `flockmq status`, and output and age_max_ms in [[command]]"
            if command.missing_observers:
                do = "check these devices, their sensors and the network, and requires in [[command]]"
            yield ProblemFinding(
                "command", f"{status.topic} has its fallback, {status.value:g}", status.why, do,
                about=status.topic, for_s=(time.monotonic_ns() - command.fallback_since_ns) / 1e9,
                after_s=LASTS_S if status.fallbacks else START_S,
            )  # fmt: skip

    def _on_result(self, result: ResultEvent) -> None:
        for command in self._commands:
            command.on_result(result)

    def _on_failure(self, failure: NoResultEvent) -> None:
        for command in self._commands:
            command.fall_back(f"the model gives no result: {failure.reason}")

    def _on_observation(self, *_: object) -> None:
        for command in self._commands:
            command.on_observation()

    def _describe_misfit(self, tensors: Sequence[TensorInfo]) -> str:
        """Return why a model with these outputs cannot give the commands; empty if it can."""
        for command in self._commands:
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
