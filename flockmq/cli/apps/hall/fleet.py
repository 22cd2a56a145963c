"""The hall's devices, which run in a copy of the shipped folder, and the operator who publishes the hall and models."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path
from typing import Final

import flockmq_agent
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of
from flockmq.cli.apps.demo.fleet.operated_fleet import OperatedFleet
from flockmq.cli.apps.demo.ports import PORT, TLS_PORT_OFFSET, amqtt_port
from flockmq.cli.apps.hall.layout import DEVICES, ROBOTS, SITE

FILES: Final = Path(flockmq_agent.__file__).parent / "apps/hall/devices"
MODEL: Final = "speed"


def device_toml(device: str, port: int) -> str:
    """Return a device's shipped settings, with all ports moved so that the first device has `port`."""
    text = (FILES / f"{device}.toml").read_text()
    return re.sub(r"(?m)(?<=^port = )\d+", lambda old: str(int(old[0]) - PORT + port), text)


class HallFleet(OperatedFleet):
    """The hall's devices.

    Args:
        directory: An empty folder for all files.
        port: The plain port of the first device.
        shares: If false, only the robots run. They link only to cameras, so each is then on its own.
        revive: Whether the user may kill a device, which then restarts after OUTAGE_S.
    """

    def __init__(self, directory: Path, port: int, *, shares: bool, revive: bool) -> None:
        names = DEVICES if shares else ROBOTS
        self.ports = {name: port + DEVICES.index(name) for name in names}
        """The plain port of each device."""
        self.amqtt_ports = {name: amqtt_port(mqtt_port) for name, mqtt_port in self.ports.items()}
        shutil.copytree(FILES, directory, dirs_exist_ok=True, copy_function=shutil.copyfile)
        directory.chmod(0o700)  # `copytree` has given it the mode of the shipped folder
        tls_ports = {name: mqtt_port + TLS_PORT_OFFSET for name, mqtt_port in self.ports.items()}
        super().__init__(directory, SITE, tls_ports, revive=revive)
        for name in names:
            text = device_toml(name, port)
            text = re.sub(r"(?<=\[amqtt]\nport = )\d+", str(self.amqtt_ports[name]), text)
            if revive:  # the dashboard then rolls back, too
                operator = json.dumps(str(identity_of(directory, DESK)), ensure_ascii=False)
                text = text.replace("[http]\n", f"[http]\noperator = {operator}\n")
            (directory / f"{name}.toml").write_text(text)

    async def set_hall(self, device: str) -> None:
        """Publish the walls, shelves and zones through a device; see `operate`."""
        await self.operate(device, "hall", "set", str(self.directory / "hall.toml"))

    async def publish(self, version: str, device: str = ROBOTS[0]) -> None:
        """Publish a version of the model through a device; see `operate`."""
        await self.operate(device, "model", "publish", str(self.directory / f"{MODEL}-{version}"))
