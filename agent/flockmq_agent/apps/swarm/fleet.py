"""The rovers' devices, and the operator who packs and publishes their model."""

from __future__ import annotations

import json
import shlex
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.apps.demo.fleet.identities import identity_of
from flockmq_agent.apps.demo.fleet.operated_fleet import OperatedFleet, run_flockmq
from flockmq_agent.apps.demo.ports import HOST
from flockmq_agent.apps.swarm.layout import SITE, dials
from flockmq_agent.core.config.swarm_folder import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq_agent.apps.swarm.folder import SwarmFolder
    from flockmq_agent.apps.swarm.layout import Ports

_LEFT_OUT: Final = (
    "neighbour", "discovery", "hub", "bridge",
    "broker.websocket_port", "http.grpc_port", "amqtt.config_file",
    "http.operator", "model.unsigned", "share.unsigned",
)  # fmt: skip
"""The keys that reach other machines' brokers, open the same port for every rover, or contradict the new identities."""


class SwarmFleet(OperatedFleet):
    """The devices. Each has the settings of `rover.toml`, with its own name, neighbours, paths and ports.

    They read a copy of that file, so a killed device can restart while the user's file is broken.

    Args:
        directory: An empty folder for all files.
        folder: The swarm's files.
        ports: The ports of each rover.
        revive: Whether the user may kill a device, which then restarts.

    Raises:
        ConfigError: See `configure`.
    """

    def __init__(
        self, directory: Path, folder: SwarmFolder, ports: Mapping[str, Ports], *, revive: bool
    ) -> None:
        tls_ports = {rover: ports[rover].tls for rover in ports}
        super().__init__(directory, SITE, tls_ports, revive=revive, modules=folder.path)
        self._folder = folder
        self._ports = ports
        self._first = next(iter(ports))
        self.site = self.model = ""
        """The names in `rover.toml`. That of the model is empty if there is none."""
        self.left_out: list[str] = []
        """The keys of `rover.toml` that the devices do not get."""
        self.configure()

    def configure(self) -> None:
        """Read `rover.toml`, and write the settings for the devices' next start.

        Raises:
            ConfigError: `rover.toml` is invalid, or its model has no file. The earlier settings then remain.
        """
        config, settings = self._folder.config(self._first), self._folder.settings()
        if config.model is not None:
            self._folder.versions(config.model.name)
        self.site, self.model = config.site, config.model.name if config.model else ""
        self.left_out = [key for key in _LEFT_OUT if _remove(settings, key)]
        copy = self.directory / "swarm"
        copy.mkdir(exist_ok=True)
        _write_toml(copy / SETTINGS, settings)
        for rover in self._ports:
            _write_toml(self.directory / f"{rover}.toml", self._own_settings(rover, copy))

    async def pack(self, version: str) -> None:
        """Pack a version of the model with its cases; see `run_flockmq`."""
        await run_flockmq(*self._pack_arguments(version))

    async def publish(self, version: str) -> None:
        """Sign a packed version, and publish it at the first rover; see `run_flockmq`."""
        await run_flockmq(*self._publish_arguments(version))

    async def publish_first_version(self) -> None:
        """Pack and publish the lowest version in the folder."""
        version = next(iter(self._folder.versions(self.model)))
        await self.pack(version)
        await self.publish(version)

    def publishing_line(self, version: str) -> str:
        """Return the shell's line with which a user packs and publishes a version."""
        pack, publish = self._pack_arguments(version), self._publish_arguments(version)
        wait = f"--wait-for {len(self._ports)}"
        return f"flockmq {shlex.join(pack)} >/dev/null && flockmq {shlex.join(publish)} {wait}"

    def _pack_arguments(self, version: str) -> list[str]:
        return self._folder.pack_arguments(self.model, version, self._package(version))

    def _publish_arguments(self, version: str) -> list[str]:
        return [
            "model",
            "publish",
            str(self._package(version)),
            *self.operator_options(self._first),
        ]

    def _package(self, version: str) -> Path:
        return self.directory / f"{self.model}-{version}"

    def _own_settings(self, rover: str, swarm: Path) -> dict[str, Any]:
        """Return what a rover needs to share one machine with the others."""
        ports, identity = self._ports[rover], identity_of(self.directory, rover)
        return {
            "device": rover,
            "swarm": str(swarm),
            "state": str(self.directory / f"{rover}.{self.site}.state"),
            "broker": {"host": HOST, "port": 0},
            "amqtt": {"port": ports.amqtt},
            "http": {"host": HOST, "port": ports.page},
            "tls": {"identity": str(identity), "host": HOST, "port": ports.tls},
            "neighbour": [
                {"name": name, "host": HOST, "port": self._ports[name].tls}
                for name in dials(self.processes.names)[rover]
            ],
        }


def _remove(settings: dict[str, Any], dotted_key: str) -> bool:
    """Remove a key, and return whether it was there."""
    table, _, key = dotted_key.rpartition(".")
    return (settings.get(table, {}) if table else settings).pop(key, None) is not None


def _write_toml(file: Path, table: Mapping[str, Any]) -> None:
    file.write_text("".join(f"{pair}\n" for pair in _toml_pairs(table)), encoding="utf-8")


def _toml_pairs(table: Mapping[str, Any]) -> list[str]:
    return [f"{_toml_value(key)} = {_toml_value(value)}" for key, value in table.items()]


def _toml_value(value: Any) -> str:
    """Return a value in TOML, which the standard library can only read."""
    if isinstance(value, dict):
        return f"{{{', '.join(_toml_pairs(value))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml_value, value))}]"
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str | bool) else str(value)
