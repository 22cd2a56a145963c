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
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from flockmq.cli.apps.swarm.folder import REQUIREMENTS, named_files, texts_in
from flockmq.cli.apps.swarm.models import model_files
from flockmq_agent.core.config.swarm_folder import SETTINGS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

POLL_S: Final = 0.3
FOLDERS_PER_POLL: Final = 200
"""How many folders one poll searches for new packages, so that a data set does not make it slow. The next poll goes on
from there. Folders that already have Python files are checked at every poll."""
_TEST: Final = re.compile(r"test_.*|.*_test|conftest")

Revisions: TypeAlias = dict[Path, tuple[int, int]]
"""The modification time and the size of each file."""


def revisions_of(files: Iterable[Path]) -> Revisions:
    """Return the revisions of those files that exist."""
    revisions = {}
    for file in files:
        with contextlib.suppress(OSError):
            status = file.stat()
            revisions[file] = status.st_mtime_ns, status.st_size
    return revisions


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
        self._revisions: Revisions = {}
        self._device_files: set[Path] = set()
        self._label_files: set[Path] = set()
        self._devices_import_code = False
        self._code_folders = {folder, *(path for path, has_code in _search(folder) if has_code)}
        self._search = _search(folder)
        self.follow(settings)

    def follow(self, settings: object) -> None:
        """Start anew with these settings, which are those that the devices are about to use."""
        texts = set(texts_in(settings))
        self._device_files = {self._folder / SETTINGS, *named_files(self._folder, settings)}
        # Factories are written as module:callable, and plugins as module.Class. They may import any other file.
        modules = {match[1] for text in texts if (match := re.match(r"(\w+)[.:]\w", text))}
        self._devices_import_code = any(
            file.relative_to(self._folder).parts[0].removesuffix(".py") in modules
            for file in self._python_files()
        )
        self._revisions = self._read_revisions()

    def watch_labels(self, files: set[Path]) -> None:
        """Also watch these files, which the options of versions name."""
        old, self._label_files = self._label_files, files
        revisions = self._read_revisions()
        for file in old - revisions.keys() - files:
            self._revisions.pop(file, None)
        self._revisions = {
            file: revisions[file] for file in (files - old) & revisions.keys()
        } | self._revisions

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

    def _read_revisions(self) -> Revisions:
        self._continue_search()
        models = model_files(self._folder)
        options = (file.with_suffix(".toml") for file in models)
        cases = self._folder.glob("cases*.toml")
        others = self._folder / REQUIREMENTS, *models, *options, *cases, *self._label_files
        return revisions_of((*self._device_files, *self._python_files(), *others))

    def _continue_search(self) -> None:
        searched = list(islice(self._search, FOLDERS_PER_POLL))
        self._code_folders.update(folder for folder, has_code in searched if has_code)
        if len(searched) < FOLDERS_PER_POLL:
            self._search = _search(self._folder)

    def _python_files(self) -> Iterator[Path]:
        for folder in self._code_folders:
            with contextlib.suppress(OSError):  # it may have been deleted
                yield from (file for file in folder.glob("*.py") if _is_module(file.name))


def _search(top: Path) -> Iterator[tuple[Path, bool]]:
    """Yield each folder from which the agent could import, and whether it has a module. Skip virtual environments."""
    for parent, folders, names in os.walk(top):
        folders[:] = [] if "pyvenv.cfg" in names else filter(str.isidentifier, folders)
        yield Path(parent), any(map(_is_module, names))


def _is_module(name: str) -> bool:
    """Return whether a file of this name can be imported, and is no test."""
    module = name.removesuffix(".py")
    return module != name and module.isidentifier() and not _TEST.fullmatch(module)
