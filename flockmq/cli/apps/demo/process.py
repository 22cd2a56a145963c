"""Runs a demo as a process, which stops at a signal, and turns errors into one line and an exit status.

A problem that the user can fix has status 2; a device that exits or does not answer has status 1.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.fleet.process_group import DeviceStartError
from flockmq.cli.apps.demo.ports import PortUnavailableError
from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import cancel_and_wait

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def exit_status(run: Callable[[], int]) -> int:
    """Run a demo, and return its exit status."""
    try:
        return run()
    except FlockmqError as error:
        sys.stderr.write(f"flockmq demo: {error}\n")
        return 2 if isinstance(error, PortUnavailableError | DeviceStartError | ConfigError) else 1


async def run_until_one_ends(
    work: Coroutine[None, None, None], *background: Coroutine[None, None, None]
) -> None:
    """Run the work and its background tasks until one ends. A background task's error outranks that of the work."""
    tasks = [asyncio.create_task(coroutine) for coroutine in (work, *background)]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in sorted(done, key=lambda task: task is tasks[0]):
            task.result()
    finally:
        await cancel_and_wait(*tasks)


def write_line(text: str) -> None:
    """Print a line at once."""
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


class SignalHandler:
    """Cancels the task that created it at the first signal. Later signals are ignored."""

    def __init__(self) -> None:
        self.signal: int | None = None
        task = asyncio.current_task()
        assert task is not None, "create this in a task"
        self._task = task
        for number in SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, self._stop, number)

    def _stop(self, number: int) -> None:
        if self.signal is None:
            self.signal = number
            self._task.cancel()
