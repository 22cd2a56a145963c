"""Records what simulated devices log, and the exceptions of their tasks and callbacks."""

from __future__ import annotations

import asyncio
import logging
import traceback
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from sim.devices.machines import current

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.devices.ledger import Ledger

__all__ = ["LogRecorder"]


class LogRecorder(logging.Handler):
    """Writes log lines into a ledger's story, without the name of the run's temporary folder."""

    def __init__(self, ledger: Ledger, folder: Path) -> None:
        super().__init__()
        self._ledger, self._folder = ledger, folder

    @contextmanager
    def installed(self, level: int) -> Iterator[None]:
        """Record the devices' log from a level on, and the errors of the running loop."""
        asyncio.get_running_loop().set_exception_handler(self._on_loop_error)
        with ExitStack() as stack:
            logger = logging.getLogger("flockmq")
            stack.enter_context(patch.multiple(logger, handlers=[self], propagate=False))
            stack.callback(logger.setLevel, logger.level)
            logger.setLevel(level)
            yield

    def emit(self, record: logging.LogRecord) -> None:
        """Record a line of a device's log."""
        text = record.getMessage().replace(f"{self._folder}/", "")
        self._ledger.tell(f"log of {_machine()}: {text}")
        if record.exc_info and record.exc_info[1] is not None:
            self._record(record.exc_info[1])

    def on_task_done(self, task: asyncio.Task[Any]) -> None:
        """Record the exception of a task that nobody awaits."""
        if not task.cancelled() and (error := task.exception()) is not None:
            self._record(error)

    def _on_loop_error(self, _: object, context: dict[str, Any]) -> None:
        # The garbage collector decides when an exception that was never retrieved is reported.
        if "exception" in context and "never retrieved" not in context["message"]:
            self._record(context["exception"])

    def _record(self, error: BaseException) -> None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        frames = reversed(traceback.extract_tb(error.__traceback__)[-4:])
        where = " < ".join(f"{Path(each.filename).name}:{each.lineno}" for each in frames)
        self._ledger.exceptions.append((self._ledger.now(), _machine(), f"{error!r} at {where}"))


def _machine() -> str:
    try:
        return current().machine.name
    except LookupError:
        return ""
