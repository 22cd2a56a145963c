"""Counts the bytes that a store writes, so that users can estimate the wear of an SD card.

Journals count the whole pages that their syncs write. SQLite does not tell Python how much it writes, so a checkpoint
counts what its thread has passed to the kernel; where the kernel does not report that, only journals count. The file
system's own metadata is not included. The kernel's `write_bytes` would overstate the wear several times, since it
counts a whole folio of the page cache for each changed page.
"""

from __future__ import annotations

from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_THREAD_IO: Final = Path("/proc/thread-self/io")


class WriteMeter:
    """The bytes that one store has written. Each of its two counts is changed under one of the store's locks."""

    def __init__(self) -> None:
        self.journal_bytes = 0
        self._checkpoint_bytes = 0

    @property
    def total_bytes(self) -> int:
        """All bytes so far."""
        return self.journal_bytes + self._checkpoint_bytes

    @contextmanager
    def checkpoint(self) -> Iterator[None]:
        """Count what this thread writes within the block."""
        before = _written_by_thread()
        try:
            yield
        finally:
            if before is not None and (after := _written_by_thread()) is not None:
                self._checkpoint_bytes += after - before


def _written_by_thread() -> int | None:
    try:
        words = _THREAD_IO.read_bytes().split()
        return int(words[words.index(b"wchar:") + 1])
    except (OSError, ValueError):
        return None
