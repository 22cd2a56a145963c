"""Notices that flockmq's files were replaced while the device runs, so that a late import cannot mix two releases."""

import os
from contextlib import suppress
from functools import cache
from pathlib import Path

import flockmq_agent
import flockmq_broker

_FOLDERS = (str(Path(__file__).parents[2]), *flockmq_agent.__path__, *flockmq_broker.__path__)
"""The three packages."""


def _fingerprint() -> int:
    """Return a hash of the names, sizes and times of all installed files."""
    files = set()
    for top in _FOLDERS:
        for folder, subfolders, names in os.walk(top):
            subfolders[:] = set(subfolders) - {"__pycache__"}
            for name in names:
                with suppress(FileNotFoundError):  # an installer is at work
                    stat = Path(folder, name).lstat()
                    files.add((folder, name, stat.st_size, stat.st_mtime_ns))
    return hash(frozenset(files))


@cache
def remember() -> int:
    """Note the files that this process runs from, and return their hash. Blocks; call it in a thread."""
    return _fingerprint()


def is_unchanged() -> bool:
    """Return whether the files are still those of `remember`. Blocks; call it in a thread."""
    return remember() == _fingerprint()
