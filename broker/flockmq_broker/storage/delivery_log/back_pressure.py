"""Back pressure: throttles this device's publishers before an active reader would lose messages to a full log.

Acknowledgements are delayed while a reader pins a large part of the log and its backlog is growing. So a reader that
returns to a long backlog and is catching up delays nobody. Only publishers on that reader's topics wait, and only if
this device contributes enough for throttling to help. Publishers are never stopped: each wait is limited, and a stalled
reader causes none. Messages of other devices are not throttled.

All calls must come from one event loop. No method raises.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.storage.delivery_log.reader import LogReader

PINNED_PARTS: Final = 4
"""A reader may pin 1/PINNED_PARTS of the log. With more, it could be the largest reader of a full log, and lose."""
GROWTH_PARTS: Final = 64
"""Beyond that, its backlog may grow by 1/GROWTH_PARTS of the log, to absorb a burst. The value is an estimate."""
FEW_BYTES: Final = 128 * 1024
"""A message is ignored here unless one of its readers has a larger backlog. This is far below what a reader may pin of
the smallest log."""
OWN_PARTS: Final = 8
"""This device may always publish 1/OWN_PARTS of what a reader consumes, however much others send. An estimate."""
STALLED_S: Final = 10.0
"""A reader that has consumed nothing for this long counts as stalled. The value is an estimate."""
WAIT_S_MAX: Final = 2.0
"""The longest wait, as for a lagging client. Publishers then get their acknowledgements, and send one more window."""
POLL_S: Final = 0.01
"""Polling interval while publishers wait."""


@dataclass(slots=True)
class _ReaderProgress:
    """The recent progress of an active reader."""

    read_s: float
    """When the reader last consumed messages."""
    least_bytes: int
    """The reader's smallest backlog since it became active."""
    own_bytes: int
    """Bytes that this device has recently published for the reader beyond its guaranteed share."""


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
        self._active: dict[LogReader, _ReaderProgress] = {}

    def on_read(self, reader: LogReader, size_bytes: int) -> None:
        """Record that a reader's client or broker is consuming messages, and has consumed `size_bytes` more."""
        now_s, least_bytes, own_bytes = time.monotonic(), reader.waiting_bytes, 0
        if (before := self._active.get(reader)) and now_s - before.read_s < STALLED_S:
            least_bytes = min(least_bytes, before.least_bytes)
            own_bytes = max(0, before.own_bytes - size_bytes // OWN_PARTS)
        self._active[reader] = _ReaderProgress(now_s, least_bytes, own_bytes)

    def on_published(self, readers: list[LogReader], topic: str, size_bytes: int) -> None:
        """Note that a message of this device at QoS 1 or 2 was logged for these readers."""
        for reader in readers:
            if (progress := self._active.get(reader)) is None:
                continue
            bytes_max = self._bytes_max()
            # Cap the total, so that a flood is forgotten soon after it ends.
            progress.own_bytes = min(progress.own_bytes, 2 * bytes_max // GROWTH_PARTS) + size_bytes
            pins_much = reader.waiting_bytes > bytes_max // PINNED_PARTS
            if pins_much and topic not in self.topics and self._is_overrun(reader):
                self.topics.add(topic)
                if self._timer is None:
                    self._poll(reader, time.monotonic() + WAIT_S_MAX)

    async def wait(self, topic: str) -> None:
        """Return when a publisher on a topic may continue."""
        if topic in self.topics:
            await self._ended.wait()

    def forget(self, reader: LogReader) -> None:
        """Forget a reader that was closed."""
        self._active.pop(reader, None)

    def close(self) -> None:
        """Release all waiting publishers."""
        self._active.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._release()

    def _is_overrun(self, reader: LogReader) -> bool:
        if (progress := self._active.get(reader)) is None:
            return False
        bytes_max = self._bytes_max()
        burst_bytes = bytes_max // GROWTH_PARTS
        return (
            reader.waiting_bytes
            > max(bytes_max // PINNED_PARTS, progress.least_bytes + burst_bytes)
            and progress.own_bytes > burst_bytes
            and time.monotonic() - progress.read_s < STALLED_S
        )

    def _poll(self, reader: LogReader, until_s: float) -> None:
        if time.monotonic() < until_s and self._is_overrun(reader):
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll, reader, until_s)
        else:
            self._release()

    def _release(self) -> None:
        self.topics.clear()
        self._ended.set()
        self._ended, self._timer = asyncio.Event(), None
        self._on_ended()
