"""Locks the folder with a device's state, since only one process may use it."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import StateInUse, StoreFailed
from flockmq_broker.base.files.disk_faults import is_disk_fault

if TYPE_CHECKING:
    from pathlib import Path


def lock_folder(folder: Path) -> int | None:
    """Create and lock a state folder, and return the lock's descriptor.

    Return None if the folder is missing and the disk does not allow creating it.

    Raises:
        StateInUse: Another process uses the folder.
        StoreFailed: This user may not write to the folder.
    """
    try:
        lock = _open_lock(folder)
    except OSError as error:
        raise StoreFailed(
            f"the state directory {folder} cannot be used: {error.strerror}; choose one that this user can write to"
        ) from None
    if lock is None:
        return None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(lock)
        raise StateInUse(folder) from None
    return lock


def _open_lock(folder: Path) -> int | None:
    try:
        folder.mkdir(parents=True, exist_ok=True)
        is_read_only = os.statvfs(folder).f_flag & os.ST_RDONLY
        if not is_read_only and not os.access(folder, os.W_OK | os.X_OK):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        return os.open(folder / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        if not is_disk_fault(error):
            raise
    for path in (folder / "lock", folder):
        with contextlib.suppress(FileNotFoundError):
            return os.open(path, os.O_RDONLY)
    return None
