"""Shows how far a long benchmark is."""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Final, TypeVar

__all__ = ["in_parts", "note_position", "progress", "show_steps"]

T = TypeVar("T")
EVERY_S: Final = 10
_positions: Final[dict[str, str]] = {}
"""By unit, the outermost first: how far the benchmark is."""


def progress(text: str) -> None:
    """Print a line to standard error, so that it does not mix with the result."""
    sys.stderr.write(f"{text}\n")


def note_position(unit: str, number: int, total: int, name: str = "") -> None:
    """Record how far the benchmark is, as in "part 2 of 5, zenoh"."""
    _positions[unit] = f"{unit} {number:,} of {total:,}" + (f", {name}" if name else "")


def in_parts(parts: Iterable[T], unit: str = "part") -> Iterator[T]:
    """Yield the parts of a benchmark, and record how far it is. Nested loops need different units.

    A part's name is itself, or a tuple's first item, if that is a text.
    """
    listed = list(parts)
    for number, part in enumerate(listed, 1):
        name = part[0] if isinstance(part, tuple) else part
        note_position(unit, number, len(listed), name if isinstance(name, str) else "")
        yield part
    _positions.pop(unit, None)


async def show_steps() -> None:
    """Print regularly how far the benchmark is, until cancelled."""
    for seconds in count(EVERY_S, EVERY_S):
        await asyncio.sleep(EVERY_S)
        progress(f"{seconds} s: {'; '.join(_positions.values()) or 'setting up or cleaning up'}")
