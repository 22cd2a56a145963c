"""`Throttle`: limits how often a loop runs."""

from __future__ import annotations

import asyncio
import math
import time


class Throttle:
    """A minimum time between rounds. Unlike a pause after each one, it sets no timer unless the next one is early."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s, self._began_s = interval_s, -math.inf

    async def wait(self) -> None:
        """Return when the next round may begin."""
        if (left_s := self._began_s + self._interval_s - time.monotonic()) > 0:
            await asyncio.sleep(left_s)
        self._began_s = time.monotonic()
