"""Turns system errors into readable text, without error numbers."""

import errno
import os
import re
from pathlib import Path
from typing import Final

_ASYNCIO_PHRASES: Final = ("call failed", "attempting to bind")
_NUMBER: Final = re.compile(r"\[Errno -?\d+\] ")


def error_text(error: Exception, silent: str = "no answer") -> str:
    """Return the text of an error, or `silent` for an error without text, such as a time-out.

    asyncio's messages sometimes name the call and address instead of the reason, or in addition to it. Only the reason
    is returned then.
    """
    if (
        isinstance(error, OSError)
        and error.errno
        and any(at in str(error) for at in _ASYNCIO_PHRASES)
    ):
        return os.strerror(error.errno)
    return _NUMBER.sub("", str(error)) or silent


def why_unwritable(path: Path, error: OSError) -> str:
    """Return why a file cannot be written. If its folder is missing on a read-only disk, the disk is the cause."""
    if isinstance(error, FileNotFoundError):
        existing = next(folder for folder in path.absolute().parents if folder.exists())
        if os.statvfs(existing).f_flag & os.ST_RDONLY:
            return os.strerror(errno.EROFS)
    return error.strerror or str(error)
