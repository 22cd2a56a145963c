"""Runs the city's devices, injects the faults, and tells the recorder about both.

If `revive` is set, the user may kill a device too; this is recorded as a fault, and the device restarts after OUTAGE_S.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from flockmq.cli.apps.city.operator import DemoOperator
from flockmq.cli.apps.city.plan import (
    CUT_OFF,
    KILLED,
    MODEL,
    OPERATOR,
    SITE,
    DevicePlan,
)
from flockmq.cli.apps.demo.device_messages import (
    CommandResult,
    EventPublished,
    GetClock,
    GetDigest,
    GetStatus,
    PublishModel,
    StopSensors,
)
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.cli.apps.demo.fleet.process_group import POLL_S, ProcessGroup
from flockmq.cli.apps.demo.scenario import OUTAGE_S, ScenarioAction

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.cli.apps.city.measure.ledger import EventLedger, FaultRecord
    from flockmq.cli.apps.city.measure.recorder import Recorder


class DeviceFleet:
    """The processes of all devices.

    Args:
        plans: The devices.
        directory: An empty directory for all files.
        recorder: Receives the devices' records.
        speed: Trace seconds per second.
        started_ms: Wall time at which the trace was at second 0.
        revive: Whether the demo is interactive: devices serve web pages, and restart if the user kills them.
        in_stages: Whether three devices share one model.
    """

    def __init__(
        self,
        plans: tuple[DevicePlan, ...],
        directory: Path,
        recorder: Recorder,
        *,
        speed: float,
        started_ms: int,
        revive: bool = False,
        in_stages: bool = False,
    ) -> None:
        self._recorder = recorder
        self._ledger: EventLedger = recorder.ledger
        self._names = tuple(plan.name for plan in plans)
        self._group = ProcessGroup(self._names, directory)
        self._fault: FaultRecord | None = None
        self._revive = revive
        self._restart_queue: dict[str, FaultRecord] = {}
        """Devices to restart OUTAGE_S after their fault began."""
        make_fleet(directory, SITE, self._names)
        self.drills = self._group.drills
        """Fault-injection requests that operators have made on the devices' web pages."""
        self.first_version = "2" if in_stages else "1"
        """The initial model version. Only version 2 is cut into stages."""
        self._operator = DemoOperator(identity_of(directory, DESK), SITE)
        for plan in plans:
            state = directory / plan.name
            state.mkdir()
            identity = identity_of(directory, plan.name)
            toml = plan.toml(
                state,
                identity,
                speed=speed,
                started_ms=started_ms,
                operator=identity_of(directory, DESK) if revive else None,
                in_stages=in_stages,
            )
            (directory / f"{plan.name}.toml").write_text(toml)

    @property
    def fault(self) -> str | None:
        """The kind of the current fault, if any."""
        return None if self._fault is None else self._fault.kind

    @property
    def killed(self) -> frozenset[str]:
        """The devices that are down."""
        return frozenset(self._names) - self._group.running.keys()

    @property
    def all_back(self) -> bool:
        """Whether all started devices are ready, including those that the user killed."""
        return not self._restart_queue and self._group.running.keys() <= self._recorder.ready

    def pids(self) -> dict[str, int]:
        """Return the process id of each running device."""
        return self._group.pids()

    # Processes.

    def start(self) -> None:
        """Start all devices at the same time."""
        self._group.start(*self._names)

    async def watch(self) -> None:
        """Read the devices' records until cancelled.

        Raises:
            DeviceStartError: A device cannot start.
            DeviceExitedError: A device ended by itself.
        """
        while True:
            received = self._group.poll()
            # Handle `EventPublished` first: other devices may report an event before its publisher's line is read.
            received.sort(key=lambda item: not isinstance(item[1], EventPublished))
            for name, record in received:
                self._recorder.record(name, record)
            for name in self._group.killed_by_user(is_allowed=self._revive):
                self._restart_queue[name] = self._kill(name)
            self._restart_due(time.monotonic_ns())
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        """Stop all devices, and kill those that do not stop."""
        await self._group.stop()

    # Commands.

    async def publish_model(self, device: str, version: str) -> None:
        """Publish a model version through a device, as an operator."""
        signed = self._operator.signed(MODEL, version).decode()
        await self._group.running[device].ask(PublishModel, signed=signed)

    async def stop_sensors(self) -> None:
        """Stop the sensors of all devices."""
        await self._group.ask_all(StopSensors)

    async def reports(self) -> dict[str, dict[str, Any]]:
        """Return the status of each ready device, omitting devices that are killed meanwhile."""
        up = [p for name, p in self._group.running.items() if name in self._recorder.ready]
        answers = await asyncio.gather(*(p.ask(GetStatus) for p in up), return_exceptions=True)
        return {
            process.name: answer.value
            for process, answer in zip(up, answers, strict=True)
            if isinstance(answer, CommandResult)
        }

    async def digests(self) -> dict[str, str]:
        """Return the digest of each device's world, all at the same hybrid time."""
        clocks = await self._group.ask_all(GetClock)
        clock = max(answer.value for answer in clocks.values())
        answers = await self._group.ask_all(GetDigest, clock=clock)
        return {name: answer.value for name, answer in answers.items()}

    # Faults.

    async def perform(self, act: ScenarioAction) -> None:
        """Carry out a step of the scenario."""
        match act:
            case ScenarioAction.KILL:
                self._fault = self._kill(KILLED)
            case ScenarioAction.START_AGAIN:
                self._end_fault(time.monotonic_ns())
                self._group.start(KILLED)
            case ScenarioAction.NEW_MODEL:
                await self.publish_model(OPERATOR, "2")
            case ScenarioAction.CUT:
                self._fault = self._ledger.cut(CUT_OFF, time.monotonic_ns())
                await self._group.cut(CUT_OFF)
            case ScenarioAction.HEAL:
                self._end_fault(await self._group.heal())

    def crash(self, name: str) -> None:
        """Kill a device as the user would; it restarts after OUTAGE_S."""
        self._group.crash(name)

    def _kill(self, name: str) -> FaultRecord:
        begin_ns = time.monotonic_ns()
        for record in self._group.kill(name):
            self._recorder.record(name, record)
        self._recorder.forget(name)
        return self._ledger.killed(name, begin_ns)

    def _restart_due(self, now_ns: int) -> None:
        """Restart the devices that the user killed at least OUTAGE_S ago."""
        for name, fault in list(self._restart_queue.items()):
            if now_ns - fault.window.begin_ns >= OUTAGE_S * 1e9:
                del self._restart_queue[name]
                self._ledger.end_fault(fault, now_ns)
                self._group.start(name)

    def _end_fault(self, at_ns: int) -> None:
        assert self._fault is not None, "there is a fault"
        self._ledger.end_fault(self._fault, at_ns)
        self._fault = None
