"""An event loop on virtual time without threads, so that each run has the same order of events."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from flockmq.testing import virtual_time

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

__all__ = ["VirtualLoop"]


class VirtualLoop(virtual_time.VirtualLoop):
    """Runs code that only uses timers and tasks. What it starts in a thread runs at once instead."""

    def run_in_executor(
        self, executor: object, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Run a function now."""
        del executor
        done = self.create_future()
        try:
            done.set_result(func(*args))
        except Exception as error:  # noqa: BLE001 - the caller gets it, as from a thread
            done.set_exception(error)
        return done
