"""Batches incoming frames that contain only telemetry, such as heartbeats and readings, before the mesh gets them.

In a large fleet such a frame arrives every 40 ms, and finds the CPU's caches cold each time. Four in a row take half as
long as four apart (measured). Other frames of the same neighbour never overtake the held ones. A device that acts on
readings sets `is_hurried`, and then holds frames only while they come in a flood.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["TelemetryFrames"]

WAIT_S: Final = 0.1
"""Minimum interval between batches. Over seven links that adds 0.4 s on average; a heartbeat is valid for 3 s."""
WAITING_BYTES_MAX: Final = 64 * 1024
"""Maximum size of the held frames; further frames are passed on at once. Fifty heartbeats a second need 1 KiB, and a
thousand need 20 KiB."""
HURRIED_PER_S: Final = 100
"""The rate and burst of frames above which even a hurried device batches. That many, each in a turn of its own, take
about 1 % of a core more than in batches (measured)."""


class TelemetryFrames:
    """The frames that wait, by neighbour.

    Args:
        receive: Passes a neighbour's frame to the mesh.
        request_flush: Ends this turn with a flush.
    """

    def __init__(
        self, receive: Callable[[str, bytes], None], request_flush: Callable[[], None]
    ) -> None:
        self._receive = receive
        self._request_flush = request_flush
        self.waiting: dict[str, list[bytes]] = {}
        self._waiting_bytes = 0
        self._passed_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.is_hurried = False
        """Whether frames are held only while more than `HURRIED_PER_S` arrive."""
        self._budget = TokenBucket(HURRIED_PER_S, HURRIED_PER_S)

    def hold(self, peer: str, frame: bytes) -> bool:
        """Hold a frame that `is_telemetry`. Return False if it must be passed on at once instead."""
        if self.is_hurried:
            budget = self._budget
            budget.refill(time.monotonic())
            is_prompt = budget.tokens >= 1
            if budget.tokens > -HURRIED_PER_S * WAIT_S:
                budget.spend(1)  # the debt of held frames keeps a lasting flood batched entirely
            if is_prompt:
                return False
        if self._waiting_bytes + len(frame) > WAITING_BYTES_MAX:
            return False
        self.waiting.setdefault(peer, []).append(frame)
        self._waiting_bytes += len(frame)
        if self._timer is None:
            wait_s = max(0.0, self._passed_s + WAIT_S - time.monotonic())
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._pass_all_on)
        return True

    def pass_on(self, peer: str) -> None:
        """Pass one neighbour's held frames to the mesh."""
        for frame in self.waiting.pop(peer, ()):
            self._waiting_bytes -= len(frame)
            self._receive(peer, frame)

    def _pass_all_on(self) -> None:
        self._timer, self._passed_s = None, time.monotonic()
        for peer in list(self.waiting):
            self.pass_on(peer)
        self._request_flush()
