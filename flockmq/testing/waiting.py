"""`until`: lets tests wait for a condition instead of sleeping for a fixed time."""

from __future__ import annotations

import asyncio
import inspect
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["DEADLINE_S", "until"]

DEADLINE_S: Final = 60
"""Default time-out: far more than anything takes, even while other tests load the CPUs."""
_PAUSE_S: Final = 0.005
_PAUSE_S_MAX: Final = 0.025
"""Maximum polling interval. The interval grows because polling costs CPU time too."""


async def until(
    condition: Callable[[], object], what: str = "what is awaited", *, timeout: float = DEADLINE_S
) -> None:
    """Wait until a condition holds.

    Args:
        condition: A plain function, such as `lambda: len(done) == 100`.
        what: Describes the condition in the error message.
        timeout: Seconds to wait.

    Raises:
        AssertionError: The condition does not hold in time.
    """
    argument: object = condition
    if not callable(argument) or inspect.iscoroutinefunction(argument):
        raise TypeError(f"the condition is {condition!r}; pass a plain function: `lambda: ...`")
    try:
        async with time_limit(timeout):
            pause_s = _PAUSE_S
            while not condition():
                await asyncio.sleep(pause_s)
                pause_s = min(1.2 * pause_s, _PAUSE_S_MAX)
    except TimeoutError:
        raise AssertionError(f"timed out after {timeout} s waiting for: {what}") from None
