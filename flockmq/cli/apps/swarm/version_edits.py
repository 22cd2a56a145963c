"""Notices the edits of a swarm's folder that cannot reach a version which has been published already."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq.cli.apps.swarm.pack_options import CAMERA_KEYS
from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq.cli.apps.swarm.models import FolderModels, Version

APPLY: Final = "to apply that, save the model under a new number, and publish it"

_Keys: TypeAlias = dict[tuple[bool, str], object]
"""The values of `CAMERA_KEYS`, both with and without a version's own file. Labels are their file's bytes."""


class VersionEdits:
    """Remembers the labels, the format and the size that a folder gives each of its versions."""

    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], _Keys] = {}
        self.label_files: set[Path] = set()
        """The files that hold those labels."""

    def describe(self, models: FolderModels, running: Iterable[tuple[str, str]]) -> list[str]:
        """Return a sentence for each running model and version whose keys were edited since the last call."""
        self.label_files = set()
        before, self._keys = self._keys, {}
        for version in models.versions():
            name = version.model, version.name
            self._keys[name] = before.get(name, {}) | dict(self._read(models, version))
        sentences = []
        for model, number in sorted(set(running)):
            old = before.get((model, number), {})
            new = self._keys.get((model, number), old)
            if edited := sorted({at[1] for at in old if old[at] != new[at]}):
                sentences.append(
                    f"the edit of {' and '.join(edited)} does not affect version {number} of {model}, which runs as "
                    f"it was published; {APPLY}"
                )
        return sentences

    def _read(
        self, models: FolderModels, version: Version
    ) -> Iterator[tuple[tuple[bool, str], object]]:
        for is_bare in (False, True):
            with suppress(ConfigError, OSError):  # publishing names what is broken
                options = models.pack_options(version, is_bare=is_bare)
                values = {key: getattr(options, key) for key in CAMERA_KEYS}
                if options.labels:
                    self.label_files.add(Path(options.labels))
                    values["labels"] = Path(options.labels).read_bytes()
                yield from (((is_bare, key), value) for key, value in values.items())
