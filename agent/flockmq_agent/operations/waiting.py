"""The stored queues of the operations that wait while the device catches up.

An operation that undoes other writes, such as `clear`, acts on what its device has seen, so it waits for the missed
ones. Later operations on the same name wait behind it, and all others pass. Each undoes only what was written before
it was accepted (`acceptance.py`), so it can wait again after a restart, however late that is.

A waiting operation is stored in the turn of its message, which is then acknowledged like any other. So it does not
occupy its client's in-flight window. It is deleted in the same commit as its effect, and that commit is synced before
neighbours get the effect. Otherwise a power cut could make the device repeat the operation, whatever its QoS.

Until then, new MQTT subscribers are not sent the values of its name, so a client still reads its own writes.

A device that is stopped first applies all operations.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OPERATION_S
from flockmq_agent.core.parts.events import WaitingOperationsAppliedEvent
from flockmq_agent.operations.acceptance import (
    BRIEF_WAIT_MS,
    Acceptance,
    ClockReading,
    SeenWrites,
)
from flockmq_agent.world.kinds.registry import PREFIX, read_operation
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger, machine_boot, start_task, uptime_ms

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.context import PartContext

logger = get_logger(__name__)

WAITING_BYTES_MAX: Final = 32 * 2**20
"""Memory for waiting operations. An agent that clears and refills all tables needs 24 MiB."""
ENTRY_BYTES: Final = 1_024
"""The memory of a waiting operation without its payload. An estimate."""
POLL_S: Final = 0.02
"""The interval at which the first operation checks whether the device has caught up, or the mesh has room again."""
SLICE_OPERATIONS: Final = 64
SLICE_PAUSE_S: Final = 0.001
"""Obstacles pass between two slices. Each slice costs a sync, so slices are larger than those of a clearing."""
_STORED: Final = "held "
"""The prefix of the names of stored values, as released. The name ends with the operation's serial number."""


class _StoredOperation(msgspec.Struct, array_like=True):
    topic: str
    payload: bytes
    by: str
    accepted_s: float
    """The time of the wall clock. What release 0.11.0 has stored lacks the fields after this one."""
    clocks: ClockReading | None = None
    seen: SeenWrites = SeenWrites()


@dataclass(slots=True)
class _WaitingOperation:
    number: int
    operation: Operation
    payload: bytes
    clocks: ClockReading
    """The clocks at its acceptance."""
    seen: SeenWrites
    until_s: float
    """When it stops waiting, even if the device has begun to catch up anew."""
    outcome: asyncio.Future[None] | None = None
    """Set if a Python program waits for the effect."""


class WaitingOperations:
    """The waiting operations of one device. They are passed to `apply` once `must_wait` is false."""

    def __init__(
        self,
        context: PartContext,
        apply: Callable[[Operation, Acceptance], asyncio.Future[None] | None],
        must_wait: Callable[[], bool],
    ) -> None:
        self._node, self._apply, self._must_wait = context.node, apply, must_wait
        self._emit, self._site_prefix = context.parts.emit, f"flock/v1/{context.world.site}/"
        self._local_device = context.local_device
        self._boot = machine_boot() or secrets.token_hex()
        """If the system has no id for its boot, each restart counts as a reboot."""
        self._outdated: set[str] = set()
        """The subjects of the operations whose effects are not in the world yet."""
        self._damaged: list[int] = []
        """The numbers of the stored operations that cannot be read. `start` deletes them."""
        self._queues: dict[str, deque[_WaitingOperation]] = {}
        """By the subject of their operations."""
        self._number = self._size_bytes = 0
        self._is_stopping = False
        self._task: asyncio.Task[None] | None = None
        """Runs while operations wait. A program may send one before the parts have started."""
        self._restore()

    def __bool__(self) -> bool:
        """Return whether any operation is waiting."""
        return bool(self._queues)

    def must_enqueue(self, operation: Operation) -> bool:
        """Return whether an operation must wait, for the device or for an earlier operation on its name."""
        if self._queues and operation.subject in self._queues:
            return True
        return operation.undoes and not self._is_stopping and self._must_wait()

    def is_outdated(self, topic: str) -> bool:
        """Return whether a topic has a merged value or a record that a waiting operation may yet change."""
        if topic.startswith(f"{self._site_prefix}table/"):
            return topic.removeprefix(self._site_prefix).rpartition("/")[0] in self._outdated
        return topic.startswith(PREFIX) and topic.removeprefix(PREFIX) in self._outdated

    def enqueue(
        self, operation: Operation, payload: bytes, seen: SeenWrites, age_ms: int = 0
    ) -> None:
        """Queue an operation, and store it with this turn.

        Raises:
            Refused: The queues are full, and the sender can wait.
            OperationRefused: The queues are full, and the operation has QoS 0.
        """
        if self._size_bytes + ENTRY_BYTES + len(payload) > WAITING_BYTES_MAX:
            reason = "too many operations are waiting for the device to catch up"
            if operation.is_awaited:
                raise Refused(reason)
            raise OperationRefused(reason, "send them at QoS 1, or once the device has caught up")
        self._number += 1
        clocks, until_s = self._read_clocks(age_ms), time.monotonic() + CATCH_UP_S
        stored = _StoredOperation(operation.topic, payload, operation.by, time.time(), clocks, seen)
        self._node.operation_values.set(f"{_STORED}{self._number}", msgspec.msgpack.encode(stored))
        self._append(_WaitingOperation(self._number, operation, payload, clocks, seen, until_s))
        self.start()

    def backdate(self, age_ms: int, seen: SeenWrites) -> Acceptance:
        """Date a late operation that does not have to wait."""
        return self._date(self._read_clocks(age_ms), seen)

    def outcome_of(self, operation: Operation) -> asyncio.Future[None] | None:
        """Return a future for the effect or refusal of an operation; None unless the operation is waiting.

        A refusal goes only to that future. If that has been cancelled, the device reports the refusal instead.
        """
        for pending in reversed(self._queues.get(operation.subject, ())):
            if pending.operation == operation and pending.outcome is None:
                pending.outcome = asyncio.get_running_loop().create_future()
                if self._task is None or self._task.done():  # the device has stopped
                    pending.outcome.cancel()
                return pending.outcome
        return None

    def start(self) -> None:
        """Apply the operations when they are due, including those from before a restart."""
        while self._damaged:
            self._node.operation_values.set(f"{_STORED}{self._damaged.pop()}", None)
        if self._queues and not self._is_stopping and (self._task is None or self._task.done()):
            self._task = start_task(self._apply_all(), "waiting operations")

    async def finish(self) -> None:
        """Apply the operations now. Those that are left after OPERATION_S stay stored for the next start."""
        self._is_stopping = True
        if self._task is not None and self._queues:
            await asyncio.wait([self._task], timeout=OPERATION_S)
        if self._task is not None:
            self._task.cancel()
        for queue in self._queues.values():
            for pending in queue:
                if pending.outcome is not None:
                    pending.outcome.cancel()

    def _restore(self) -> None:
        values = self._node.operation_values.restored(_STORED)
        for number in sorted(map(int, filter(str.isdecimal, values))):
            self._number = number
            try:
                stored = msgspec.msgpack.decode(values[str(number)], type=_StoredOperation)
                operation = read_operation(stored.topic, stored.payload, stored.by)
            except (msgspec.DecodeError, ValueError) as error:
                logger.error("%s: a stored operation is damaged: %s", self._node.device, error)
                self._damaged.append(number)
                continue
            clocks = stored.clocks or ClockReading(max(1, int(stored.accepted_s * 1_000)))
            until_s = time.monotonic() + CATCH_UP_S
            self._append(
                _WaitingOperation(number, operation, stored.payload, clocks, stored.seen, until_s)
            )

    def _read_clocks(self, ago_ms: int = 0) -> ClockReading:
        fleet_ms = max(self._local_device.now_ms() - ago_ms, 1)
        return ClockReading(fleet_ms, self._boot, uptime_ms() - ago_ms)

    def _date(self, then: ClockReading, seen: SeenWrites) -> Acceptance:
        state = self._node.clock_state
        lags_ms = state.neighbour_lags_ms(within_ms=BRIEF_WAIT_MS)
        return Acceptance.of(then, self._read_clocks(), seen, lags_ms, clock_may_lag=state.may_lag)

    def _append(self, pending: _WaitingOperation) -> None:
        self._queues.setdefault(pending.operation.subject, deque()).append(pending)
        self._outdated.add(pending.operation.subject)
        self._node.retained.withhold(self.is_outdated)
        self._size_bytes += ENTRY_BYTES + len(pending.payload)

    async def _apply_all(self) -> None:
        await self._node.delivered()  # an operation needs the restored state
        while self._queues:
            for subject, queue in list(self._queues.items()):
                while not self._is_due(queue[0]):  # noqa: ASYNC110 - the wait also ends by time
                    await asyncio.sleep(POLL_S)
                try:
                    await self._apply_slice(queue)
                except Refused:  # the mesh is full, but an acknowledged operation is never given up
                    await asyncio.sleep(POLL_S)
                await self._show_effects(subject)
                await asyncio.sleep(SLICE_PAUSE_S)
        self._node.retained.release()

    async def _show_effects(self, subject: str) -> None:
        """Have the value of a subject published, unless further operations are waiting on it."""
        await self._node.delivered()
        if subject not in self._queues:
            self._outdated.discard(subject)
            self._emit(WaitingOperationsAppliedEvent())

    def _is_due(self, pending: _WaitingOperation) -> bool:
        return self._is_stopping or time.monotonic() >= pending.until_s or not self._must_wait()

    async def _apply_slice(self, queue: deque[_WaitingOperation]) -> None:
        for _ in range(min(SLICE_OPERATIONS, len(queue))):
            pending = queue[0]
            accepted = self._date(pending.clocks, pending.seen)
            try:
                if (completion := self._apply(pending.operation, accepted)) is not None:
                    await asyncio.shield(completion)
            except OperationRefused as refusal:
                self._end_first(queue, refusal)
            except Refused:
                raise
            except Exception as error:
                logger.exception("an operation has failed because of a bug")
                self._end_first(queue, OperationRefused(repr(error), "report this bug"))
            else:
                self._end_first(queue)

    def _end_first(
        self, queue: deque[_WaitingOperation], refusal: OperationRefused | None = None
    ) -> None:
        pending = queue.popleft()
        if not queue:
            del self._queues[pending.operation.subject]
        self._size_bytes -= ENTRY_BYTES + len(pending.payload)
        self._node.operation_values.set(f"{_STORED}{pending.number}", None)
        self._node.effects.sync_before_sending()
        if pending.outcome is not None and not pending.outcome.done():
            if refusal is None:
                pending.outcome.set_result(None)
            else:
                pending.outcome.set_exception(refusal)
        elif refusal is not None:
            self._node.operations.report(pending.operation.topic, pending.payload, refusal)
