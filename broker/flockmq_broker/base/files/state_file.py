"""A small state file that is read once at start, written atomically, and set aside if it is corrupt.

A corrupt file is renamed before it is overwritten, even if the disk was unwritable at the start.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.damaged_files import set_aside
from flockmq_broker.base.files.secret_file import write_file

if TYPE_CHECKING:
    from pathlib import Path


class StateFile:
    """Writes a file of a device's state. `StoredValue` adds reading and encoding.

    Args:
        path: The file's path.
        consequence: Describes the effect of losing the file, for the log.
    """

    def __init__(self, path: Path, consequence: str) -> None:
        self.path = path
        self._consequence = consequence
        self._damage = ""
        """Why the file is corrupt, while it has not been renamed yet; otherwise empty."""

    def keep_damaged(self, reason: str) -> None:
        """Set the corrupt file aside, now or before the next write."""
        self._damage = reason
        with contextlib.suppress(OSError):  # the disk may be read-only
            self._rename()

    def write(self, content: bytes) -> None:
        """Write or replace the file atomically.

        Raises:
            SecretUnusable: The file cannot be written.
        """
        if self._damage:
            try:
                self._rename()
            except OSError as error:
                raise SecretUnusable(f"{self.path} cannot be renamed: {error.strerror}") from None
        write_file(self.path, content, secret=True)

    def _rename(self) -> None:
        with contextlib.suppress(FileNotFoundError):  # somebody has removed it
            set_aside(self.path, self._damage, self._consequence)
        self._damage = ""
