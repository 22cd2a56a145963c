"""The queue of the operations that wait while the device catches up.

An operation that undoes other writes, such as `clear`, acts on what its device has seen, so it waits for the missed
ones. Later operations on the same name wait behind it. All others pass, also if they come from the same client.

The queue is in memory, since none of its operations has been acknowledged. An operation stays in it when its client
disconnects. If the device is stopped, it applies those at QoS 0, which no client would send again.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OPERATION_S
from flockmq_broker.api.errors import FlockmqError, Refused, StoreFailed
from flockmq_broker.api.node import PendingOperation
from flockmq_broker.api.runtime import get_logger, start_task

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.operations import Operation

logger = get_logger(__name__)

HELD_BYTES_MAX: Final = 32 * 2**20
"""Memory for waiting operations. An agent that clears and refills all tables needs 24 MiB."""
ENTRY_BYTES: Final = 1_024
"""The memory of a waiting operation without its payload. An estimate."""
POLL_S: Final = 0.02
"""The interval at which the first operation checks whether the device has caught up, or the mesh has room again."""
SLICE_OPERATIONS: Final = 8
SLICE_PAUSE_S: Final = 0.001
"""Obstacles pass between two slices, as they do while a table is cleared."""
STOPPED: Final = "the device stopped before the operation was complete"


class _Held(NamedTuple):
    operation: Operation
    pending: PendingOperation
    size_bytes: int
    until_s: float
    """When it stops waiting, even if the device has begun to catch up anew."""


class HeldOperations:
    """The waiting operations of one device. They are passed to `apply` in order, once `must_wait` is false."""

    def __init__(
        self, apply: Callable[[Operation], PendingOperation | None], must_wait: Callable[[], bool]
    ) -> None:
        self._apply, self._must_wait = apply, must_wait
        self._queue: deque[_Held] = deque()
        self._subjects: Counter[str] = Counter()
        self._size_bytes = 0
        self._applied_s = 0.0
        """When the mesh last had room for an operation."""
        self._task: asyncio.Task[None] | None = None
        """Runs while operations wait. A program may send one before the parts have started."""

    def must_hold(self, operation: Operation) -> bool:
        """Return whether an operation must wait, for the device or for an earlier operation on its name."""
        if self._queue and operation.subject in self._subjects:
            return True
        return operation.undoes and self._must_wait()

    def hold(self, operation: Operation, payload_bytes: int) -> PendingOperation:
        """Queue an operation.

        Raises:
            Refused: The queue is full, and the sender can wait.
            OperationRefused: The queue is full, and the operation has QoS 0.
        """
        size_bytes = ENTRY_BYTES + payload_bytes
        if self._size_bytes + size_bytes > HELD_BYTES_MAX:
            reason = f"{len(self._queue):,} operations are waiting for the device to catch up"
            if operation.is_awaited:
                raise Refused(reason)
            raise OperationRefused(reason, "send them at QoS 1, or once the device has caught up")
        pending = PendingOperation(is_held=True)
        self._queue.append(_Held(operation, pending, size_bytes, time.monotonic() + CATCH_UP_S))
        self._subjects[operation.subject] += 1
        self._size_bytes += size_bytes
        if self._task is None or self._task.done():
            self._task = start_task(self._apply_all(), "held operations")
        return pending

    def close(self) -> None:
        """Apply the operations at QoS 0, and let the others fail."""
        if self._task is not None:
            self._task.cancel()
        while self._queue:
            operation = self._queue[0].operation
            if not operation.is_awaited:
                with suppress(Refused, OperationRefused):
                    self._apply(operation)
            self._end_first(StoreFailed(STOPPED))

    async def _apply_all(self) -> None:
        applied = 0
        while self._queue:
            try:
                await self._apply_when_due(self._queue[0])
            except Exception as error:
                if not isinstance(error, FlockmqError):
                    logger.exception("an operation has failed because of a bug")
                self._end_first(error)
            else:
                self._end_first()
            applied += 1
            if applied % SLICE_OPERATIONS == 0:
                await asyncio.sleep(SLICE_PAUSE_S)

    async def _apply_when_due(self, held: _Held) -> None:
        while self._must_wait() and time.monotonic() < held.until_s:  # noqa: ASYNC110 - both conditions end by time
            await asyncio.sleep(POLL_S)
        while True:
            try:
                running = self._apply(held.operation)
                break
            except Refused:
                if time.monotonic() > max(held.until_s, self._applied_s) + OPERATION_S:
                    raise
            await asyncio.sleep(POLL_S)
        self._applied_s = time.monotonic()
        if running is not None:
            await running.wait()

    def _end_first(self, error: Exception | None = None) -> None:
        held = self._queue.popleft()
        self._size_bytes -= held.size_bytes
        self._subjects[held.operation.subject] -= 1
        if not self._subjects[held.operation.subject]:
            del self._subjects[held.operation.subject]
        held.pending.end(error)
