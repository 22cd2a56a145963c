"""The rovers' devices, and the operator who publishes their models."""

from __future__ import annotations

import json
import os
import re
import shlex
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of
from flockmq.cli.apps.demo.fleet.operated_fleet import OperatedFleet
from flockmq.cli.apps.demo.ports import HOST
from flockmq.cli.apps.swarm.layout import SITE, dials
from flockmq_agent.core.config.device_config import UsersConfig
from flockmq_agent.core.config.swarm_folder import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq.cli.apps.swarm.folder import SwarmFolder
    from flockmq.cli.apps.swarm.layout import Ports
    from flockmq.cli.apps.swarm.models import FolderModels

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
        self._copy = directory / "swarm"
        self.site = ""
        self.models: FolderModels
        """The site and the models of the settings that the devices have."""
        self.left_out: list[str] = []
        """The keys of `rover.toml` that the devices do not get."""
        self.needs_logins = False
        """Whether `[users]` keeps out an agent that does not log in."""
        self.configure()

    def configure(self) -> None:
        """Read `rover.toml`, and write the settings for the devices' next start.

        Raises:
            ConfigError: `rover.toml` is invalid. The earlier settings then remain.
        """
        config, settings = self._folder.config(self._first), self._folder.settings()
        models = self._folder.models()
        self.site, self.models = config.site, models
        self.left_out = [key for key in _LEFT_OUT if _remove(settings, key)]
        self.needs_logins = config.users is not None and config.users.anonymous != "device"
        if config.users is not None:  # a device would seek the file in its temporary folder
            file = settings["users"].get("file", UsersConfig().file)
            settings["users"]["file"] = str(self._folder.path / file)
        self._copy.mkdir(exist_ok=True)
        _write_toml(self._copy / SETTINGS, settings)
        for rover in self._ports:
            _write_toml(self.directory / f"{rover}.toml", self._own_settings(rover))

    async def publish(self, version: str, *options: str) -> list[str]:
        """Pack and sign a version, such as `drive-2`, and publish it at the first rover; see `operate`."""
        return await self.operate(self._first, *self._publish_arguments(version), *options)

    def publishing_line(self, version: str) -> str:
        """Return the shell's line with which a user publishes a version."""
        arguments = *self._publish_arguments(version), *self.operator_options(self._first)
        return f"flockmq {shlex.join(arguments)} --wait-for {len(self._ports)}"

    def stopping_line(self) -> str:
        """Return the shell's line with which a user stops the rovers."""
        return f"flockmq swarm stop {shlex.join(self.operator_options(self._first))}"

    def with_users_paths(self, message: str) -> str:
        """Return a device's message with the swarm's folder in place of the temporary one.

        That concerns the copy of rover.toml, and missing files, which a device seeks beside its own settings.
        """

        def replace(path: re.Match[str]) -> str:
            return path[0] if os.path.lexists(path[0]) else f"{self._folder.path}/{path[1]}"

        message = message.replace(f"{self._copy}/", f"{self._folder.path}/")
        return re.sub(rf"{re.escape(str(self.directory))}/([\w.-]*\w|.)", replace, message)

    def _publish_arguments(self, version: str) -> list[str]:
        return ["swarm", "publish", str(self._folder.path), version]

    def _own_settings(self, rover: str) -> dict[str, Any]:
        """Return what a rover needs to share one machine with the others."""
        ports, identity = self._ports[rover], identity_of(self.directory, rover)
        return {
            "device": rover,
            "swarm": str(self._copy),
            "state": str(self.directory / f"{rover}.{self.site}.state"),
            "broker": {"host": HOST, "port": 0},
            "amqtt": {"port": ports.amqtt},
            "http": {
                "host": HOST,
                "port": ports.page,
                "operator": str(identity_of(self.directory, DESK)),
            },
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
