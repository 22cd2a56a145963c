"""The virtual time of a run, in seconds since the scene began."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, TypeVar

from flockmq.testing.virtual_time import VirtualLoop

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["ThreadlessLoop", "call_at", "now_s"]

T = TypeVar("T")

BOOT_S: Final = 10.6
"""How long the devices run before the scene begins, since rules act only 10 s after a start."""


class ThreadlessLoop(VirtualLoop):
    """A virtual event loop that does the work of threads itself, so that a seed always gives the same run."""

    def run_in_executor(  # type: ignore[override]  # typeshed's needs a TypeVarTuple
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run a function at once."""
        future = self.create_future()
        future.set_result(func(*args))
        return future


def now_s() -> float:
    """Return the time of the scene."""
    return asyncio.get_running_loop().time() - BOOT_S


def call_at(at_s: float, action: Callable[..., object], *arguments: object) -> None:
    """Schedule an action for a time of the scene."""
    asyncio.get_running_loop().call_at(at_s + BOOT_S, action, *arguments)
