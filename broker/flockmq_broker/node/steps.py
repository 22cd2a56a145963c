"""Follows a robot's *steps*, each of which begins with its own pose.

While the poses come steadily, the device wakes for them anyway, and changes of the map wait for the next one. So
other work is left to the next step too, instead of waking the device: the teammates' latest values stay in their
sockets (`services/datagrams/client.py`), and turns that have nothing to store share one flush (`tick.py`).
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from collections.abc import Callable

STEADY_MS: Final = 150
"""The longest time between steady poses, and so the longest that anything waits for one. It is the period of ten poses
a second with their jitter."""


class Steps:
    """The steps of one device. `request_flush` is called when they cease to be steady."""

    def __init__(self, request_flush: Callable[[], None]) -> None:
        self._request_flush = request_flush
        self.pose_topic = ""
        """The topic of the robot's poses; empty on a device on which nothing may wait for them."""
        self.are_steady = False
        self.watchers: list[Callable[[], None]] = []
        """Called at each steady pose, ahead of its delivery, and once more when the next one is late."""
        self._pose_ns = -STEADY_MS * MS
        self._timer: asyncio.TimerHandle | None = None

    def on_pose(self) -> None:
        """Begin a step."""
        now_ns, before_ns = time.monotonic_ns(), self._pose_ns
        self._pose_ns = now_ns
        if not (self.are_steady or now_ns - before_ns < STEADY_MS * MS):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(STEADY_MS / 1000, self._on_late_pose)
        self.are_steady = True
        self._call_watchers()

    def _on_late_pose(self) -> None:
        self.are_steady, self._timer = False, None
        self._request_flush()
        self._call_watchers()

    def _call_watchers(self) -> None:
        for watcher in self.watchers:
            watcher()
