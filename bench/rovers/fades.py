"""Schedules fades, in which a rover's radio neither sends nor receives.

Independent losses favour a system that sends copies along several paths. A fade takes all copies at once.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["FADE_S", "fading"]

FADE_S: Final = 0.05
"""Each radio fades once a second, so the path between two rovers is down for about a tenth of the time."""


@contextmanager
def fading(rovers: int, began_s: float, fade: Callable[[int], None]) -> Iterator[None]:
    """Call `fade` with a rover whenever one of its fades begins.

    The schedule counts from `began_s`, the loop's time at the start of the workload. So the same reports meet a fade on
    every system.
    """
    loop = asyncio.get_running_loop()
    entered_s = loop.time()

    async def follow_schedule() -> None:
        for at_s, rover in _schedule(rovers):
            if began_s + at_s >= entered_s:
                await asyncio.sleep(began_s + at_s - loop.time())
                fade(rover)

    task = asyncio.create_task(follow_schedule())
    try:
        yield
    finally:
        if not task.cancel():
            task.result()


def _schedule(rovers: int) -> Iterator[tuple[float, int]]:
    chance = random.Random("fades")
    for second in count():
        yield from sorted((second + chance.uniform(0, 1 - FADE_S), each) for each in range(rovers))
