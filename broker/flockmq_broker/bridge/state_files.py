"""The small JSON files in which a bridge keeps state across restarts.

One file lists the topics whose retained values the broker has not received yet. Without it, if a value changed in the
mesh while the broker was down and the device then restarted, the broker's older value would replace the change. The
second file records what this gateway has sent (`outbound/progress.py`), for another gateway that was off meanwhile. The
third says whether this gateway's session at the broker counts (`inbound/handover.py`).

An unreadable file is treated as empty. Write errors are logged.
"""

from __future__ import annotations

from threading import Lock
from typing import TYPE_CHECKING, Generic, TypeVar

import msgspec

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.state_file import StateFile
from flockmq_broker.base.logs import get_logger
from flockmq_broker.bridge.outbound.sent_clocks import ClockRanges

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["BridgeStateFile", "Responsibility", "pending_retained", "responsibility", "sent_ranges"]

logger = get_logger(__name__)

T = TypeVar("T")


class Responsibility(msgspec.Struct, frozen=True, omit_defaults=True):
    """Whether a gateway is responsible for the messages in its session. The names of the fields are stored."""

    term: int = 0
    """How often the gateway has become active, or has reconnected as the active one."""
    left_to: str = ""
    """The gateway that is responsible in its place; empty if it is responsible itself."""
    relieved: dict[str, int] = {}
    """The other gateways whose sessions are no longer needed, each with its term."""


class BridgeStateFile(Generic[T]):
    """One state file, and its value in memory.

    Args:
        path: The file's path; None: nothing is stored.
        kind: The type of the value. Calling it without arguments must give the empty value.
        consequence: Describes the effect of losing the file, for the log.
    """

    def __init__(self, path: Path | None, kind: type[T], consequence: str) -> None:
        self._file = None if path is None else StateFile(path, consequence)
        self._consequence = consequence
        self._lock = Lock()  # the device may stop while a thread writes
        self.value = self._written = self._read(kind)
        """The value to store. Replace it; never change it in place."""
        self._problem = ""
        """Why the file could not be written last time."""

    @property
    def is_due(self) -> bool:
        """Whether `value` has changed since it was last written."""
        return self._file is not None and self.value != self._written

    @property
    def stored(self) -> T:
        """The value that a restart would find; the present value if nothing is stored."""
        return self.value if self._file is None else self._written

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


def pending_retained(path: Path | None) -> BridgeStateFile[list[str]]:
    """Return the file of the topics whose retained values are not sent yet."""
    consequence = "changes of retained values that a bridge had not sent may be lost"
    return BridgeStateFile(path, list[str], consequence)


def sent_ranges(path: Path | None) -> BridgeStateFile[ClockRanges]:
    """Return the file of sent ranges, which is stored next to the file at `path`."""
    consequence = "another gateway may repeat messages that a bridge had sent"
    return BridgeStateFile(path and path.with_suffix(".sent.json"), ClockRanges, consequence)


def responsibility(path: Path | None) -> BridgeStateFile[Responsibility]:
    """Return the file of the gateway's responsibility, which is stored next to the file at `path`."""
    consequence = "a bridge may repeat messages that another gateway had let in"
    return BridgeStateFile(path and path.with_suffix(".session.json"), Responsibility, consequence)
