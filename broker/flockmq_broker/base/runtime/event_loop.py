"""Chooses the event loop of a device, and lets work that nobody waits for give way on it.

The loop is uvloop if that is installed, else asyncio's own. uvloop is imported on demand:
commands that run no device do not need it.

Whatever shares a pass of the loop with a message delays that message. So the status and the record of a stop are built
in steps that give way, and TLS handshakes compute in a thread. For the same reason, a device imports at its start what
a first scan or setting needs, a backlog comes in short frames, and links share a time slice.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

IDLE_PASS_S: Final = 0.0002
"""A pass of the loop that is shorter than this has handled no message. An empty one takes 0.02 ms (measured)."""
BUSY_PASSES_MAX: Final = 8
"""Passes for which work gives way: twice as many as a scan needs to become a command. So a flood cannot starve it."""


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return a function that creates the loop, for `asyncio.Runner`."""
    try:
        import uvloop  # noqa: PLC0415 - an accelerator, missing on some platforms
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop


async def give_way() -> None:
    """Return once the event loop has nothing else to do. Work that nobody waits for calls this between its steps.

    A message needs several passes of the loop. After a plain `sleep(0)`, it would wait for one step in each of them. A
    timer would avoid that too, but costs an idle device a wake-up.
    """
    for _ in range(BUSY_PASSES_MAX):
        began_s = time.monotonic()
        await asyncio.sleep(0)
        if time.monotonic() - began_s < IDLE_PASS_S:
            return
