"""Reads a swarm's folder: its agent, its settings, the names of its rovers and the versions of its model."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import yaml

from flockmq_agent.apps.swarm.layout import ROVERS, name_rovers
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.core.config.swarm_folder import SETTINGS, merge_swarm
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config

AGENT: Final = "agent.py"
CASES: Final = "cases.toml"
COMPOSE: Final = "docker-compose.yml"
REQUIREMENTS: Final = "requirements.txt"
MODEL_SUFFIXES: Final = (".tflite", ".onnx")


class SwarmFolder:
    """A folder like `deploy/swarm`. Its files are read anew at each call, since the user edits them meanwhile.

    All methods raise `ConfigError` if a file is missing or broken.
    """

    def __init__(self, path: Path | str) -> None:
        self.path = Path(path).resolve()
        self.agent = self.path / AGENT
        for name in (SETTINGS, AGENT):
            if not path_exists(self.path / name):
                raise ConfigError(
                    f"{self.path} has no {name}; name a swarm's folder, or create one with `flockmq swarm new FOLDER`"
                )

    def rovers(self, count: int | None = None) -> tuple[str, ...]:
        """Return the names of so many rovers; by default those of the Compose file, or else five."""
        names = self._rovers_of_compose() or ROVERS
        return name_rovers(len(names) if count is None else count, names)

    def settings(self) -> dict[str, Any]:
        """Return the tables of rover.toml, with full paths for the folder's files."""
        return merge_swarm({}, self.path).table

    def config(self, rover: str) -> Config:
        """Return the checked settings of a rover, without neighbours."""
        try:
            return load({"device": rover, "swarm": self.path, "neighbour": []})
        except ConfigError as error:
            raise ConfigError(str(error).removeprefix("the configuration with ")) from None

    def versions(self, model: str) -> dict[str, list[Path]]:
        """Return the files of each version of a model, beginning with the lowest version."""
        versions: dict[str, list[Path]] = {}
        for file in sorted(self.path.glob(f"{model}-?*"), key=_natural_order):
            if file.suffix in MODEL_SUFFIXES:
                versions.setdefault(file.stem.removeprefix(f"{model}-"), []).append(file)
        if not versions:
            raise self._missing_version(model, "1")
        return versions

    def pack_arguments(self, model: str, version: str, package: Path) -> list[str]:
        """Return the arguments of `flockmq` that pack a version, with its own cases or else the common ones.

        A version with a new input needs cases of its own, since earlier versions could not run those that name it.
        """
        files = self.versions(model).get(version)
        if not files:
            raise self._missing_version(model, version)
        case_files = [
            *filter(path_exists, (self.path / f"cases-{version}.toml", self.path / CASES))
        ]
        cases = ["--cases", str(case_files[0])] if case_files else []
        names = ["--name", model, "--version", version, "--task", model]
        return ["model", "pack", *map(str, files), *names, *cases, "-o", str(package)]

    def _missing_version(self, model: str, version: str) -> ConfigError:
        files = " or ".join(f"{model}-{version}{suffix}" for suffix in MODEL_SUFFIXES)
        return ConfigError(
            f'{self.path} has no {files}; save the model "{model}" of {SETTINGS} under that name'
        )

    def _rovers_of_compose(self) -> list[str]:
        """Return the services that run a device. Each is named after its rover, since neighbours dial that name."""
        file = self.path / COMPOSE
        try:
            compose = yaml.safe_load(file.read_bytes())
        except FileNotFoundError:
            return []
        except (OSError, yaml.YAMLError) as error:
            raise ConfigError(f"{file} cannot be read: {one_line(error)}") from None
        services = compose.get("services") if isinstance(compose, dict) else None
        return [
            str(name)
            for name, service in (services.items() if isinstance(services, dict) else ())
            if is_id(str(name)) and "flockmq run" in str(service)
        ]


def _natural_order(file: Path) -> tuple[list[int], str]:
    """Sort version 2 before version 10."""
    return [int(digits) for digits in re.findall(r"\d+", file.stem)], file.name
