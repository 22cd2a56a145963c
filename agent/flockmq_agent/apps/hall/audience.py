"""Holds a live demo back until somebody watches, since its main event comes within the first four seconds."""

from __future__ import annotations

import asyncio
import contextlib
import select
import sys
from typing import TYPE_CHECKING, Final

from flockmq_agent.apps.demo.process import write_line

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["wait_for_audience"]

UNATTENDED_S: Final = 30.0
"""How long to wait without a terminal, where nobody can press Enter. A browser starts within this time."""
POLL_S: Final = 0.5


async def wait_for_audience(page: str, has_visitor: Callable[[], Awaitable[bool]]) -> None:
    """Print the page's address, and wait until it has a visitor or the user presses Enter."""
    has_terminal = sys.stdin is not None and sys.stdin.isatty()
    otherwise = "when you press Enter" if has_terminal else f"in {UNATTENDED_S:g} s"
    write_line(f"Open {page} to see the map. The story begins then, or {otherwise}.")
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(None if has_terminal else UNATTENDED_S):
            while not await has_visitor():
                # The line is not read, because the terminal would stop a demo that runs in the background.
                if has_terminal and select.select([sys.stdin], [], [], 0)[0]:
                    return
                await asyncio.sleep(POLL_S)
