"""The part that passes each operation of an agent to the writer of its kind, which changes this device's replica.

The node calls it while it publishes the agent's message, so the effect is part of the same turn and the same commit.
The acknowledgement follows that commit, and at QoS 2 the session's record of the message is in it, too. While the mesh
is full, the node holds the client back as for any other message. While the device catches up, some operations are
stored and applied later (`waiting.py`). A Python program waits for their effect, so that it reads its own writes.

An invalid operation changes nothing, and raises `OperationRefused`. The node passes that on to the client, and
publishes it on `REFUSED_TOPIC`. Since a client may ignore both, the latest of these messages are problems, too.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias, cast

import msgspec

from flockmq_agent.contract.catch_up import CAUGHT_UP
from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OPERATION_S
from flockmq_agent.contract.operations import OperationMessage
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import CatchUpEvent
from flockmq_agent.core.parts.protocols import CatchesUp
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.operations.acceptance import Acceptance, SeenWrites
from flockmq_agent.operations.earlier_devices import older_device_problems
from flockmq_agent.operations.input_warnings import InputWarnings
from flockmq_agent.operations.partition_notes import PartitionNotes
from flockmq_agent.operations.waiting import WaitingOperations
from flockmq_agent.world.kinds.registry import read_operation
from flockmq_broker.api.errors import Refused, StoreFailed
from flockmq_broker.api.node import seconds_to_tick
from flockmq_broker.api.runtime import get_logger, payload_bytes
from flockmq_broker.api.topics import OPERATION_SERVICE, REFUSED_TOPIC, is_operation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.kinds.base import SharedKind
    from flockmq_broker.api.node import Request
    from flockmq_broker.api.runtime import Payload
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

CHECK_S: Final = 1.0
"""The interval of `StateWriter.check`."""
RETRY_S: Final = 0.05
"""The pause before a program's operation is tried again, while the mesh is full."""
REFUSALS_MAX: Final = 8
"""Maximum topics whose refused operations are listed as problems; the latest stay. An estimate."""
Unfinished: TypeAlias = asyncio.Future[None] | None
"""The end of an operation that takes further turns. It is cancelled if the device stops first."""


class HarmlessRefusal(OperationRefused):
    """A refusal that Python's methods report without raising, since programs of 0.9.0 expect no exception there."""


class StateWriter(Part):
    """A part that publishes this device's replica of one kind of shared state. It has a method for each verb.

    That method publishes the effect with `LocalDevice.publish_effect`, and the world has it a turn later. Or it changes
    nothing, and raises `OperationRefused`, or `Refused` while the mesh is full. If a kind has a verb that undoes other
    writes, any of its operations may wait. Its methods then get an `Acceptance` as their last argument.
    """

    def __init__(self, context: PartContext, kind: SharedKind) -> None:
        self._local_device, self._world, self._emit = (
            context.local_device,
            context.world,
            context.parts.emit,
        )
        site, device = self._local_device.site, self._local_device.device
        self._prefix = f"flock/v1/{site}/{kind.classes[0]}/{device}/" if kind.classes else ""
        """With an id, the topic of one of this device's replicas."""
        context.parts.require(OperationsPart).writers[kind.name] = self

    def apply(self, operation: Operation) -> Unfinished:
        """Call the method of an operation's verb."""
        return cast("Unfinished", getattr(self, operation.verb)(*operation.arguments))

    def seen_by(self, operation: Operation) -> SeenWrites:  # noqa: ARG002 - subclasses use it
        """Return the writes that an operation would replace if it did not have to wait."""
        return SeenWrites()

    def others_have_written(self, name: str) -> bool:  # noqa: ARG002 - subclasses use it
        """Return whether the world may have writes of other devices to this name."""
        return True

    def check(self) -> None:
        """Do what is due without an operation. This is called once a second."""


class _Refusal(msgspec.Struct):
    """A message on `REFUSED_TOPIC`."""

    topic: str
    reason: str
    remedy: str


class OperationsPart(Part):
    """Applies the operations of one device's agents."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._world = context.node, context.world
        self._is_secured = context.tls is not None
        self.writers: dict[str, StateWriter] = {}
        """By the name of their kind."""
        self._refusals: dict[str, ProblemFinding] = {}
        """By topic, the latest last."""
        self._refused = 0
        self._unfinished: Unfinished = None
        """The end of the last operation that took further turns. Such operations end in their order."""
        self._warnings = context.parts.require(InputWarnings)
        self._catch_up = context.parts.require(CatchesUp)
        self._waiting = WaitingOperations(context, self._apply, self._catch_up.is_worth_waiting)
        self._partitions = PartitionNotes(self._node.operation_values)
        self._node.serve_operations(self._on_message)
        context.calls.serve(OPERATION_SERVICE, self._on_call)

    async def perform(self, message: OperationMessage, by: str = "") -> None:
        """Apply the operation of a Python program, and return once its effect is stored.

        Args:
            message: The operation.
            by: The other device on which the program runs, if that has fewer rights than this one.

        Raises:
            OperationRefused: The operation is invalid, or beyond a limit.
            Refused: The mesh has stayed full.
            StoreFailed: The disk could not be written.
        """
        operation = read_operation(*message, by or self._node.device)
        deadline_s = time.monotonic() + OPERATION_S
        if not self._node.has_restored or self._node.has_stopped:
            await self._node.committed()
        while True:
            try:
                unfinished = self._accept(operation, message.payload)
                break
            except HarmlessRefusal as refusal:
                self._note_refusal(_Refusal(message.topic, refusal.reason, refusal.remedy))
                return
            except Refused:
                if time.monotonic() > deadline_s:
                    raise
            await asyncio.sleep(RETRY_S)
        await self._effect_stored(unfinished or self._waiting.outcome_of(operation))

    async def wait_for_effect(self, topic: str, payload: Payload) -> None:
        """Wait for the effect of a message that a Python program has published, if it is a waiting operation."""
        if self._waiting and is_operation(topic):
            operation = read_operation(topic, payload_bytes(payload), self._node.device)
            await self._effect_stored(self._waiting.outcome_of(operation))

    def is_outdated(self, topic: str) -> bool:
        """Return whether a waiting operation may yet change the value on a topic."""
        return self._waiting.is_outdated(topic)

    def delays_agents(self) -> bool:
        """Return whether an agent may be waiting for this device to apply or acknowledge an operation."""
        is_busy = self._unfinished is not None and not self._unfinished.done()
        return is_busy or bool(self._waiting) or self._node.delays_clients

    async def apply_waiting(self) -> None:
        """Apply the waiting operations. Call this before the parts stop, since clearing a table needs their tasks."""
        before = self._partitions.problem
        await self._waiting.finish()
        if self._partitions.problem is not before:
            self._partitions.keep_for_next_start()

    def listens(self) -> Listeners:
        return {"local": self._on_local, CatchUpEvent: self._on_catch_up}

    async def start(self) -> None:
        self._partitions.restore()
        self._waiting.start()

    def runs(self) -> PartTasks:
        return {"operations": self._keep_checking}

    def problems(self) -> Iterator[ProblemFinding]:
        yield from self._refusals.values()
        if self._partitions.problem is not None:
            yield self._partitions.problem
        yield from older_device_problems(self._world)

    async def _effect_stored(self, unfinished: Unfinished) -> None:
        if unfinished is not None:
            await asyncio.wait([unfinished])
            if unfinished.cancelled():
                raise StoreFailed("the device stopped before the operation was complete")
            unfinished.result()
        await self._node.effects_stored()

    def _accept(self, operation: Operation, payload: bytes) -> Unfinished:
        if not self._node.has_restored:
            raise Refused("the device is loading its state; publish when it has started")
        if operation.warning is not None:
            self._warnings.warn(operation.topic, operation.warning)
        if self._waiting.must_enqueue(operation):
            self._waiting.enqueue(
                operation, payload, self.writers[operation.kind].seen_by(operation)
            )
            return None
        return self._apply(operation)

    def _apply(self, operation: Operation, accepted: Acceptance | None = None) -> Unfinished:
        if accepted is not None:
            operation = operation._replace(arguments=(*operation.arguments, accepted))
        unfinished = self.writers[operation.kind].apply(operation)
        self._unfinished = unfinished or self._unfinished
        is_in_doubt = accepted is not None and accepted.is_in_doubt
        if operation.undoes and (is_in_doubt or self._world.catch_up != CAUGHT_UP):
            self._partitions.note(operation, has_fleet=self._catch_up.has_fleet())
        return unfinished

    def _on_catch_up(self, _: CatchUpEvent) -> None:
        if self._world.catch_up == CAUGHT_UP:
            self._partitions.review(
                lambda operation: self.writers[operation.kind].others_have_written(
                    operation.arguments[0]
                )
            )

    def _on_message(self, topic: str, payload: bytes, is_awaited: bool, /) -> Unfinished:  # noqa: FBT001 - the node passes it by position
        operation = read_operation(topic, payload, self._node.device, is_awaited=is_awaited)
        return self._accept(operation, payload)

    async def _on_call(self, request: Request) -> object:
        """Serve a program that uses `flockmq.connect`. Without identities, the name of its node proves nothing."""
        topic, payload = msgspec.json.decode(request.payload, type=tuple[str, str])
        by = request.sender if self._is_secured else ""
        try:
            await self.perform(OperationMessage(topic, payload.encode()), by)
        except OperationRefused as refusal:
            return {"refused": [refusal.reason, refusal.remedy]}
        return {}

    def _on_local(self, message: Delivered, _: object) -> None:
        if message.topic == REFUSED_TOPIC:
            with suppress(msgspec.DecodeError):  # a program of this process may publish anywhere
                self._note_refusal(msgspec.json.decode(message.payload, type=_Refusal))

    def _note_refusal(self, refusal: _Refusal) -> None:
        topic = refusal.topic[:100]
        self._refused += 1
        is_new = self._refusals.pop(topic, None) is None
        if is_new and len(self._refusals) >= REFUSALS_MAX:
            del self._refusals[next(iter(self._refusals))]
        elif is_new:
            logger.warning(
                "%s: %s: %s; %s", self._node.device, topic, refusal.reason, refusal.remedy
            )
        self._refusals[topic] = ProblemFinding(
            "operation", f"an operation on {topic} was refused", refusal.reason, refusal.remedy,
            about=topic, times=self._refused,
        )  # fmt: skip

    async def _keep_checking(self) -> None:
        while True:
            await asyncio.sleep(seconds_to_tick(CHECK_S, time.monotonic_ns()))
            for writer in self.writers.values():
                writer.check()
