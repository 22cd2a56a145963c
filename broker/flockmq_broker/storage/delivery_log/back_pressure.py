"""Back pressure: throttles this device's publishers before an active cursor would lose messages to a full log.

Acknowledgements are delayed while a cursor pins a large part of the log and its backlog is growing. So a cursor that
returns to a long backlog and is catching up delays nobody. Only publishers on that cursor's topics wait, and only if
this device contributes enough for throttling to help. Publishers are never stopped: each wait is limited, and a stalled
cursor causes none. Messages of other devices are not throttled.

All calls must come from one event loop. No method raises.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.storage.delivery_log.cursor import LogCursor

PINNED_DIVISOR: Final = 4
"""A cursor may pin 1/PINNED_DIVISOR of the log. With more, it could have the largest backlog of a full log, and lose
messages."""
GROWTH_DIVISOR: Final = 64
"""Beyond that, its backlog may grow by 1/GROWTH_DIVISOR of the log, to absorb a burst. The value is an estimate."""
FEW_BYTES: Final = 128 * 1024
"""A message is ignored here unless one of its cursors has a larger backlog. This is far below what a cursor may pin of
the smallest log."""
OWN_DIVISOR: Final = 8
"""This device may always publish 1/OWN_DIVISOR of what a cursor consumes, however much others send. An estimate."""
STALLED_S: Final = 10.0
"""A cursor that has consumed nothing for this long counts as stalled. The value is an estimate."""
WAIT_S_MAX: Final = 2.0
"""The longest wait, as for a lagging client. Publishers then get their acknowledgements, and send one more window."""
POLL_S: Final = 0.01
"""Polling interval while publishers wait."""


@dataclass(slots=True)
class _CursorProgress:
    """The recent progress of an active cursor."""

    read_s: float
    """When the cursor last consumed messages."""
    least_bytes: int
    """The cursor's smallest backlog since it became active."""
    own_bytes: int
    """Bytes that this device has recently published for the cursor beyond its guaranteed share."""


class PublisherThrottle:
    """Throttles the publishers of one device.

    Args:
        bytes_max: Returns the log's current size limit.
        on_ended: Called at the end of each wait.
    """

    def __init__(
        self, bytes_max: Callable[[], int], on_ended: Callable[[], None] = lambda: None
    ) -> None:
        self.topics: set[str] = set()
        """The topics whose publishers are waiting. Cleared at the end of each wait."""
        self._on_ended = on_ended
        self._ended = asyncio.Event()
        self._bytes_max = bytes_max
        self._timer: asyncio.TimerHandle | None = None
        self._active: dict[LogCursor, _CursorProgress] = {}

    def on_read(self, cursor: LogCursor, size_bytes: int) -> None:
        """Record that a cursor's client or broker is consuming messages, and has consumed `size_bytes` more."""
        now_s, least_bytes, own_bytes = time.monotonic(), cursor.waiting_bytes, 0
        if (before := self._active.get(cursor)) and now_s - before.read_s < STALLED_S:
            least_bytes = min(least_bytes, before.least_bytes)
            own_bytes = max(0, before.own_bytes - size_bytes // OWN_DIVISOR)
        self._active[cursor] = _CursorProgress(now_s, least_bytes, own_bytes)

    def on_published(self, cursors: list[LogCursor], topic: str, size_bytes: int) -> None:
        """Note that a message of this device at QoS 1 or 2 was logged for these cursors."""
        for cursor in cursors:
            if (progress := self._active.get(cursor)) is None:
                continue
            bytes_max = self._bytes_max()
            # Cap the total, so that a flood is forgotten soon after it ends.
            progress.own_bytes = (
                min(progress.own_bytes, 2 * bytes_max // GROWTH_DIVISOR) + size_bytes
            )
            pins_much = cursor.waiting_bytes > bytes_max // PINNED_DIVISOR
            if pins_much and topic not in self.topics and self._is_overrun(cursor):
                self.topics.add(topic)
                if self._timer is None:
                    self._poll(cursor, time.monotonic() + WAIT_S_MAX)

    async def wait(self, topic: str) -> None:
        """Return when a publisher on a topic may continue."""
        if topic in self.topics:
            await self._ended.wait()

    def forget(self, cursor: LogCursor) -> None:
        """Forget a cursor that was closed."""
        self._active.pop(cursor, None)

    def close(self) -> None:
        """Release all waiting publishers."""
        self._active.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._release()

    def _is_overrun(self, cursor: LogCursor) -> bool:
        if (progress := self._active.get(cursor)) is None:
            return False
        bytes_max = self._bytes_max()
        burst_bytes = bytes_max // GROWTH_DIVISOR
        return (
            cursor.waiting_bytes
            > max(bytes_max // PINNED_DIVISOR, progress.least_bytes + burst_bytes)
            and progress.own_bytes > burst_bytes
            and time.monotonic() - progress.read_s < STALLED_S
        )

    def _poll(self, cursor: LogCursor, until_s: float) -> None:
        if time.monotonic() < until_s and self._is_overrun(cursor):
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll, cursor, until_s)
        else:
            self._release()

    def _release(self) -> None:
        self.topics.clear()
        self._ended.set()
        self._ended, self._timer = asyncio.Event(), None
        self._on_ended()
