"""Shows how far a long benchmark is."""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, TypeVar

__all__ = ["in_parts", "note_step", "progress", "show_steps"]

T = TypeVar("T")
EVERY_S: Final = 10
_now: Final = {"part": "", "step": "starting"}


def progress(text: str) -> None:
    """Print a line to standard error, so that it does not mix with the result."""
    sys.stderr.write(f"{text}\n")


def in_parts(parts: Iterable[T]) -> Iterator[T]:
    """Yield the parts of a benchmark, and record how far it is. A part's name is itself, or a pair's first item."""
    listed = list(parts)
    for number, part in enumerate(listed, 1):
        name = part[0] if isinstance(part, tuple) else part
        _now["part"] = f"part {number} of {len(listed)}" + (
            f", {name}" if isinstance(name, str) else ""
        )
        yield part
    _now["part"] = ""


def note_step(text: str) -> None:
    """Record what the benchmark does now. It is shown by benchmarks that have no parts."""
    _now["step"] = text


async def show_steps() -> None:
    """Print the present part or step regularly, until cancelled."""
    for seconds in count(EVERY_S, EVERY_S):
        await asyncio.sleep(EVERY_S)
        progress(f"{seconds} s: {_now['part'] or _now['step']}")
