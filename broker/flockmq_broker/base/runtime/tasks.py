"""Fire-and-forget background tasks. A failure is logged at once, and other tasks keep running."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Coroutine

__all__ = ["log_failure", "start_task"]

logger = get_logger(__name__)


def start_task(coroutine: Coroutine[None, None, None], name: str) -> asyncio.Task[None]:
    """Start a task. An exception in it is a defect, and is logged under the task's name."""
    task = asyncio.get_running_loop().create_task(coroutine, name=name)
    task.add_done_callback(log_failure)
    return task


def log_failure(task: asyncio.Task[Any]) -> None:
    """Log the exception of a task that has ended, if there is one."""
    if not task.cancelled() and task.exception() is not None:
        logger.error("%s has failed", task.get_name(), exc_info=task.exception())
