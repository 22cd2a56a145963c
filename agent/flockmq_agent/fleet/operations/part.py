"""The part that applies the operations of agents (`contract/operations.py`) to this device's replicas.

The node calls it while it publishes the agent's message, so the effect is part of the same turn and the same commit.
The acknowledgement follows that commit, and at QoS 2 the session's record of the message is in it, too. While the mesh
is full, the node holds the client back as for any other message.

An invalid operation changes nothing, and raises `OperationRefused`. The node passes that on to the client, and
publishes it on `REFUSED_TOPIC`. Since a client may ignore both, the latest of these messages are problems, too.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import OPERATION_S
from flockmq_agent.contract.operations import (
    AddToCount,
    AddToSet,
    AgentGoodbye,
    AgentHeartbeat,
    ClearTable,
    OperationMessage,
    PutRecord,
    RemoveFromSet,
    RemoveObstacle,
    RemoveRecord,
    ReportObstacle,
    SetCount,
    read_operation,
)
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    CountEvent,
    LinkChangedEvent,
    RecordsChangedEvent,
    ResourcesChangedEvent,
)
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.operations.agents import LocalAgents
from flockmq_agent.fleet.operations.applied_ids import AppliedIds
from flockmq_agent.fleet.operations.obstacles import ReportedObstacles
from flockmq_agent.fleet.operations.older_devices import older_device_problems
from flockmq_agent.fleet.operations.record_feed import RecordFeed
from flockmq_agent.fleet.operations.sets import SharedSets
from flockmq_agent.fleet.operations.tables import SharedTables
from flockmq_agent.fleet.telemetry.counters import OBSTACLES_COUNT
from flockmq_agent.fleet.telemetry.part import TelemetryPart
from flockmq_broker.api.errors import Refused, StoreFailed
from flockmq_broker.api.node import seconds_to_tick
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import OPERATION_SERVICE, REFUSED_TOPIC

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.node import Request
    from flockmq_broker.api.topics import Delivered

__all__ = ["OperationsPart"]

logger = get_logger(__name__)

CHECK_S: Final = 1.0
"""The interval at which agents and lifetimes are checked."""
RETRY_S: Final = 0.05
"""The pause before a program's operation is tried again, while the mesh is full."""
REFUSALS_MAX: Final = 8
"""Maximum topics whose refused operations are listed as problems; the latest stay. An estimate."""


class _Refusal(msgspec.Struct):
    """A message on `REFUSED_TOPIC`."""

    topic: str
    reason: str
    remedy: str


class OperationsPart(Part):
    """Applies the operations of one device's agents."""

    def __init__(self, context: PartContext) -> None:
        here, world, node = context.here, context.world, context.node
        self._node, self._world, self._emit = node, world, context.parts.emit
        self._is_secured = context.tls is not None
        self._counters = context.parts.require(TelemetryPart).counters
        self._applied_ids = AppliedIds(node.operation_values)
        self._sets = SharedSets(here, world)
        self.records = RecordFeed(node, world, self._on_record_ended)
        self._tables = SharedTables(node, world.tables, self.records)
        self._obstacles = ReportedObstacles(here, world, context.config.floor or FloorConfig())
        self._agents = LocalAgents(node.operation_values, self._announce_soon)
        self._must_announce = False
        """Whether other devices may lack the states of the agents."""
        self._refusals: dict[str, ProblemFinding] = {}
        """By topic, the latest last."""
        self._refused = 0
        node.serve_operations(self._on_message)
        context.calls.serve(OPERATION_SERVICE, self._on_call)

    async def perform(self, message: OperationMessage, by: str = "") -> None:
        """Apply the operation of a Python program, and return once it is stored.

        Args:
            message: The operation.
            by: The other device on which the program runs, if that has fewer rights than this one.

        Raises:
            OperationRefused: The operation is invalid, or beyond a limit.
            Refused: The mesh has stayed full.
            StoreFailed: The disk could not be written.
        """
        operation, deadline_s = read_operation(*message), time.monotonic() + OPERATION_S
        if not self._node.has_restored or self._node.has_stopped:
            await self._node.committed()
        while True:
            try:
                unfinished = self._apply(operation, by or self._node.device, is_awaited=True)
                break
            except Refused:
                if time.monotonic() > deadline_s:
                    raise
            await asyncio.sleep(RETRY_S)
        if unfinished is not None:
            await asyncio.wait([unfinished])
            if unfinished.cancelled():
                raise StoreFailed("the device has stopped before the operation has ended")
        await self._node.effects_stored()

    def subscribes(self) -> tuple[str]:
        return (self.records.prefix,)

    def listens(self) -> Listeners:
        return {
            "task": lambda message, _: self._sets.on_replica(message),
            "obstacle": self._on_obstacle,
            "local": self._on_local,
            "other": self._on_other,
            LinkChangedEvent: self._on_link,
        }

    def runs(self) -> PartTasks:
        return {"operations": self._keep_checking, "clearing tables": self._tables.keep_clearing}

    async def stop(self) -> None:
        self._obstacles.stop()

    def resources(self, resources: Resources) -> Resources:
        self._must_announce = False
        agents = self._agents
        return msgspec.structs.replace(
            resources, agents=agents.states(), agent_names=agents.names()
        )

    def problems(self) -> Iterator[ProblemFinding]:
        yield from self._agents.problems()
        yield from self._refusals.values()
        yield from older_device_problems(self._world)

    def _apply(
        self, operation: Operation, by: str, *, is_awaited: bool
    ) -> asyncio.Future[None] | None:
        """Apply an operation wholly, or raise OperationRefused or Refused and change nothing.

        Return a future if it goes on in later turns.
        """
        if not self._node.has_restored:
            raise Refused("the device is loading its state; publish when it has started")
        match operation:
            case ReportObstacle():
                if self._obstacles.report(operation, by, is_awaited=is_awaited):
                    self._emit(CountEvent([(OBSTACLES_COUNT, 1)]))
            case RemoveObstacle(name):
                self._obstacles.remove(name, by)
            case AddToCount():
                self._add_to_count(operation)
            case SetCount(name, total):
                self._counters.set_total(name, total)
            case PutRecord():
                self._tables.put(operation)
            case RemoveRecord(table, key):
                self._tables.remove(table, key)
            case ClearTable(table):
                return self._tables.clear(table)
            case AddToSet(name, element):
                self._sets.add(name, element)
            case RemoveFromSet(name, element):
                self._sets.remove(name, element)
            case AgentHeartbeat(name, timeout_s):
                self._agents.heartbeat(name, timeout_s)
            case AgentGoodbye(name):
                self._agents.goodbye(name)
        return None

    def _add_to_count(self, addition: AddToCount) -> None:
        name, amount, key = addition
        if key and self._applied_ids.has(name, key):
            return
        self._counters.add_now(name, amount)
        if key:
            self._applied_ids.add(name, key)
        self._emit(CountEvent([(name, amount)], is_published=True))

    def _on_message(
        self,
        topic: str,
        payload: bytes,
        is_awaited: bool,  # noqa: FBT001 - the node passes it by position
    ) -> asyncio.Future[None] | None:
        return self._apply(read_operation(topic, payload), self._node.device, is_awaited=is_awaited)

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

    def _on_other(self, message: Delivered, _: object) -> None:
        if message.topic.startswith(self.records.prefix):
            self.records.follow(message.topic)
            self._emit(RecordsChangedEvent())

    def _on_record_ended(self, topic: str) -> None:
        """Tell subscribers of an expired record as of a removed one. MQTT itself tells them nothing."""
        self._node.tell_subscribers(topic, b"")
        self._emit(RecordsChangedEvent())

    def _on_obstacle(self, message: Delivered, _: object) -> None:
        if message.rebuild and message.origin == self._node.device:
            self._obstacles.resume(message)

    def _on_link(self, link: LinkChangedEvent) -> None:
        if link.up and self._agents.states():
            self._must_announce = True

    def _announce_soon(self) -> None:
        if not self._must_announce:
            self._must_announce = True
            asyncio.get_running_loop().call_soon(self._announce)

    def _announce(self) -> None:
        if self._must_announce and not self._node.has_stopped:
            self._emit(ResourcesChangedEvent())

    async def _keep_checking(self) -> None:
        while True:
            await asyncio.sleep(seconds_to_tick(CHECK_S, time.monotonic_ns()))
            self._agents.check()
            self._announce()
            self._obstacles.expire()
            self._sets.repair()
            self._sets.shrink_empty()
