"""Chooses the event loop of a device: uvloop if it is installed, else asyncio's own.

uvloop is imported on demand: commands that run no device do not need it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["loop_factory"]


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return a function that creates the loop, for `asyncio.Runner`."""
    try:
        import uvloop  # noqa: PLC0415 - an accelerator, missing on some platforms
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop
