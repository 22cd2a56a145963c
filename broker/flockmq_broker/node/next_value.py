"""Delays a new subscriber's first value of a muted topic until the next message arrives.

While no program reads a topic, the device gets only occasional samples of it, so its value may be two seconds old.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.tables.sampler import PAUSE_MS

if TYPE_CHECKING:
    from collections.abc import Callable

CHECK_MS: Final = 25
"""How often to check whether a topic's next message has arrived. Polling keeps this rare case off the hot path, and
does not delay the message itself."""


def await_next_value(clock: Callable[[], int], then: Callable[[bool], None]) -> None:
    """Call `then` with True once the clock of a topic's value has changed, or with False if the topic pauses."""
    loop, sample = asyncio.get_running_loop(), clock()

    def check(waited_ms: int) -> None:
        has_come = clock() != sample
        if has_come or waited_ms >= PAUSE_MS:
            then(has_come)
        else:
            loop.call_later(CHECK_MS / 1000, check, waited_ms + CHECK_MS)

    check(0)
