"""The hall's devices: a copy of the shipped folder with fresh identities, a process for each, and their operator.

The operator runs `flockmq hall` and `flockmq model`, as a user would, so the hall and each version are signed.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from flockmq_agent.apps.demo.device_messages import DeviceReady, ModelActive
from flockmq_agent.apps.demo.fleet.device_process import DeviceCommandError
from flockmq_agent.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.apps.demo.fleet.process_group import POLL_S, ProcessGroup
from flockmq_agent.apps.demo.ports import HOST, PORT, TLS_PORT_OFFSET, amqtt_port
from flockmq_agent.apps.demo.scenario import OUTAGE_S
from flockmq_agent.apps.hall.layout import DEVICES, ROBOTS, SITE

__all__ = ["FILES", "MODEL", "HallFleet", "device_toml"]

FILES: Final = Path(__file__).parent / "devices"
MODEL: Final = "speed"


def device_toml(device: str, port: int) -> str:
    """Return a device's shipped settings, with all ports moved so that the first device has `port`."""
    text = (FILES / f"{device}.toml").read_text()
    return re.sub(r"(?m)(?<=^port = )\d+", lambda old: str(int(old[0]) - PORT + port), text)


class HallFleet:
    """The hall's devices.

    Args:
        directory: An empty folder for all files.
        port: The plain port of the first device.
        shares: If false, only the robots run. They link only to cameras, so each is then on its own.
        revive: Whether the user may kill a device, which then restarts after OUTAGE_S.
    """

    def __init__(self, directory: Path, port: int, *, shares: bool, revive: bool) -> None:
        names = DEVICES if shares else ROBOTS
        self.directory = directory
        self.ports = {name: port + DEVICES.index(name) for name in names}
        """The plain port of each device."""
        self.amqtt_ports = {name: amqtt_port(each) for name, each in self.ports.items()}
        self.processes = ProcessGroup(names, directory)
        self.ready: set[str] = set()
        """The devices that have started."""
        self.versions: dict[str, str] = {}
        """By robot: the model version that it runs."""
        self.versions_run: set[str] = set()
        """All versions that any robot has run."""
        self._revive = revive
        self._restarts_s: dict[str, float] = {}
        """By device that the user has killed: when it restarts."""
        shutil.copytree(FILES, directory, dirs_exist_ok=True, copy_function=shutil.copyfile)
        directory.chmod(0o700)  # `copytree` has given it the mode of the shipped folder
        make_fleet(directory, SITE, names)
        for name in names:
            text = device_toml(name, port)
            text = re.sub(r"(?<=\[amqtt]\nport = )\d+", str(self.amqtt_ports[name]), text)
            (directory / f"{name}.toml").write_text(text)

    async def run(self) -> None:
        """Start the devices, and follow their records until cancelled. The caller stops `processes` afterwards.

        Raises:
            DeviceStartError: A device cannot start.
            DeviceExitedError: A device ended by itself.
        """
        self.processes.start(*self.ports)
        while True:
            for name, record in self.processes.poll():
                if isinstance(record, DeviceReady):
                    self.ready.add(name)
                elif isinstance(record, ModelActive):
                    self.versions[name] = record.version
                    self.versions_run.add(record.version)
            for name in self.processes.killed_by_user(is_allowed=self._revive):
                self.kill(name)
                self._restarts_s[name] = time.monotonic() + OUTAGE_S
            for name in [
                name for name, at_s in self._restarts_s.items() if at_s < time.monotonic()
            ]:
                self.restart(name)
            await asyncio.sleep(POLL_S)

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

    async def operate(self, device: str, *arguments: str) -> None:
        """Run `flockmq` with these arguments, as an operator who is connected to a device.

        Raises:
            DeviceCommandError: The command failed.
        """
        command = [sys.executable, "-P", "-m", "flockmq", *arguments]
        command += ["--host", HOST, "--port", str(self.ports[device] + TLS_PORT_OFFSET)]
        command += ["--identity", str(identity_of(self.directory, DESK))]
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        try:
            _, errors = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        if process.returncode:
            raise DeviceCommandError(errors.decode(errors="replace").strip())

    async def set_hall(self, device: str) -> None:
        """Publish the walls, shelves and zones through a device; see `operate`."""
        await self.operate(device, "hall", "set", str(self.directory / "hall.toml"))

    async def publish(self, version: str, device: str = ROBOTS[0]) -> None:
        """Publish a version of the model through a device; see `operate`."""
        await self.operate(device, "model", "publish", str(self.directory / f"{MODEL}-{version}"))
