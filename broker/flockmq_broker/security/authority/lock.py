"""Locks the folder of a fleet's authority, since only one process may use it."""

from __future__ import annotations

import contextlib
import fcntl
import os
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import AuthorityUnusable
from flockmq_broker.base.files.disk_faults import is_disk_fault

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


def _open_lock(directory: Path) -> int:
    """Open the lock file. On an unwritable disk, open the folder instead, so that read-only commands still work."""
    try:
        return os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        if not is_disk_fault(error):
            raise
        return os.open(directory, os.O_RDONLY)


@contextlib.contextmanager
def lock_authority(directory: Path) -> Iterator[None]:
    """Lock an authority's folder against other processes until the context exits.

    Raises:
        AuthorityUnusable: Another process holds the lock, or the folder cannot be opened.
    """
    try:
        lock = _open_lock(directory)
    except OSError as error:
        raise AuthorityUnusable(f"{directory} cannot be used: {error.strerror}") from None
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise AuthorityUnusable(
                f"another process uses the authority in {directory}; try again when it has finished"
            ) from None
        yield
    finally:
        os.close(lock)
