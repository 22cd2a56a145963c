"""An emulated access point with several stations, and a server behind a wired delay.

All stations share one channel of `air.py` to the access point, and one from it. A frame between stations takes both.
"""

from __future__ import annotations

import heapq
import os
import select
import threading
import time
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final

from bench.common.role import BenchRole
from bench.radio import namespaces
from bench.radio.air import FRAME_BYTES, Channel

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["SERVER", "AccessPoint", "address_of"]

SERVER: Final = 0
"""The number of the server. Stations count from 1."""


def address_of(machine: int) -> str:
    """Return the address of the server or of a station, inside the namespaces."""
    return f"192.0.2.{machine + 1}"


class AccessPoint(BenchRole):
    """Owns the namespaces, and switches their frames in a thread, since an event loop's timers are too coarse."""

    async def open(self, *, stations: int, server_delay_ms: float) -> list[str]:
        """Return the namespaces of all machines, by number."""
        created = [namespaces.create(address_of(each)) for each in range(stations + 1)]
        self._taps = [tap for _, tap in created]
        self._server_delay_s = server_delay_ms / 1e3
        self._up, self._down = Channel(1), Channel(2)
        self._machine_by_mac: dict[bytes, int] = {}
        self._bytes = [0] * len(created)
        self._arrivals: list[tuple[float, int, Callable[[float], None]]] = []
        self._order = count()
        threading.Thread(target=self._carry, daemon=True).start()
        return [path for path, _ in created]

    async def carried(self) -> list[int]:
        """Return the bytes that each station has sent and received together, with all headers."""
        return self._bytes[1:]

    def _carry(self) -> None:
        arrivals = self._arrivals
        while True:
            wait_s = max(arrivals[0][0] - time.monotonic(), 0) if arrivals else None
            for tap in select.select(self._taps, [], [], wait_s)[0]:
                source, frame = self._taps.index(tap), os.read(tap, FRAME_BYTES)
                switch = partial(self._switch, source, frame)
                self._send(source, self._up, len(frame), time.monotonic(), switch)
            while arrivals and arrivals[0][0] <= time.monotonic():
                at_s, _, arrive = heapq.heappop(arrivals)
                arrive(at_s)

    def _send(
        self,
        machine: int,
        channel: Channel,
        size: int,
        now_s: float,
        arrive: Callable[[float], None],
    ) -> None:
        """Send a frame over a machine's link: the server's wire, or a station's channel."""
        self._bytes[machine] += size
        at_s = now_s + self._server_delay_s if machine == SERVER else channel.arrival_s(size, now_s)
        if at_s is not None:
            heapq.heappush(self._arrivals, (at_s, next(self._order), arrive))

    def _switch(self, source: int, frame: bytes, now_s: float) -> None:
        self._machine_by_mac[frame[6:12]] = source
        addressed = self._machine_by_mac.get(frame[:6])
        for target in range(len(self._taps)):
            if target != source and addressed in (None, target):
                deliver = partial(self._deliver, target, frame)
                self._send(target, self._down, len(frame), now_s, deliver)

    def _deliver(self, target: int, frame: bytes, _now_s: float) -> None:
        os.write(self._taps[target], frame)
