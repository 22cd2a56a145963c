"""Timeouts that do not blame a peer for a suspension of this device.

A device is suspended when its container is paused, its laptop sleeps or its disk hangs. Its event loop then runs its
timers before it reads the data that has arrived meanwhile. So when the time is up, a grace period lets the loop read
the sockets before the deadline fires.
"""

import asyncio
from collections.abc import Callable
from typing import Final

READ_GRACE_S: Final = 0.25
"""Grace period for reading all clients' sockets. 512 reads of 64 KiB take an estimated tenth of it on a Pi."""


class Deadline:
    """Calls `action` when the time is up, unless it is cancelled."""

    __slots__ = ("_action", "_loop", "_timer")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, delay_s: float, action: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._action = action
        self._timer = loop.call_later(delay_s, self._wait_for_reads)

    def cancel(self) -> None:
        """Do not call the action."""
        self._timer.cancel()

    def _wait_for_reads(self) -> None:
        self._timer = self._loop.call_later(READ_GRACE_S, self._action)
