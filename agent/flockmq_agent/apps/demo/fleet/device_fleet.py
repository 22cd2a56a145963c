"""Runs the demo's devices in processes, and injects the faults.

A kill is SIGKILL to the device's process only. A partition makes each device block its neighbours on the other side,
all at the same time; it ends when the last device has confirmed that it has unblocked them. If `revive` is set, the
user may kill a device too; this is recorded as a fault, and the device restarts after OUTAGE_S.

Records are polled every POLL_S, because reading them as they arrive would take a full core from the devices. If a
device cannot start, or exits unexpectedly, `watch` raises an exception.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.apps.demo.device_messages import (
    AllowPeers,
    BlockPeers,
    Command,
    CommandResult,
    EventPublished,
    FaultRequested,
    GetClock,
    GetDigest,
    GetStatus,
    PublishModel,
    StartFailed,
    StopSensors,
)
from flockmq_agent.apps.demo.fleet.device_process import DeviceProcess
from flockmq_agent.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.apps.demo.fleet.operator import DemoOperator
from flockmq_agent.apps.demo.plan import (
    CUT_OFF,
    KILLED,
    MODEL,
    OPERATOR,
    SITE,
    DevicePlan,
    neighbours_of,
)
from flockmq_agent.apps.demo.scenario import OUTAGE_S, ScenarioAction
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_agent.apps.demo.measure.ledger import EventLedger, FaultRecord
    from flockmq_agent.apps.demo.measure.recorder import Recorder

__all__ = ["DeviceExitedError", "DeviceFleet", "DeviceStartError"]

POLL_S: Final = 0.02
DRILLS_MAX: Final = 8
"""Maximum queued fault-injection requests. Further requests are ignored; nobody clicks that fast."""


class DeviceStartError(FlockmqError):
    """A device cannot start. The message is the device's own."""


class DeviceExitedError(FlockmqError):
    """A device's process exited unexpectedly."""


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
        self._directory = directory
        self._processes: dict[str, DeviceProcess] = {}
        self._names = tuple(plan.name for plan in plans)
        self._fault: FaultRecord | None = None
        self._revive = revive
        self._restart_queue: dict[str, FaultRecord] = {}
        """Devices to restart OUTAGE_S after their fault began."""
        make_fleet(directory, SITE, self._names)
        self.drills: asyncio.Queue[FaultRequested] = asyncio.Queue(DRILLS_MAX)
        """Fault-injection requests that operators have made on the devices' web pages."""
        self._version = ""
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
                has_page=revive,
                in_stages=in_stages,
            )
            self._config(plan.name).write_text(toml)

    @property
    def fault(self) -> str | None:
        """The kind of the current fault, if any."""
        return None if self._fault is None else self._fault.kind

    @property
    def killed(self) -> frozenset[str]:
        """The devices that are down."""
        return frozenset(self._names) - self._processes.keys()

    @property
    def all_back(self) -> bool:
        """Whether all started devices are ready, including those that the user killed."""
        return not self._restart_queue and self._processes.keys() <= self._recorder.ready

    def pids(self) -> dict[str, int]:
        """Return the process id of each running device."""
        return {name: process.pid for name, process in self._processes.items()}

    # Processes.

    def start(self) -> None:
        """Start all devices at the same time."""
        for name in self._names:
            self._start(name)

    async def watch(self) -> None:
        """Read the devices' records until cancelled.

        Raises:
            CannotStart: A device cannot start.
            DeviceEnded: A device ended by itself.
        """
        while True:
            processes = list(self._processes.values())
            received = [
                (process.name, record) for process in processes for record in process.drain()
            ]
            # Handle `EventPublished` first: other devices may report an event before its publisher's line is read.
            received.sort(key=lambda item: not isinstance(item[1], EventPublished))
            for name, record in received:
                if isinstance(record, StartFailed):
                    raise DeviceStartError(f"{name} cannot start: {record.reason}")
                if isinstance(record, FaultRequested):
                    with contextlib.suppress(asyncio.QueueFull):
                        self.drills.put_nowait(record)
                else:
                    self._recorder.record(name, record)
            for process in processes:
                if process.was_killed and self._revive:
                    self._restart_queue[process.name] = self._kill(process.name)
                elif process.ended_unexpectedly:
                    raise DeviceExitedError(
                        f"{process.name} ended unexpectedly: {process.explain_end()}"
                    )
            self._restart_due(time.monotonic_ns())
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        """Stop all devices, and kill those that do not stop."""
        processes = list(self._processes.values())
        try:
            for process in processes:
                process.request_stop()
            await asyncio.gather(*(process.wait_stopped() for process in processes))
        finally:
            for process in processes:
                process.kill_all()

    # Commands.

    async def publish_model(self, device: str, version: str) -> None:
        """Publish a model version through a device, as an operator."""
        signed = self._operator.signed(MODEL, version).decode()
        await self._processes[device].ask(PublishModel, signed=signed)
        self._version = version

    async def roll_back(self) -> None:
        """Publish the model version that was current before."""
        await self.publish_model(next(iter(self._processes)), "1" if self._version == "2" else "2")

    async def stop_sensors(self) -> None:
        """Stop the sensors of all devices."""
        await self._ask_all(StopSensors)

    async def reports(self) -> dict[str, dict[str, Any]]:
        """Return the status of each ready device, omitting devices that are killed meanwhile."""
        up = [p for name, p in self._processes.items() if name in self._recorder.ready]
        answers = await asyncio.gather(*(p.ask(GetStatus) for p in up), return_exceptions=True)
        return {
            process.name: answer.value
            for process, answer in zip(up, answers, strict=True)
            if isinstance(answer, CommandResult)
        }

    async def digests(self) -> dict[str, str]:
        """Return the digest of each device's world, all at the same hybrid time."""
        clocks = await self._ask_all(GetClock)
        clock = max(answer.value for answer in clocks.values())
        answers = await self._ask_all(GetDigest, clock=clock)
        return {name: answer.value for name, answer in answers.items()}

    # Faults.

    async def perform(self, act: ScenarioAction) -> None:
        """Carry out a step of the scenario."""
        match act:
            case ScenarioAction.KILL:
                self._fault = self._kill(KILLED)
            case ScenarioAction.START_AGAIN:
                self._end_fault(time.monotonic_ns())
                self._start(KILLED)
            case ScenarioAction.NEW_MODEL:
                await self.publish_model(OPERATOR, "2")
            case ScenarioAction.CUT:
                self._fault = self._ledger.cut(CUT_OFF, time.monotonic_ns())
                await asyncio.gather(*map(self._block_peers, self._processes.values()))
            case ScenarioAction.HEAL:
                answers = await self._ask_all(AllowPeers)
                self._end_fault(max(answer.at_ns for answer in answers.values()))

    def crash(self, name: str) -> None:
        """Kill a device as the user would; it restarts after OUTAGE_S."""
        if name in self._processes:
            self._processes[name].crash()

    def _start(self, name: str) -> None:
        log = self._directory / f"{name}.log"
        self._processes[name] = DeviceProcess(name, self._config(name), log)

    def _kill(self, name: str) -> FaultRecord:
        process = self._processes.pop(name)
        begin_ns = time.monotonic_ns()
        for record in process.kill():
            self._recorder.record(name, record)
        self._recorder.forget(name)
        return self._ledger.killed(name, begin_ns)

    def _restart_due(self, now_ns: int) -> None:
        """Restart the devices that the user killed at least OUTAGE_S ago."""
        for name, fault in list(self._restart_queue.items()):
            if now_ns - fault.window.begin_ns >= OUTAGE_S * 1e9:
                del self._restart_queue[name]
                self._ledger.end_fault(fault, now_ns)
                self._start(name)

    def _end_fault(self, at_ns: int) -> None:
        assert self._fault is not None, "there is a fault"
        self._ledger.end_fault(self._fault, at_ns)
        self._fault = None

    async def _block_peers(self, process: DeviceProcess) -> None:
        side = process.name in CUT_OFF
        peers = tuple(p for p in neighbours_of(process.name) if (p in CUT_OFF) != side)
        await process.ask(BlockPeers, peers=peers)

    async def _ask_all(self, make: type[Command], **fields: Any) -> dict[str, CommandResult]:
        processes = list(self._processes.items())
        answers = await asyncio.gather(*(process.ask(make, **fields) for _, process in processes))
        return {name: answer for (name, _), answer in zip(processes, answers, strict=True)}

    def _config(self, name: str) -> Path:
        return self._directory / f"{name}.toml"
