"""Shows what a long benchmark is doing."""

import asyncio
import sys
from itertools import count
from typing import Final

__all__ = ["note_step", "progress", "show_steps"]

EVERY_S: Final = 10
_last_step: Final = ["starting"]


def progress(text: str) -> None:
    """Print a line to standard error, so that it does not mix with the result."""
    sys.stderr.write(f"{text}\n")


def note_step(text: str) -> None:
    """Record what the benchmark does now."""
    _last_step[0] = text


async def show_steps() -> None:
    """Print the present step regularly, until cancelled."""
    for seconds in count(EVERY_S, EVERY_S):
        await asyncio.sleep(EVERY_S)
        progress(f"{seconds} s: {_last_step[0]}")
