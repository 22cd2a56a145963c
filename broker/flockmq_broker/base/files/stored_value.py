"""A typed value that outlives a restart in a small state file.

A missing file gives the empty value. So does an unreadable one, which is set aside (`state_file.py`). A failed write
leaves the earlier file in place. The owner decides when to write, and tries again.

Each write stores the newest value, and writes take turns. So a write that a slow disk holds up never replaces a later
one, even if its caller was cancelled.

Keys, certificates and revocations are no such values: a device must not start with empty ones.
"""

from __future__ import annotations

import asyncio
from threading import Lock
from typing import TYPE_CHECKING, Generic, TypeVar

import msgspec

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.damaged_files import damaged_files
from flockmq_broker.base.files.state_file import StateFile
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from pathlib import Path

logger = get_logger(__name__)

T = TypeVar("T")


class StoredValue(Generic[T]):
    """One state file, which is read at once, and its value in memory.

    Args:
        path: The file's path; None: nothing is stored.
        kind: The type of the value.
        empty: The value if there is no usable file.
        consequence: Describes the effect of losing the file, for the log.
        is_binary: Whether the format is MessagePack instead of JSON.
    """

    def __init__(
        self,
        path: Path | None,
        kind: type[T],
        empty: T,
        consequence: str,
        *,
        is_binary: bool = False,
    ) -> None:
        self._file = None if path is None else StateFile(path, consequence)
        self._consequence = consequence
        self._codec = msgspec.msgpack if is_binary else msgspec.json
        self._lock = Lock()
        self._empty = empty
        self.was_damaged = False
        """Whether the file was unusable at this start, or at an earlier one that has not replaced it."""
        self.problem = ""
        """Why `try_write` or `save` could not store the value; empty once it is stored."""
        self.value = self._written = empty
        """The value to store. Replace it; never change it in place."""
        if path is not None:
            self._read(path, kind)

    @property
    def is_due(self) -> bool:
        """Whether `value` has changed since it was last written."""
        return self._file is not None and self.value != self._written

    @property
    def stored(self) -> T:
        """The value that a restart would find; the present value if nothing is stored."""
        return self.value if self._file is None else self._written

    def reject(self, reason: str) -> None:
        """Treat the file as damaged, and continue with the empty value."""
        self.was_damaged = True
        self.value = self._written = self._empty
        if self._file is not None:
            self._file.keep_damaged(reason)

    def write(self) -> None:
        """Write `value` if it has changed. Blocks until it is on disk.

        Raises:
            SecretUnusable: The file cannot be written.
        """
        with self._lock:
            value = self.value
            if self._file is not None and value != self._written:
                self._file.write(self._codec.encode(value))
            self._written, self.problem = value, ""

    def try_write(self) -> None:
        """Write like `write`, but keep a failure in `problem`, and log it once."""
        try:
            self.write()
        except SecretUnusable as error:
            if str(error) != self.problem:
                logger.warning("%s; after a restart, %s", error, self._consequence)
            self.problem = str(error)

    async def save(self, value: T) -> bool:
        """Replace the value, and write it in a thread if necessary. Return whether it is stored."""
        self.value = value
        if self._lock.locked() or self.is_due or self.problem:
            await asyncio.to_thread(self.try_write)
        return not self.problem

    def _read(self, path: Path, kind: type[T]) -> None:
        try:
            self.value = self._written = self._codec.decode(path.read_bytes(), type=kind)
        except FileNotFoundError:
            self.was_damaged = any(
                damaged.stem == path.name for damaged in damaged_files(path.parent)
            )
        except (OSError, ValueError, RecursionError) as error:
            self.reject(str(error))
