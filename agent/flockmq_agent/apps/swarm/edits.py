"""Notices which files of a swarm's folder the user has saved, and says which processes depend on them.

Only Python files, settings, models and the files that the settings name are watched. An agent may therefore write a log
into its folder without restarting itself. Polling also works with editors that replace a file, and on shared folders.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.apps.swarm.folder import MODEL_SUFFIXES, REQUIREMENTS
from flockmq_agent.core.config.swarm_folder import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Iterator

POLL_S: Final = 0.3
FOLDERS_MAX: Final = 200
"""Maximum folders that are searched for Python files, so that a data set does not make each poll slow."""
_TEST: Final = re.compile(r"test_.*|.*_test|conftest")


class Edit(NamedTuple):
    """Files that were saved together."""

    files: list[Path]
    concerns_devices: bool
    concerns_agents: bool


class EditWatcher:
    """Watches a folder from now on.

    Args:
        folder: The swarm's folder.
        settings: The tables of its rover.toml.
    """

    def __init__(self, folder: Path, settings: object) -> None:
        self._folder = folder
        self._revisions: dict[Path, tuple[int, int]] = {}
        self._device_files: set[Path] = set()
        self._devices_import_code = False
        self.follow(settings)

    def follow(self, settings: object) -> None:
        """Start anew with these settings, which are those that the devices are about to use."""
        texts = set(_texts(settings))
        named_files = {Path(text) for text in texts if text.startswith(f"{self._folder}/")}
        self._device_files = {self._folder / SETTINGS, *filter(Path.is_file, named_files)}
        # Factories are written as module:callable, and plugins as module.Class. They may import any other file.
        modules = {match[1] for text in texts if (match := re.match(r"(\w+)[.:]\w", text))}
        self._devices_import_code = any(
            file.relative_to(self._folder).parts[0].removesuffix(".py") in modules
            for file in self._python_files()
        )
        self._revisions = self._read_revisions()

    async def next_edit(self) -> Edit:
        """Wait until files have changed, and have then stayed the same for one poll."""
        previous = self._revisions
        while (revisions := self._read_revisions()) == self._revisions or revisions != previous:
            previous = revisions
            await asyncio.sleep(POLL_S)
        files = sorted({file for file, _ in revisions.items() ^ self._revisions.items()})
        self._revisions = revisions
        has_code = any(file.suffix == ".py" or file.name == REQUIREMENTS for file in files)
        has_settings = not self._device_files.isdisjoint(files)
        return Edit(files, has_settings or (has_code and self._devices_import_code), has_code)

    def _read_revisions(self) -> dict[Path, tuple[int, int]]:
        patterns = (REQUIREMENTS, "cases*.toml", *(f"*{suffix}" for suffix in MODEL_SUFFIXES))
        others = (file for pattern in patterns for file in self._folder.glob(pattern))
        revisions = {}
        for file in (*self._device_files, *self._python_files(), *others):
            with contextlib.suppress(OSError):
                status = file.stat()
                revisions[file] = status.st_mtime_ns, status.st_size
        return revisions

    def _python_files(self) -> Iterator[Path]:
        """Yield the files that the agent could import, without tests and virtual environments."""
        for parent, folders, names in islice(os.walk(self._folder), FOLDERS_MAX):
            folders[:] = [] if "pyvenv.cfg" in names else sorted(filter(str.isidentifier, folders))
            for module in (name.removesuffix(".py") for name in names if name.endswith(".py")):
                if module.isidentifier() and not _TEST.fullmatch(module):
                    yield Path(parent, f"{module}.py")


def _texts(value: object) -> Iterator[str]:
    """Yield all keys and strings of nested tables."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in (*value, *value.values()) if isinstance(value, dict) else value:
            yield from _texts(inner)
