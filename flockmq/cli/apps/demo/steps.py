"""The steps of a demo's story, and the waiting for their effects."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

CHECK_S: Final = 0.05


class Step(NamedTuple):
    """Something that the story claims."""

    name: str
    happened: bool
    after_s: float
    """The time from its cause until it was observed, or until the story gave up."""


async def until(condition: Callable[[], object], timeout_s: float) -> bool:
    """Wait for a condition, and return whether it came true in time."""
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    while not condition():
        if asyncio.get_running_loop().time() > deadline_s:
            return False
        await asyncio.sleep(CHECK_S)
    return True
