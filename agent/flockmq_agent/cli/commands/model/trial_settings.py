"""Reads the arguments of `flockmq model try`: the device's settings, the versions and the labels."""

from __future__ import annotations

from contextlib import contextmanager, redirect_stdout
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.apps.swarm.folder import SwarmFolder
from flockmq_agent.cli.commands.model.package_names import find_package
from flockmq_agent.cli.commands.swarm.packing import pack_version
from flockmq_agent.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError, RecordingError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.inference.models.packages.package import read_package
from flockmq_agent.world.values.paths import ValuePathError, parse_path
from flockmq_broker.api.node import DEVICE_TOPIC

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.cli.commands.model.recording_start import RecordingStart
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.inference.models.packages.package import Package
    from flockmq_agent.world.values.paths import ValuePath

LABEL_EXAMPLE: Final = "steering=sensor/r1/stick/steering"


class _Device(msgspec.Struct):
    device: str
    site: str


class TrialSettings:
    """A device.toml, or a swarm's folder. The latter stands for the rover at which the recording was made."""

    def __init__(self, path: Path) -> None:
        self._source = SwarmFolder(path) if path.is_dir() else load(path)

    def config(self, start: RecordingStart) -> Config:
        """Return the settings of the recorded device. Raises ConfigError, RecordingError."""
        if not isinstance(self._source, SwarmFolder):
            return self._source
        if (recorded := start.value(DEVICE_TOPIC, _Device)) is None:
            raise RecordingError(
                "the recording does not name its device; record without a FILTER, or give --config a device.toml"
            )
        # A board keeps the site of its invitation.
        return msgspec.structs.replace(self._source.config(recorded.device), site=recorded.site)

    @contextmanager
    def packages(self, names: Sequence[str]) -> Iterator[list[tuple[str, Package]]]:
        """Yield packages with their names for messages. Those of a swarm's folder are packed as for publishing.

        Raises:
            AgentError: A package is missing or invalid, or a version cannot be packed.
        """
        with temporary_folder() as directory:
            yield [self._package(name, directory / str(at)) for at, name in enumerate(names)]

    def _package(self, name: str, scratch: Path) -> tuple[str, Package]:
        if not isinstance(self._source, SwarmFolder) or Path(name).is_dir():
            package = find_package(name)
            return str(package.folder), package
        models = self._source.models()
        version = models.find(name)
        with redirect_stdout(StringIO()) as description:
            pack_version(models, version, scratch)
        for line in description.getvalue().splitlines():
            if line.startswith("warning:"):
                print_line(line)
        return version.stem, read_package(scratch)


def read_labels(texts: Sequence[str], config: Config) -> dict[str, ValuePath]:
    """Parse the values of --label. Raises ConfigError."""
    labels = {}
    for text in texts:
        name, _, written = map(str.strip, text.partition("="))
        if not name or not written:
            raise ConfigError(
                f"--label {text} is incomplete; write NAME=PATH, as in {LABEL_EXAMPLE}"
            )
        if name in labels:
            raise ConfigError(f"two labels are called {name}; rename one")
        try:
            labels[name] = parse_path(written, config.device)
        except ValuePathError as error:
            raise ConfigError(f"--label {name}: {error}") from None
        if labels[name].has_wildcard:
            raise ConfigError(
                f"--label {name}: {written} may match several values; write a name in place of each +"
            )
    return labels
