"""Background tasks, and the record of defects: exceptions that only a bug can cause.

A defect is logged at once, and everything else keeps running. Each node shows the defects of its event loop
in `flockmq status`, so a task needs no reference to its node. Nodes that share a loop show each other's defects.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.values.redaction import reason_of

if TYPE_CHECKING:
    from collections.abc import Coroutine

logger = get_logger(__name__)

DEFECTS_MAX: Final = 16
"""Defects that are remembered. The first ones are kept, since later ones are often their consequences."""

_defects: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, dict[str, str]]] = WeakKeyDictionary()


def start_task(coroutine: Coroutine[None, None, None], name: str) -> asyncio.Task[None]:
    """Start a task. An exception in it is reported as a defect, under the task's name."""
    task = asyncio.get_running_loop().create_task(coroutine, name=name)
    task.add_done_callback(log_failure)
    return task


def log_failure(task: asyncio.Task[Any]) -> None:
    """Report the exception of a task that has ended, if there is one."""
    if not task.cancelled() and (error := task.exception()) is not None:
        report_defect(task.get_name(), error)


def report_defect(name: str, error: BaseException) -> None:
    """Log and record that the task or step with this name has failed."""
    logger.error("%s has failed", name, exc_info=error)
    defects = loop_defects()
    if len(defects) < DEFECTS_MAX:
        defects.setdefault(name, reason_of(error))


def loop_defects() -> dict[str, str]:
    """Return the running loop's record of defects, which later ones are added to: by name, the first exception."""
    return _defects.setdefault(asyncio.get_running_loop(), {})
