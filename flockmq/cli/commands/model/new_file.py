"""Creates a file that gets its name only once it is complete. It never replaces another file.

On Linux the file has no name while it is written, so even `kill -9` leaves nothing behind. Other systems, and file
systems such as FAT, lack that feature. There a killed program leaves a file whose name ends in `.partial`.
"""

from __future__ import annotations

import os
import secrets
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, BinaryIO

from flockmq_agent.contract.errors import RecordingError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@contextmanager
def new_file(path: Path) -> Iterator[BinaryIO]:
    """Yield a file to write, which appears at `path` if the block succeeds.

    Raises:
        RecordingError: The path exists, or the file cannot be written.
    """
    try:
        _check_unused(path)
        unnamed = _open_unnamed(path.parent)
        with _partial_file(path) if unnamed is None else _linked_file(unnamed, path) as file:
            yield file
            file.flush()
    except FileExistsError:
        raise RecordingError(f"{path} already exists; choose another name") from None
    except OSError as error:
        raise RecordingError(f"{path} cannot be written: {error.strerror}") from None


def _check_unused(path: Path) -> None:
    with suppress(FileNotFoundError):
        path.lstat()
        raise FileExistsError


def _open_unnamed(folder: Path) -> int | None:
    """Return the descriptor of a new file without a name; None if the system could not name it later."""
    with suppress(AttributeError, OSError):
        os.stat("/proc/self/fd")  # noqa: PTH116 - only its error matters
        return os.open(folder, os.O_TMPFILE | os.O_WRONLY, 0o666)
    return None


@contextmanager
def _linked_file(descriptor: int, path: Path) -> Iterator[BinaryIO]:
    with open(descriptor, "wb") as file:
        yield file
        # Python follows the symbolic link only if it gets a src_dir_fd, which an absolute path then ignores.
        os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor)


@contextmanager
def _partial_file(path: Path) -> Iterator[BinaryIO]:
    partial = path.with_name(f"{path.name}.{secrets.token_hex(4)}.partial")
    try:
        with partial.open("xb") as file:
            yield file
        _check_unused(path)
        partial.rename(path)
    finally:
        partial.unlink(missing_ok=True)
