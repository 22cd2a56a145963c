"""The radio between camera and robot: a process that carries Ethernet frames, late or not at all.

Frames are delayed and dropped after they have left the sender, whose kernel thus learns no more than on a real network.
Each direction has a first-in, first-out queue. Shared airtime, aggregation and priorities are not modelled.
"""

from __future__ import annotations

import os
import select
import threading
import time
from collections import deque
from random import Random
from typing import Final

from bench.common.figures import percentile
from bench.common.role import BenchRole
from bench.radio import namespaces

__all__ = ["GOOD_MBIT_S", "Air"]

GOOD_MBIT_S: Final = 50.0
FRAME_BYTES: Final = 1_514
QUEUE_BYTES: Final = 256 * FRAME_BYTES
"""The queue of an access point or a driver. Linux's default for an interface is 1,000 frames."""
DELAY_S: Final = 0.001
"""The least delay, and the mean of the random delay that is added."""


class Channel:
    """One direction of the radio, without I/O."""

    def __init__(self, seed: int) -> None:
        self.mbit_s, self.loss = GOOD_MBIT_S, 0.0
        self.outages: list[tuple[float, float]] = []
        self._random = Random(seed)
        self._free_s = self._last_s = 0.0

    def arrival_s(self, size_bytes: int, now_s: float) -> float | None:
        """Send a frame, and return when it arrives; None if it is lost."""
        bytes_per_s = self.mbit_s * 1e6 / 8
        if (self._free_s - now_s) * bytes_per_s > QUEUE_BYTES:
            return None
        self._free_s = max(self._free_s, now_s) + size_bytes / bytes_per_s
        self._last_s = max(self._last_s, self._free_s + DELAY_S * (1 + self._random.expovariate(1)))
        is_out = any(begin_s <= self._last_s and now_s < end_s for begin_s, end_s in self.outages)
        return None if is_out or self._random.random() < self.loss else self._last_s


class Air(BenchRole):
    """Owns both namespaces, and carries their frames in a thread for each direction."""

    async def open(self) -> list[str]:
        """Return the namespaces of the camera and of the robot."""
        camera, camera_tap = namespaces.create(namespaces.CAMERA_ADDRESS)
        robot, robot_tap = namespaces.create(namespaces.ROBOT_ADDRESS)
        self._channels = down, up = Channel(1), Channel(2)
        self._lags_s: list[float] = []
        for way in ((camera_tap, down, robot_tap), (robot_tap, up, camera_tap)):
            threading.Thread(target=self._carry, args=way, daemon=True).start()
        return [camera, robot]

    async def impair(self, mbit_s: float, loss: float, outages: list[tuple[float, float]]) -> None:
        """Set the conditions of both directions. Outages are spans of the monotonic clock."""
        self._lags_s.clear()
        for channel in self._channels:
            channel.mbit_s, channel.loss, channel.outages = mbit_s, loss, outages

    async def lag_ms(self) -> float:
        """Return the 99th percentile of how much later than intended frames were delivered."""
        return 1e3 * percentile(self._lags_s, 99)

    def _carry(self, source: int, channel: Channel, target: int) -> None:
        flying: deque[tuple[float, bytes]] = deque()
        while True:
            wait_s = max(flying[0][0] - time.monotonic(), 0) if flying else None
            if select.select([source], [], [], wait_s)[0]:
                frame = os.read(source, FRAME_BYTES)
                if (at_s := channel.arrival_s(len(frame), time.monotonic())) is not None:
                    flying.append((at_s, frame))
            while flying and (lag_s := time.monotonic() - flying[0][0]) >= 0:
                self._lags_s.append(lag_s)
                os.write(target, flying.popleft()[1])
