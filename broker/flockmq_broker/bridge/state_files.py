"""The small files in which a bridge remembers something over a restart of its device.

One has the topics whose retained values the broker has not received yet. Without it, if a value changed in the mesh
while the broker was away and the device then restarted, the broker's older value would replace it. The other has what
this gateway has sent (`outbound/progress.py`), for another that was off meanwhile.

A file that cannot be read counts as empty, and one that cannot be written is logged.
"""

from __future__ import annotations

from threading import Lock
from typing import TYPE_CHECKING, Generic, TypeVar

import msgspec

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.state_file import StateFile
from flockmq_broker.base.logs import get_logger
from flockmq_broker.bridge.outbound.sent_clocks import Ranges

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["Memory", "pending_retained", "sent_ranges"]

logger = get_logger(__name__)

T = TypeVar("T")


class Memory(Generic[T]):
    """One file.

    Args:
        path: Where it is; None: nothing is stored.
        kind: The type of its value, which is empty without arguments.
        consequence: What follows if it is lost, for the log.
    """

    def __init__(self, path: Path | None, kind: type[T], consequence: str) -> None:
        self._file = None if path is None else StateFile(path, consequence)
        self._consequence = consequence
        self._lock = Lock()  # the device may stop while a thread writes
        self.value = self._written = self._read(kind)
        """What to store; replaced, never changed in place."""
        self._problem = ""
        """Why the file could not be written last time."""

    @property
    def is_due(self) -> bool:
        """Whether `value` is not in the file."""
        return self._file is not None and self.value != self._written

    def _read(self, kind: type[T]) -> T:
        if self._file is None:
            return kind()
        try:
            return msgspec.json.decode(self._file.path.read_bytes(), type=kind)
        except FileNotFoundError:
            return kind()
        except (OSError, ValueError) as error:
            self._file.keep_damaged(str(error))
            return kind()

    def write(self) -> None:
        """Write `value` to the file if it has changed. Blocks until it is on disk."""
        with self._lock:
            value = self.value
            if self._file is None or not self.is_due:
                return
            try:
                self._file.write(msgspec.json.encode(value))
            except SecretUnusable as error:
                if str(error) != self._problem:  # another attempt follows each second
                    logger.warning("%s; after a restart, %s", error, self._consequence)
                self._problem = str(error)
            else:
                self._written, self._problem = value, ""


def pending_retained(path: Path | None) -> Memory[list[str]]:
    """Return the file of the topics whose retained values are not sent yet."""
    consequence = "changes of retained values that a bridge had not sent may be lost"
    return Memory(path, list[str], consequence)


def sent_ranges(path: Path | None) -> Memory[Ranges]:
    """Return the file of what was sent, which lies beside the one at `path`."""
    consequence = "another gateway may repeat messages that a bridge had sent"
    return Memory(path and path.with_suffix(".sent.json"), Ranges, consequence)
