"""The processes of a demo's devices: starts, polls, kills and stops them, and cuts the network between them.

A kill is SIGKILL to the device's process only. A partition makes each device block the devices on the other side, all
at the same time; it ends when the last device has confirmed that it has unblocked them.

Callers poll every POLL_S, because reading records as they arrive would take a full core from the devices.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.demo.device_messages import (
    AllowPeers,
    BlockPeers,
    Command,
    CommandResult,
    FaultRequested,
    Record,
    StartFailed,
)
from flockmq.cli.apps.demo.fleet.device_process import DeviceProcess
from flockmq_agent.contract.operating_system import require_linux
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

POLL_S: Final = 0.02
DRILLS_MAX: Final = 8
"""Maximum queued fault-injection requests. Further requests are ignored; nobody clicks that fast."""


class DeviceStartError(FlockmqError):
    """A device cannot start. The message is the device's own."""


class DeviceExitedError(FlockmqError):
    """A device's process exited unexpectedly."""


class ProcessGroup:
    """The processes of all devices.

    Args:
        names: The devices.
        directory: The folder with `{name}.toml` of each device. It also receives their logs.
        modules: A further folder from which the devices can import modules.
    """

    def __init__(
        self, names: tuple[str, ...], directory: Path, modules: Path | None = None
    ) -> None:
        require_linux("running a fleet on this machine")
        self.names = names
        self._directory = directory
        self._modules = modules
        self.running: dict[str, DeviceProcess] = {}
        self.drills: asyncio.Queue[FaultRequested] = asyncio.Queue(DRILLS_MAX)
        """Fault-injection requests that operators have made on the devices' web pages."""

    def pids(self) -> dict[str, int]:
        """Return the process id of each running device."""
        return {name: process.pid for name, process in self.running.items()}

    def start(self, *names: str) -> None:
        """Start devices, all at the same time."""
        for name in names:
            config = self._directory / f"{name}.toml"
            self.running[name] = DeviceProcess(name, config, self.log(name), self._modules)

    def log(self, name: str) -> Path:
        """Return the file with a device's warnings."""
        return self._directory / f"{name}.log"

    def poll(self) -> list[tuple[str, Record]]:
        """Return the new records, each with its device. Requests of operators go to `drills`.

        Raises:
            DeviceStartError: A device cannot start.
        """
        received: list[tuple[str, Record]] = []
        for name, process in self.running.items():
            for record in process.drain():
                if isinstance(record, StartFailed):
                    raise DeviceStartError(f"{name} cannot start: {record.reason}")
                if isinstance(record, FaultRequested):
                    with contextlib.suppress(asyncio.QueueFull):
                        self.drills.put_nowait(record)
                else:
                    received.append((name, record))
        return received

    def killed_by_user(self, *, is_allowed: bool) -> list[str]:
        """Return the devices that were killed from outside, and for which `kill` has not been called yet.

        Raises:
            DeviceExitedError: A device ended by itself, or was killed although that is not allowed.
        """
        killed = []
        for name, process in self.running.items():
            if process.was_killed and is_allowed:
                killed.append(name)
            elif process.ended_unexpectedly:
                raise DeviceExitedError(f"{name} exited unexpectedly: {process.explain_end()}")
        return killed

    def crash(self, name: str) -> None:
        """Kill a device as the user would, if it runs."""
        if name in self.running:
            self.running[name].crash()

    def kill(self, name: str) -> list[Record]:
        """Kill a device, and return its last records."""
        return self.running.pop(name).kill()

    async def cut(self, side: Collection[str]) -> None:
        """Cut the network between these devices and the others."""

        def beyond(name: str) -> tuple[str, ...]:
            return tuple(peer for peer in self.names if (peer in side) != (name in side))

        await asyncio.gather(
            *(process.ask(BlockPeers, peers=beyond(name)) for name, process in self.running.items())
        )

    async def heal(self) -> int:
        """End the partition, and return when the last device did so, in monotonic nanoseconds."""
        return max(answer.at_ns for answer in (await self.ask_all(AllowPeers)).values())

    async def ask_all(self, make: type[Command], **fields: Any) -> dict[str, CommandResult]:
        """Send a command to all running devices, and return their results by name."""
        processes = list(self.running.items())
        answers = await asyncio.gather(*(process.ask(make, **fields) for _, process in processes))
        return {name: answer for (name, _), answer in zip(processes, answers, strict=True)}

    async def stop(self) -> None:
        """Stop all devices, and kill those that do not stop."""
        processes = list(self.running.values())
        try:
            for process in processes:
                process.request_stop()
            await asyncio.gather(*(process.wait_stopped() for process in processes))
        finally:
            for process in processes:
                process.kill_all()
