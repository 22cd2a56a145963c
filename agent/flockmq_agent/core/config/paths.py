"""File existence checks and temporary folders, with failures reported as `ConfigError`."""

from __future__ import annotations

from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator


def path_exists(path: Path) -> bool:
    """Return whether a file or folder exists.

    Raises:
        ConfigError: A parent folder is not accessible.
    """
    try:
        return path.exists()
    except OSError as error:
        raise ConfigError(
            f"{path} cannot be accessed: {error.strerror}; choose a folder that this user may read"
        ) from None


@contextmanager
def temporary_folder(prefix: str = "flockmq-") -> Iterator[Path]:
    """Create a temporary folder, and delete it afterwards.

    Raises:
        ConfigError: The disk is full, or is not writable.
    """
    import tempfile  # noqa: PLC0415 - devices do not need it

    try:
        folder = tempfile.TemporaryDirectory(prefix=prefix)
    except OSError as error:
        raise ConfigError(
            f"no temporary folder can be created: {error.strerror}; free some space, or set TMPDIR to another folder"
        ) from None
    with folder as name:
        yield Path(name)
