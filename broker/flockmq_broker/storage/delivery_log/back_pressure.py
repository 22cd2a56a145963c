"""Slows this device's publishers before a reader that reads would lose messages to a full log.

Decides: when acknowledgements wait. That is while a reader pins a large part of the log, and more than it did before;
so one that returns to a long backlog and catches up holds up nobody. Only those wait who publish on its topics, and
only if this device adds enough that waiting helps. Publishers are never stopped: each wait ends, and a reader that has
stopped reading causes none. Messages of other devices are not slowed.

Assumes: one event loop. No method raises.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["FEW_BYTES", "Pace"]

PINNED_PARTS: Final = 4
"""A reader may pin one of so many parts of the log. With more, it could be the largest of a few in a full one."""
GROWTH_PARTS: Final = 64
"""Beyond that, its backlog may grow by one of so many parts: a burst. Guess."""
FEW_BYTES: Final = 128 * 1024
"""While no more wait for its readers, a message is not counted. Far below what one may pin of the smallest log."""
OWN_PARTS: Final = 8
"""This device may always publish one of so many parts of what a reader takes, however much others send. Guess."""
STALLED_S: Final = 10.0
"""A reader that has taken nothing for so long does not read. Guess."""
WAIT_S_MAX: Final = 2.0
"""The longest wait, as for a client that lags. Publishers then get their acknowledgements, and send one window more."""
LOOK_S: Final = 0.01
"""Between two looks while they wait."""


@dataclass(slots=True)
class _Reading:
    """A reader that reads."""

    read_s: float
    """When it last took something."""
    least_bytes: int
    """The fewest that have waited since it began to."""
    own_bytes: int
    """What this device has lately published for it beyond its part."""


class Pace:
    """The pace of one device's publishers.

    Args:
        bytes_max: Returns how large the log may be.
    """

    def __init__(self, bytes_max: Callable[[], int]) -> None:
        self.topics: set[str] = set()
        """Those whose publishers wait now. Is emptied at the end of each wait."""
        self.on_ended: Callable[[], None] = lambda: None
        """Is called then."""
        self._ended = asyncio.Event()
        self._bytes_max = bytes_max
        self._timer: asyncio.TimerHandle | None = None
        self._reading: dict[Reader, _Reading] = {}

    def on_read(self, reader: Reader, size_bytes: int) -> None:
        """Note that the client or broker of a reader takes messages, and how much has left the log for it."""
        now_s, least_bytes, own_bytes = time.monotonic(), reader.waiting_bytes, 0
        if (before := self._reading.get(reader)) and now_s - before.read_s < STALLED_S:
            least_bytes = min(least_bytes, before.least_bytes)
            own_bytes = max(0, before.own_bytes - size_bytes // OWN_PARTS)
        self._reading[reader] = _Reading(now_s, least_bytes, own_bytes)

    def on_published(self, readers: list[Reader], topic: str, size_bytes: int) -> None:
        """Note that a message of this device at QoS 1 or 2 was logged for these readers."""
        for reader in readers:
            if (reading := self._reading.get(reader)) is None:
                continue
            bytes_max = self._bytes_max()
            # The limit lets a flood be forgotten soon after its end.
            reading.own_bytes = min(reading.own_bytes, 2 * bytes_max // GROWTH_PARTS) + size_bytes
            pins_much = reader.waiting_bytes > bytes_max // PINNED_PARTS
            if pins_much and topic not in self.topics and self._is_overrun(reader):
                self.topics.add(topic)
                if self._timer is None:
                    self._look(reader, time.monotonic() + WAIT_S_MAX)

    async def wait(self, topic: str) -> None:
        """Return when a publisher on a topic may go on."""
        if topic in self.topics:
            await self._ended.wait()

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
        if (reading := self._reading.get(reader)) is None:
            return False
        bytes_max = self._bytes_max()
        burst_bytes = bytes_max // GROWTH_PARTS
        return (
            reader.waiting_bytes > max(bytes_max // PINNED_PARTS, reading.least_bytes + burst_bytes)
            and reading.own_bytes > burst_bytes
            and time.monotonic() - reading.read_s < STALLED_S
        )

    def _look(self, reader: Reader, until_s: float) -> None:
        if time.monotonic() < until_s and self._is_overrun(reader):
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._look, reader, until_s)
        else:
            self._release()

    def _release(self) -> None:
        self.topics.clear()
        self._ended.set()
        self._ended, self._timer = asyncio.Event(), None
        self.on_ended()
