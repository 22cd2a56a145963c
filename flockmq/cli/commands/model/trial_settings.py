"""Reads the arguments of `flockmq model try`: the device's settings, the versions and the labels."""

from __future__ import annotations

import os
from contextlib import contextmanager, redirect_stdout, suppress
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.commands.messages.recording import open_recording
from flockmq.cli.commands.model.package_names import find_package
from flockmq.cli.commands.model.swarm_packing import pack_version
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError, RecordingError
from flockmq_agent.contract.text.typed_values import expanded
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.models.packages.package import read_package
from flockmq_agent.world.values.paths import ValuePathError, parse_path
from flockmq_broker.api.node import DEVICE_TOPIC

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq.cli.commands.model.recording_start import RecordingStart
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.models.packages.package import Package
    from flockmq_agent.world.values.paths import ValuePath

LABEL_EXAMPLE: Final = "steering=sensor/r1/stick/steering"


class _Device(msgspec.Struct):
    device: str
    site: str


class TrialSettings:
    """A device.toml, or a swarm's folder. The latter stands for the rover at which the recording was made."""

    def __init__(self, path: Path) -> None:
        self._source = SwarmFolder(path) if path.is_dir() else load(path)

    def config(self, start: RecordingStart, name: str) -> Config:
        """Return the settings of the device of the recording `name`. Raises ConfigError, RecordingError."""
        if not isinstance(self._source, SwarmFolder):
            return self._source
        if (recorded := start.value(DEVICE_TOPIC, _Device)) is None:
            raise RecordingError(
                f"{name} does not identify its device; record without a FILTER, or pass a device.toml to --config"
            )
        # A board keeps the site of its invitation.
        return msgspec.structs.replace(self._source.config(recorded.device), site=recorded.site)

    def names_a_recording(self, name: str) -> bool:
        """Return whether the first of several arguments is a recording, and not a package."""
        path = expanded(name)
        if os.path.isdir(path):  # noqa: PTH112 - Path.is_dir raises some errors
            return False
        if self._folder_with(name):
            return False
        if ".jsonl" in path.suffixes:  # also if it is missing or damaged, so that the error fits
            return True
        if not os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises some errors
            return os.path.exists(path)  # noqa: PTH110 - a pipe can be read only once
        with suppress(RecordingError), open_recording(path):
            return True
        return False

    @contextmanager
    def packages(self, names: Sequence[str]) -> Iterator[list[tuple[str, Package]]]:
        """Yield packages with their names for messages. Those of a swarm's folder are packed as for publishing.

        Raises:
            AgentError: A package is missing or invalid, or a version cannot be packed.
        """
        with temporary_folder() as directory:
            yield [self._package(name, directory / str(at)) for at, name in enumerate(names)]

    def _folder_with(self, name: str) -> SwarmFolder | None:
        """Return the swarm's folder, or the one that the device.toml refers to, if it has this version."""
        source = self._source
        with suppress(ConfigError):
            if not isinstance(source, SwarmFolder):
                if not source.swarm:
                    return None
                source = SwarmFolder(source.swarm)
            source.models().find(name)
            return source
        return None

    def _package(self, name: str, scratch: Path) -> tuple[str, Package]:
        source = self._source
        folder = source if isinstance(source, SwarmFolder) else self._folder_with(name)
        if folder is None or Path(name).is_dir():
            package = find_package(name)
            return str(package.folder), package
        models = folder.models()
        version = models.find(name)
        with redirect_stdout(StringIO()) as description:
            pack_version(models, version, scratch)
        for line in description.getvalue().splitlines():
            if line.startswith("warning:"):
                print_line(line)
        return version.stem, read_package(scratch)


def split_labels(texts: Sequence[str]) -> dict[str, str]:
    """Return the path of each value of --label as text, by the label's name. Raises ConfigError."""
    labels = {}
    for text in texts:
        name, _, written = map(str.strip, text.partition("="))
        if not name or not written:
            raise ConfigError(
                f"--label {text} is incomplete; write NAME=PATH, as in {LABEL_EXAMPLE}"
            )
        if name in labels:
            raise ConfigError(f"two labels are called {name}; rename one")
        labels[name] = written
    return labels


def read_labels(texts: Sequence[str], config: Config) -> dict[str, ValuePath]:
    """Parse the values of --label for a device. Raises ConfigError."""
    labels = {}
    for name, written in split_labels(texts).items():
        try:
            labels[name] = parse_path(written, config.device)
        except ValuePathError as error:
            raise ConfigError(f"--label {name}: {error}") from None
        if labels[name].has_wildcard:
            raise ConfigError(
                f"--label {name}: {written} may match several values; write a name in place of each +"
            )
    return labels
