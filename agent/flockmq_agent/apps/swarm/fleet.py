"""The rovers' devices, and the operator who packs and publishes their model."""

from __future__ import annotations

import json
import tomllib
from typing import TYPE_CHECKING, Any

from flockmq_agent.apps.demo.fleet.identities import identity_of
from flockmq_agent.apps.demo.fleet.operated_fleet import OperatedFleet, run_flockmq
from flockmq_agent.apps.demo.ports import HOST
from flockmq_agent.apps.swarm.layout import DIALS, MODEL, ROVERS, SITE
from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq_agent.apps.swarm.layout import Ports


class SwarmFleet(OperatedFleet):
    """The devices. Each has the settings of `rover.toml`, with its own name, neighbours, paths and ports.

    Args:
        directory: An empty folder for all files.
        folder: The swarm's files.
        ports: The ports of each rover.
        revive: Whether the user may kill a device, which then restarts.

    Raises:
        ConfigError: `rover.toml` cannot be read.
    """

    def __init__(
        self, directory: Path, folder: Path, ports: Mapping[str, Ports], *, revive: bool
    ) -> None:
        super().__init__(directory, SITE, {name: ports[name].tls for name in ROVERS}, revive=revive)
        self._folder = folder
        try:
            common = tomllib.loads((folder / "rover.toml").read_text(encoding="utf-8-sig"))
        except (OSError, ValueError) as error:
            raise ConfigError(f"{folder / 'rover.toml'}: {error}") from None
        for rover in ROVERS:
            settings = _merged(common, _own_settings(rover, directory, ports))
            text = "".join(f"{pair}\n" for pair in _toml_pairs(settings))
            (directory / f"{rover}.toml").write_text(text, encoding="utf-8")

    async def pack(self, version: str) -> None:
        """Pack a version of the model with its cases; see `run_flockmq`."""
        await run_flockmq(
            "model", "pack", str(self._folder / f"{MODEL}-{version}.tflite"), "--name", MODEL, "--version", version,
            "--task", "a rover's speed", "--cases", str(self._folder / "cases.toml"), "-o", self._package(version),
        )  # fmt: skip

    async def publish(self, version: str) -> None:
        """Sign a packed version, and publish it at the first rover; see `operate`."""
        await self.operate(ROVERS[0], "model", "publish", self._package(version))

    def _package(self, version: str) -> str:
        return str(self.directory / f"{MODEL}-{version}")


def _own_settings(rover: str, directory: Path, ports: Mapping[str, Ports]) -> dict[str, Any]:
    """Return what a rover needs to share one machine with the others."""
    own = ports[rover]
    return {
        "device": rover,
        "state": str(directory / rover),
        "broker": {"host": HOST, "port": 0},
        "amqtt": {"port": own.amqtt},
        "http": {"host": HOST, "port": own.page},
        "tls": {"identity": str(identity_of(directory, rover)), "host": HOST, "port": own.tls},
        "neighbour": [
            {"name": name, "host": HOST, "port": ports[name].tls} for name in DIALS[rover]
        ],
    }


def _merged(common: Any, own: Any) -> Any:
    """Return `own`, and if both are tables, the keys of `common` that it lacks."""
    if isinstance(common, dict) and isinstance(own, dict):
        return common | {key: _merged(common.get(key), value) for key, value in own.items()}
    return own


def _toml_pairs(table: Mapping[str, Any]) -> list[str]:
    return [f"{_toml_value(key)} = {_toml_value(value)}" for key, value in table.items()]


def _toml_value(value: Any) -> str:
    """Return a value in TOML, which the standard library can only read."""
    if isinstance(value, dict):
        return f"{{{', '.join(_toml_pairs(value))}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_toml_value, value))}]"
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str | bool) else str(value)
