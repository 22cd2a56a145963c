"""Lets a command wait for a device that is starting, and does not listen yet."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Final

START_S: Final = 5.0
"""How long a command repeats a refused connection. It is an estimate, and also delays the error for a wrong port."""
RETRY_S: Final = 0.2
"""The pause between two attempts."""


class StartWait:
    """The wait of one command. All its connections share it, so a device that is off costs START_S only once."""

    def __init__(self) -> None:
        self._until_s = math.inf

    def begin(self) -> None:
        """Note an attempt to connect. The time counts from the first."""
        self._until_s = min(self._until_s, time.monotonic() + START_S)

    async def pause(self) -> bool:
        """Wait until the next attempt is due, and return True; return False at once if the time is up."""
        if time.monotonic() >= self._until_s:
            return False
        await asyncio.sleep(RETRY_S)
        return True
