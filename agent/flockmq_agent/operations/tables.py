"""Writes the records of the fleet's tables. A record is one retained value, so the mesh merges and repairs it.

The newest write of a key wins. So a device publishes even an unchanged record, and the removal of one that it lacks:
the new stamp is what beats an older write that has not arrived yet.

Clearing removes the records that the device knows at that moment. A large table is cleared in slices, between which
other messages pass, and a record that is written again meanwhile stays.

An operation that has waited leaves later writes alone (`acceptance.py`). Its own writes are stamped with the time of
its acceptance, so they also lose against later writes that have not arrived yet.
"""

# ruff: noqa: D102 - `StateWriter` documents the overridden methods

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.core.parts.events import RecordsChangedEvent
from flockmq_agent.operations.acceptance import Acceptance, SeenWrites
from flockmq_agent.operations.record_feed import RecordFeed
from flockmq_agent.operations.writer import StateWriter
from flockmq_agent.world.kinds.tables import KIND, RecordToPut
from flockmq_agent.world.views.failed_records import last_measured_property
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.node import (
    RETAINED_RECORDS_BYTES_MAX,
    RETAINED_RECORDS_MAX,
    with_expiry,
)

if TYPE_CHECKING:
    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.views.tables import StoredRecord
    from flockmq_broker.api.topics import Delivered

SLICE_RECORDS: Final = 8
SLICE_PAUSE_S: Final = 0.001
"""An obstacle may wait for one slice on each device, which takes about a millisecond on a slow core. Such a core clears
full tables in five seconds. Slices of 32 records save a fifth of that time, but double the obstacles' delay."""
CLEARINGS_MAX: Final = 16
"""Clearings that may be under way. Each holds a copy of its table's index, of up to 0.4 MB."""


class _Clearing(NamedTuple):
    table: str
    left: dict[str, StoredRecord]
    """The records that are still to be removed, as they were at the start."""
    done: asyncio.Future[None]
    accepted: Acceptance | None


class SharedTables(StateWriter):
    """The tables, for the agents of one device."""

    def __init__(self, context: PartContext) -> None:
        super().__init__(context, KIND)
        self._node, self._tables = context.node, context.world.tables
        self.feed = RecordFeed(self._node, self._world, self._on_record_ended)
        self._clearings: deque[_Clearing] = deque()
        self._has_clearings = asyncio.Event()

    def subscribes(self) -> tuple[str]:
        return (self.feed.prefix,)

    def listens(self) -> Listeners:
        return {"other": self._on_other}

    def runs(self) -> PartTasks:
        return {"clearing tables": self._keep_clearing}

    def others_have_written(self, name: str) -> bool:
        topics = (self._topic(name, key) for key in self._tables.records(name))
        entries = map(self._node.ingress.retained_entry, topics)
        return any(entry.origin != self._local_device.device for entry in entries if entry)

    def seen_by(self, operation: Operation) -> SeenWrites:
        table, stamps = operation.arguments[0], dict[str, int]()
        keys = (
            self._tables.records(table) if operation.verb == "clear" else operation.arguments[1:2]
        )
        for key in keys:
            if entry := self._node.ingress.retained_entry(self._topic(table, key)):
                stamps[entry.origin] = max(entry.clock, stamps.get(entry.origin, 0))
        return SeenWrites(stamps)

    def put(
        self,
        table: str,
        key: str,
        content: RecordToPut,
        accepted: Acceptance | None = None,
    ) -> None:
        """Write a record, which is given with its lifetime."""
        topic, (record, ttl_s, failed_fields) = self._topic(table, key), content
        properties = b"" if ttl_s is None else with_expiry(ttl_s)
        if failed_fields and (before := self._tables.records(table).get(key)):
            properties += last_measured_property(before.payload, before.properties, failed_fields)
        if not self._node.retained.has_room(topic, record, properties):
            raise OperationRefused(
                f"the fleet's tables are full, with {RETAINED_RECORDS_MAX:,} records or "
                f"{RETAINED_RECORDS_BYTES_MAX // 2**20} MiB together",
                "remove records, give them a ttl_s, or clear a table",
            )
        self._write(topic, record, accepted, properties)

    def remove(self, table: str, key: str, accepted: Acceptance | None = None) -> None:
        """Remove a record."""
        self._write(self._topic(table, key), b"", accepted)

    def clear(self, table: str, accepted: Acceptance | None = None) -> asyncio.Future[None] | None:
        """Remove the known records of a table. Return None unless that takes further turns."""
        if len(self._clearings) >= CLEARINGS_MAX:
            raise Refused(f"{CLEARINGS_MAX} tables are already being cleared")
        done = asyncio.get_running_loop().create_future()
        clearing = _Clearing(table, dict(self._tables.records(table)), done, accepted)
        self._clear_slice(clearing)
        if not clearing.left:
            return None
        self._clearings.append(clearing)
        self._has_clearings.set()
        return done

    async def _keep_clearing(self) -> None:
        """Finish the clearings in their order, until cancelled."""
        try:
            while await self._has_clearings.wait():
                await asyncio.sleep(SLICE_PAUSE_S)
                self._clear_slice(self._clearings[0])
                if not self._clearings[0].left:
                    self._clearings.popleft().done.set_result(None)
                if not self._clearings:
                    self._has_clearings.clear()
        finally:
            self._has_clearings.clear()
            while self._clearings:
                self._clearings.pop().done.cancel()

    def _clear_slice(self, clearing: _Clearing) -> None:
        self._node.effects.note_partial()
        with suppress(Refused):  # the next slice tries again
            for _ in range(min(SLICE_RECORDS, len(clearing.left))):
                key, record = next(reversed(clearing.left.items()))
                # Versions prove no new write, since a device that learns the time corrects them without a message.
                is_same = self._tables.records(clearing.table).get(key) is record
                topic = self._topic(clearing.table, key)
                if is_same and self._node.retained_value(topic) == record.payload:
                    self._write(topic, b"", clearing.accepted)
                clearing.left.popitem()

    def _on_other(self, message: Delivered, _: object) -> None:
        if message.topic.startswith(self.feed.prefix):
            self.feed.follow(message.topic)
            self._emit(RecordsChangedEvent())

    def _on_record_ended(self, topic: str) -> None:
        """Tell subscribers of an expired record as of a removed one. MQTT itself tells them nothing."""
        self._node.tell_subscribers(topic, b"")
        self._emit(RecordsChangedEvent())

    def _write(
        self, topic: str, record: bytes, accepted: Acceptance | None, properties: bytes = b""
    ) -> None:
        ingress, device = self._node.ingress, self._node.device
        if accepted and not accepted.may_replace(ingress.retained_entry(topic), device):
            return
        written_ms = 0 if accepted is None else accepted.at_ms
        self._node.effects.publish(
            topic, record, retained=True, properties=properties, written_ms=written_ms
        )
        self.feed.follow(topic)

    def _topic(self, table: str, key: str) -> str:
        return f"{self.feed.prefix}{table}/{key}"
