"""Turns system errors into readable text, without error numbers."""

import errno
import os
import re
from pathlib import Path
from typing import Final

__all__ = ["error_text", "why_unwritable"]

_PLACES: Final = ("call failed", "attempting to bind")
_NUMBER: Final = re.compile(r"\[Errno -?\d+\] ")


def error_text(error: Exception, silent: str = "no answer") -> str:
    """Return the text of an error, or `silent` for one without text, such as a time-out.

    Where asyncio names a call and its address instead of the reason, or around it, only the reason is returned.
    """
    if isinstance(error, OSError) and error.errno and any(at in str(error) for at in _PLACES):
        return os.strerror(error.errno)
    return _NUMBER.sub("", str(error)) or silent


def why_unwritable(path: Path, error: OSError) -> str:
    """Return why a file cannot be written. If its folder is missing on a read-only disk, the disk is the cause."""
    if isinstance(error, FileNotFoundError):
        existing = next(folder for folder in path.absolute().parents if folder.exists())
        if os.statvfs(existing).f_flag & os.ST_RDONLY:
            return os.strerror(errno.EROFS)
    return error.strerror or str(error)
