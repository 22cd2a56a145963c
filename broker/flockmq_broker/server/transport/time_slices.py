"""Time slicing: limits how long all connections together may work within one turn of the event loop.

Work that takes longer continues in a later turn, one connection after the other. Such work must check the time often,
and check whether its connection has closed meanwhile.

A slice limits how long others wait within a turn, but such turns may follow each other without a break. If neighbours
share the loop, deferred work therefore continues only after a pause.

A slice counts CPU time, so it does not end because the process was interrupted. On a device that is short of CPU time,
turns are long, and each finds more work than a slice holds. The backlog would grow without end, while timers and the
model still ran in every turn. So a slice grows with the time for which its work has waited.

Checking the time, and scheduling the end of the slice, cost as much as a small packet. So the first few small reads of
a turn are handled without a check.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from flockmq_broker.server.limits import SLICE_PAUSE_S

_UNCHECKED_BYTES: Final = 2048
"""Bytes that may be read between two checks of the time. That is 0.1 ms of work from clients, and 1 ms from a neighbour
with small signed bundles (measured)."""
_READ_BYTES: Final = 256
"""Fixed cost that is added to each read's length, so that at most eight reads go unchecked. The value is an estimate.
"""
_WAIT_DIVISOR: Final = 10
"""A slice lasts at least a tenth of the time for which its work has waited, so that it adds little to a long turn."""
_GROWTH_MAX: Final = 10
"""The factor by which a slice may grow. Eight neighbours need that much in turns of a second."""
_STRETCH_MAX: Final = 500
"""A slice also ends after this many times its length has passed, since work that blocks uses no CPU time. A device
with a fiftieth of a core still gets its fully grown slice."""


class TimeSlices:
    """Gives out one time slice per turn, and pauses before deferred work continues.

    It pauses only if `is_shared` says that others need the loop.
    """

    def __init__(self, slice_s: float, is_shared: Callable[[], bool] = lambda: False) -> None:
        self._slice_s = slice_s
        self._is_shared = is_shared
        self._began_s: float | None = None  # set once the slice has started
        self._began_cpu_s = 0.0
        self._waiting_since_s: float | None = None  # the start of the slice that deferred work
        self._unchecked_bytes = 0  # since the last check
        self._deferred: deque[Callable[[], None]] = deque()

    def is_over(self) -> bool:
        """Return whether this turn's slice is used up."""
        self._unchecked_bytes = 0
        now_s = time.monotonic()  # uvloop's clock does not advance within a turn
        if self._began_s is None:
            self._began_s, self._began_cpu_s = now_s, time.thread_time()
            asyncio.get_running_loop().call_soon(self._turn_ended)
        if now_s - self._began_s < self._slice_s:
            return False
        if now_s - self._began_s >= _STRETCH_MAX * self._slice_s:
            return True
        waited_s = now_s - (self._waiting_since_s or self._began_s)
        allowed_s = min(max(self._slice_s, waited_s / _WAIT_DIVISOR), _GROWTH_MAX * self._slice_s)
        return time.thread_time() - self._began_cpu_s >= allowed_s

    def is_over_for(self, read_bytes: int) -> bool:
        """Return `is_over` before a read is handled. Until the slice has started, a few small reads skip the check."""
        self._unchecked_bytes += _READ_BYTES + read_bytes
        is_checked = self._began_s is not None or self._unchecked_bytes > _UNCHECKED_BYTES
        return is_checked and self.is_over()

    def defer(self, work: Callable[[], None]) -> None:
        """Call `work` in a later turn, since the slice is over."""
        self._deferred.append(work)

    def _turn_ended(self) -> None:
        if self._deferred and self._is_shared():
            asyncio.get_running_loop().call_later(SLICE_PAUSE_S, self._start_slice)
        else:
            self._start_slice()

    def _start_slice(self) -> None:
        self._waiting_since_s = self._began_s if self._deferred else None
        self._began_s = None
        while self._deferred and not self.is_over():
            self._deferred.popleft()()
