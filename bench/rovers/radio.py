"""One direction of a link through an access point, on virtual time, with a model of TCP under loss.

A lost frame is sent again when a later one has arrived (fast retransmit), or else after a time-out that doubles. Later
frames wait behind it. Acknowledgements are never lost, and there is no congestion window.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from bench.rovers.traffic import Transfer, segments
from bench.warehouse.packets import FRAME_BYTES
from bench.warehouse.wires import DelayedPipe

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextvars import Context

__all__ = ["Radio", "draw_delay_s"]

LATENCY_S: Final = 0.001
"""The least time of a frame through the access point. A random wait with the same mean is added."""
TIMEOUT_S: Final = 0.204
"""Linux's first retransmission time-out on a short link."""


def draw_delay_s(chance: random.Random) -> float:
    """Return the time of one packet through the access point."""
    return LATENCY_S + chance.expovariate(1 / LATENCY_S)


@dataclass
class _Segment:
    frame: bytes
    timeout_s: float = TIMEOUT_S
    timer: asyncio.TimerHandle | None = None
    """Its time-out, while it is lost."""
    has_arrived: bool = False


class Radio(DelayedPipe):
    """Delivers frames in order to the device that runs in `context`, and notes their packets in `log`."""

    on_closed: Callable[[], None]
    """Tells the receiver that the sender has closed the link."""

    def __init__(self, ends: tuple[int, int], context: Context, log: list[Transfer]) -> None:
        super().__init__()
        self.loss = 0.0
        """The probability that a packet is lost."""
        self.faded_until_s = 0.0
        """Until this time of the loop, every packet is lost."""
        self.resent = 0
        """How many frames were sent again, which a real device reads from its kernel."""
        self._ends, self._context, self._log = ends, context, log
        self._loop, self._chance = asyncio.get_running_loop(), random.Random(str(ends))
        self._unread: deque[_Segment] = deque()

    def send(self, frames: list[bytes]) -> None:
        """Send frames, unless the link is closed."""
        for frame in frames if self.is_open else ():
            sizes = segments(len(frame) + FRAME_BYTES)
            self._log += [Transfer(self._loop.time(), *self._ends, size) for size in sizes]
            self._unread.append(segment := _Segment(frame))
            self._transmit(segment)

    def close(self) -> None:
        """Close the link. The receiver notices, unless the link was silent."""
        if self.is_open:
            self._loop.call_later(LATENCY_S, self.on_closed, context=self._context.copy())
        super().close()

    def _transmit(self, segment: _Segment) -> None:
        self.resent += segment.timer is not None
        segment.timer = None
        if self._chance.random() < self.loss or self._loop.time() < self.faded_until_s:
            segment.timer = self._loop.call_later(segment.timeout_s, self._time_out, segment)
        else:
            delay_s = draw_delay_s(self._chance)
            self._loop.call_later(delay_s, self._arrive, segment, context=self._context.copy())

    def _time_out(self, segment: _Segment) -> None:
        segment.timeout_s *= 2
        if self.is_open:
            self._transmit(segment)

    def _arrive(self, segment: _Segment) -> None:
        segment.has_arrived = True
        for earlier in self._unread:
            if earlier is segment:
                break
            if earlier.timer is not None:
                earlier.timer.cancel()
                earlier.timer = self._loop.call_later(2 * LATENCY_S, self._transmit, earlier)
        while self._unread and self._unread[0].has_arrived:
            self.receive(self._unread.popleft().frame)
