"""Applies the operations on tables, and keeps the world's index equal to the retained records."""

# ruff: noqa: D102 - `Writer` documents the overridden methods

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.core.parts.events import RecordsChangedEvent
from flockmq_agent.fleet.operations.part import Unfinished, Writer
from flockmq_agent.fleet.operations.record_feed import RecordFeed
from flockmq_agent.fleet.operations.tables import SharedTables
from flockmq_agent.world.kinds.tables import KIND, PutRecord

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered


class TablesPart(Writer):
    """The tables, for the agents of one device."""

    def __init__(self, context: PartContext) -> None:
        super().__init__(context, KIND)
        self._node = context.node
        self.records = RecordFeed(self._node, self._world, self._on_record_ended)
        self._tables = SharedTables(self._node, self._world.tables, self.records)

    def subscribes(self) -> tuple[str]:
        return (self.records.prefix,)

    def listens(self) -> Listeners:
        return {"other": self._on_other}

    def runs(self) -> PartTasks:
        return {"clearing tables": self._tables.keep_clearing}

    def put(self, table: str, key: str, record: tuple[bytes, float | None]) -> None:
        self._tables.put(PutRecord(table, key, *record))

    def remove(self, table: str, key: str) -> None:
        self._tables.remove(table, key)

    def clear(self, table: str) -> Unfinished:
        return self._tables.clear(table)

    def _on_other(self, message: Delivered, _: object) -> None:
        if message.topic.startswith(self.records.prefix):
            self.records.follow(message.topic)
            self._emit(RecordsChangedEvent())

    def _on_record_ended(self, topic: str) -> None:
        """Tell subscribers of an expired record as of a removed one. MQTT itself tells them nothing."""
        self._node.tell_subscribers(topic, b"")
        self._emit(RecordsChangedEvent())
