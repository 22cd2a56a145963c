"""Shows how far a long benchmark is."""

import asyncio
import sys
from itertools import count
from typing import Final

__all__ = ["note_part", "note_step", "progress", "show_steps"]

EVERY_S: Final = 10
_now: Final = {"part": "", "step": "starting"}


def progress(text: str) -> None:
    """Print a line to standard error, so that it does not mix with the result."""
    sys.stderr.write(f"{text}\n")


def note_part(name: str, done: int, total: int) -> None:
    """Record which part of the benchmark begins, and how many are done."""
    _now["part"] = f"{done + 1} of {total}, {name}"


def note_step(text: str) -> None:
    """Record what the benchmark does now. It is shown by benchmarks that have no parts."""
    _now["step"] = text


async def show_steps() -> None:
    """Print the present part or step regularly, until cancelled."""
    for seconds in count(EVERY_S, EVERY_S):
        await asyncio.sleep(EVERY_S)
        progress(f"{seconds} s: {_now['part'] or _now['step']}")
