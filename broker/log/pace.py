"""Slows this device's publishers before a reader that reads would lose messages to a full log.

Decides: when acknowledgements wait. That is while a reader pins a large part of the log, and more than it did before;
so one that returns to a long backlog and catches up holds up nobody. Publishers are never stopped: each wait ends,
and a reader that has stopped reading causes none. Messages of other devices are not slowed.

Assumes: one event loop. No method raises.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.broker.log.reader import Reader

__all__ = ["Pace"]

PINNED_PARTS: Final = 4
"""A reader may pin one of so many parts of the log. With more, it could be the largest of a few in a full one."""
GROWTH_PARTS: Final = 64
"""Beyond that, its backlog may grow by one of so many parts: a burst. Guess."""
STALLED_S: Final = 10.0
"""A reader that has taken nothing for so long does not read. Guess."""
WAIT_S_MAX: Final = 2.0
"""The longest wait, as for a client that lags. Publishers then get their acknowledgements, and send one window more."""
LOOK_S: Final = 0.01
"""Between two looks while they wait."""


class Pace:
    """The pace of one device's publishers.

    Args:
        bytes_max: Returns how large the log may be.
    """

    def __init__(self, bytes_max: Callable[[], int]) -> None:
        self.hold: Callable[[bool], None] = lambda _: None
        """Is called with whether clients' acknowledgements have to wait."""
        self.ended: asyncio.Event | None = None
        """Is set at the end of the present wait; None if there is none."""
        self._bytes_max = bytes_max
        self._timer: asyncio.TimerHandle | None = None
        self._reading: dict[Reader, tuple[float, int]] = {}
        """When each reader last took something, and the fewest bytes that have waited since it began to."""

    def on_read(self, reader: Reader) -> None:
        """Note that the client or broker of a reader has taken messages."""
        now_s, least_bytes = time.monotonic(), reader.waiting_bytes
        if (before := self._reading.get(reader)) and now_s - before[0] < STALLED_S:
            least_bytes = min(least_bytes, before[1])
        self._reading[reader] = now_s, least_bytes

    def on_published(self, readers: list[Reader]) -> None:
        """Note that a message of this device at QoS 1 or 2 was logged for these readers."""
        if self.ended is None and self._reading:
            for reader in filter(self._is_overrun, readers):
                self.ended = asyncio.Event()
                self.hold(True)  # noqa: FBT003 - a callback
                self._look(reader, time.monotonic() + WAIT_S_MAX)
                break

    def forget(self, reader: Reader) -> None:
        """Note that a reader has ended."""
        self._reading.pop(reader, None)

    def close(self) -> None:
        """Let nobody wait any more."""
        self._reading.clear()
        if self._timer is not None:
            self._timer.cancel()
        self._release()

    def _is_overrun(self, reader: Reader) -> bool:
        if reader not in self._reading:
            return False
        (read_s, least_bytes), bytes_max = self._reading[reader], self._bytes_max()
        allowed_bytes = max(bytes_max // PINNED_PARTS, least_bytes + bytes_max // GROWTH_PARTS)
        return reader.waiting_bytes > allowed_bytes and time.monotonic() - read_s < STALLED_S

    def _look(self, reader: Reader, until_s: float) -> None:
        if time.monotonic() < until_s and self._is_overrun(reader):
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._look, reader, until_s)
        else:
            self._release()

    def _release(self) -> None:
        if self.ended is not None:
            self.ended.set()
            self.ended = None
            self.hold(False)  # noqa: FBT003 - a callback
