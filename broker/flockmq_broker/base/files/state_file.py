"""Writes a small file that a device reads once, when it starts, and keeps it if it is damaged.

A damaged file is renamed before anything is written in its place, also if the disk takes nothing at the start.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.damaged_files import set_aside
from flockmq_broker.base.files.secret_file import write_file

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["StateFile"]


class StateFile:
    """A file of a device's state.

    Args:
        path: Where it is.
        consequence: What follows if it is damaged, for the log.
    """

    def __init__(self, path: Path, consequence: str) -> None:
        self.path = path
        self._consequence = consequence
        self._damage = ""
        """What is wrong with the file that is still there; empty: nothing."""

    def keep_damaged(self, reason: str) -> None:
        """Rename the file, now or before the next write, because it is damaged."""
        self._damage = reason
        with contextlib.suppress(OSError):  # the disk may be read-only
            self._rename()

    def write(self, content: bytes) -> None:
        """Write or replace the file, completely or not at all.

        Raises:
            SecretUnusable: It cannot be written.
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
