"""The devices of a demo with a story: fresh identities, a process for each, and an operator.

The operator runs commands of `flockmq`, as a user would, so all that it publishes is signed. It also sends
the `go` after each start (`starter.py`).
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.device_messages import DeviceReady, ModelActive
from flockmq.cli.apps.demo.fleet.device_process import DeviceCommandError
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.cli.apps.demo.fleet.process_group import POLL_S, ProcessGroup
from flockmq.cli.apps.demo.ports import HOST
from flockmq.cli.apps.demo.scenario import OUTAGE_S
from flockmq.cli.apps.demo.steps import until
from flockmq_broker.api.runtime import cancel_and_wait, start_task

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

START_S: Final = 120.0
"""Timeout for starting. Five devices need ten seconds on two cores, and more under load."""
_NO_LOGIN: Final = {"FLOCKMQ_IDENTITY": "", "FLOCKMQ_USER": "", "FLOCKMQ_PASSWORD_FILE": ""}
"""Overrides the user's default credentials, which belong to a real fleet."""


async def run_flockmq(*arguments: str) -> list[str]:
    """Run `flockmq` with these arguments, and return the warnings that it has printed.

    Raises:
        DeviceCommandError: The command failed.
    """
    command = [sys.executable, "-P", "-m", "flockmq", *arguments]
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=os.environ | _NO_LOGIN,
        start_new_session=True,
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise DeviceCommandError(errors.decode(errors="replace").strip().removeprefix("flockmq: "))
    return re.findall(r"(?m)^warning: (.*)", output.decode(errors="replace"))


class OperatedFleet:
    """The devices. A subclass writes `{name}.toml` of each into the directory.

    Args:
        directory: The folder for all files.
        site: The fleet's site.
        tls_ports: By device: the port at which its neighbours and the operator connect.
        revive: Whether the user may kill a device, which then restarts after OUTAGE_S.
        modules: A further folder from which the devices can import modules.
    """

    def __init__(
        self,
        directory: Path,
        site: str,
        tls_ports: Mapping[str, int],
        *,
        revive: bool,
        modules: Path | None = None,
    ) -> None:
        self.directory = directory
        self._tls_ports = tls_ports
        self.processes = ProcessGroup(tuple(tls_ports), directory, modules)
        self.ready: set[str] = set()
        """The devices that have started."""
        self.versions: dict[str, dict[str, str]] = {}
        """By device and model: the version that runs."""
        self.versions_run: set[str] = set()
        """All versions that any device has run."""
        self._revive = revive
        self._restarts_s: dict[str, float] = {}
        """By device that the user has killed: when it restarts."""
        make_fleet(directory, site, tls_ports)

    async def run(self) -> None:
        """Start the devices and their robots, and follow them until cancelled. The caller then stops `processes`.

        Raises:
            DeviceStartError: A device cannot start.
            DeviceExitedError: A device ended by itself.
        """
        self.processes.start(*self.processes.names)
        starter = start_task(self._send_go(), "the starter")
        try:
            await self._follow_records()
        finally:
            await cancel_and_wait(starter)

    async def _send_go(self) -> None:
        from flockmq.cli.apps.demo.starter import start_robots  # noqa: PLC0415 - the devices start meanwhile

        addresses = {name: (HOST, port) for name, port in self._tls_ports.items()}
        await start_robots(addresses, identity_of(self.directory, DESK))

    async def _follow_records(self) -> None:
        while True:
            for name, record in self.processes.poll():
                if isinstance(record, DeviceReady):
                    self.ready.add(name)
                elif isinstance(record, ModelActive):
                    self.versions.setdefault(name, {})[record.name] = record.version
                    self.versions_run.add(record.version)
            for name in self.processes.killed_by_user(is_allowed=self._revive):
                self.kill(name)
                self._restarts_s[name] = time.monotonic() + OUTAGE_S
            for name in [
                name for name, at_s in self._restarts_s.items() if at_s < time.monotonic()
            ]:
                self.restart(name)
            await asyncio.sleep(POLL_S)

    def forget_processes(self) -> None:
        """Forget what the devices have reported, so that `run` can start them again after they were stopped."""
        self.ready.clear()
        self.versions.clear()
        self._restarts_s.clear()

    async def wait_until_ready(self) -> None:
        """Wait until all devices have started.

        Raises:
            DeviceCommandError: That takes too long.
        """
        names = set(self.processes.names)
        if not await until(lambda: self.ready == names, START_S):
            late = ", ".join(sorted(names - self.ready))
            raise DeviceCommandError(
                f"{late} did not start within {START_S:g} s; the machine may be too busy"
            )

    def kill(self, name: str) -> None:
        """Kill a device with SIGKILL. It stays down until `restart` is called."""
        self._restarts_s.pop(name, None)
        if name in self.processes.running:
            self.processes.kill(name)
        self.ready.discard(name)
        self.versions.pop(name, None)

    def restart(self, name: str) -> None:
        """Start a device that was killed."""
        self._restarts_s.pop(name, None)
        self.processes.start(name)

    async def operate(self, device: str, *arguments: str) -> list[str]:
        """Run `flockmq` with these arguments, as an operator who is connected to a device. Return its warnings.

        Raises:
            DeviceCommandError: The command failed.
        """
        return await run_flockmq(*arguments, *self.operator_options(device))

    def operator_options(self, device: str) -> list[str]:
        """Return the options with which a command connects to a device as the operator."""
        identity = str(identity_of(self.directory, DESK))
        return ["--host", HOST, "--port", str(self._tls_ports[device]), "--identity", identity]
