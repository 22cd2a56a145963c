"""Keeps a device responsive although its sensor blocks the event loop, as with `time.sleep`.

Without it such a device serves no client, and not even Ctrl-C ends it. The sensor is paused for as long as it has held
up everything else.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final

__all__ = ["LoopShare"]

logger = logging.getLogger(__name__)

HELD_S: Final = 0.05
"""How long observations may follow each other without a pause: they may belong to one measurement. Guess."""
PAUSE_S_MAX: Final = 1.0
"""Enough to answer all that has waited."""


class LoopShare:
    """Shares the event loop between a sensor and the rest of its device.

    Args:
        device: The device's id, for the log.
    """

    def __init__(self, device: str) -> None:
        self._device = device
        self._others_ran = True
        """Whether the event loop had a turn since `_since_s`."""
        self._since_s = 0.0
        """Monotonic time of the first observation after the last turn."""
        self._has_warned = False

    async def pause(self) -> None:
        """Let others run if observations have kept them waiting; call it after each."""
        if not self._others_ran:
            held_s = time.monotonic() - self._since_s
            if held_s < HELD_S:
                return
            if not self._has_warned:
                self._has_warned = True
                logger.warning(
                    "%s: the sensor held up everything else for %.2f s; wait with `await asyncio.sleep`, not "
                    "`time.sleep`, and call what blocks with `await asyncio.to_thread`",
                    self._device,
                    held_s,
                )
            await asyncio.sleep(min(held_s, PAUSE_S_MAX))
        self._others_ran = False
        asyncio.get_running_loop().call_soon(self._note_turn)
        self._since_s = time.monotonic()

    def _note_turn(self) -> None:
        self._others_ran = True
