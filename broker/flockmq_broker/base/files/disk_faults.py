"""Classifies storage errors: the disk is unwritable, the file is corrupt, or something else is wrong.

A device starts even on a disk that is full, read-only or broken, and it replaces corrupt files. Any other error, such
as a missing permission, has to be corrected by a person.
"""

from __future__ import annotations

import errno
import sqlite3
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.files.os_errors import why_unwritable

if TYPE_CHECKING:
    from pathlib import Path

PROBE_BYTES: Final = 64 * 1024
"""Size of the test write. SQLite needs about as much for a transaction."""
_ERRNOS: Final = frozenset((errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO))
_DISK_CODES: Final = frozenset(
    (
        sqlite3.SQLITE_FULL,
        sqlite3.SQLITE_IOERR,
        sqlite3.SQLITE_READONLY,
        sqlite3.SQLITE_CANTOPEN,
    )
)
_BUSY_CODES: Final = frozenset(
    (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_PROTOCOL)
)


def is_disk_fault(error: Exception) -> bool:
    """Return whether an error means that the disk cannot be written at present."""
    if isinstance(error, OSError):
        return error.errno in _ERRNOS
    return _code(error) in _DISK_CODES


def is_damage(error: Exception) -> bool:
    """Return whether an error from a database means that the database is corrupt."""
    if isinstance(error, OSError):
        return error.errno == errno.EISDIR
    return _code(error) not in _DISK_CODES | _BUSY_CODES


def describe_disk_error(error: Exception, folder: Path) -> str:
    """Return why a file in a folder cannot be used, such as "No space left on device"."""
    if isinstance(error, sqlite3.Error) and is_disk_fault(error):
        import tempfile  # noqa: PLC0415 - few devices need it

        try:  # a test write gets the system's reason, which is more precise than SQLite's
            with tempfile.TemporaryFile(dir=folder) as probe:
                probe.write(bytes(PROBE_BYTES))
        except OSError as probe_error:
            error = probe_error
    if isinstance(error, OSError):
        return why_unwritable(folder / "file", error)
    return str(error)


def _code(error: Exception) -> int:
    """Return SQLite's primary result code; 0 if the error is not from SQLite."""
    return int(getattr(error, "sqlite_errorcode", 0)) & 0xFF
