"""Reads a swarm's folder: its agent, its settings, the names of its rovers and its models."""

from __future__ import annotations

import glob
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.swarm.layout import ROVERS, name_rovers
from flockmq.cli.apps.swarm.models import FolderModels
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.core.config.swarm_folder import SETTINGS, merge_swarm
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.config.device_config import Config

AGENT: Final = "agent.py"
COMPOSE: Final = "docker-compose.yml"
REQUIREMENTS: Final = "requirements.txt"


class SwarmFolder:
    """A folder like `deploy/swarm`. Its files are read anew at each call, since the user edits them meanwhile.

    All methods raise `ConfigError` if a file is missing or broken.
    """

    def __init__(self, path: Path | str) -> None:
        self.path = Path(path).resolve()
        self._existing(SETTINGS)

    def agent(self) -> Path:
        """Return the agent's program. Publishing needs none, and in Compose any image can be the agent."""
        return self._existing(AGENT)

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

    def models(self) -> FolderModels:
        """Return the models that the present settings name."""
        config = self.config(ROVERS[0])
        return FolderModels(self.path, config, named_files(self.path, self.settings()))

    def _existing(self, name: str) -> Path:
        if not path_exists(self.path / name):
            raise ConfigError(
                f"{self.path} has no {name}; specify a swarm folder, or create one with `flockmq swarm new FOLDER`"
            )
        return self.path / name

    def _rovers_of_compose(self) -> list[str]:
        """Return the services that run a device. Each is named after its rover, since neighbours dial that name."""
        import yaml  # noqa: PLC0415 - `swarm publish` does not need it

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


def control_warning(folder: Path) -> str:
    """Return a warning if a folder's agent misses fixes of the supplied `rover_control`, or else an empty string."""
    if path_exists(folder / "rover_control.py"):
        return (
            "the folder has its own rover_control.py, which gets no fixes; "
            "delete it, and if you use Compose, copy docker-compose.yml from a new swarm folder"
        )
    return ""


def named_files(folder: Path, settings: object) -> set[Path]:
    """Return the files of a folder that its settings name, for any rover."""
    paths = (text for text in texts_in(settings) if text.startswith(f"{folder}/"))
    patterns = (glob.escape(path).replace("{device}", "*") for path in paths)
    found = (Path(path) for pattern in patterns for path in glob.glob(pattern))  # noqa: PTH207 - the pattern is absolute
    return set(filter(Path.is_file, found))


def texts_in(value: object) -> Iterator[str]:
    """Yield all keys and strings of nested tables."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in (*value, *value.values()) if isinstance(value, dict) else value:
            yield from texts_in(inner)
