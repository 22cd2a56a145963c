"""The world's tables: an index of the records that the mesh retains on `table/{name}/{key}`.

The retained map has merged the records already, so this index only follows it (`operations/record_feed.py`).
Records stay encoded, and share their memory with that map. A snapshot copies none of them. It has a summary of each
table, and the values at the paths that this device's models and rules read. Both are updated with each change, so their
cost does not depend on the size of a table.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from flockmq_agent.world.views.aggregates import RunningStatistics
from flockmq_agent.world.views.failed_records import last_values_in
from flockmq_agent.world.views.fields import value_at
from flockmq_agent.world.views.retained_values import decode_value
from flockmq_agent.world.views.view import View

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

RECORDS_SHOWN: Final = 8
"""Records in the summary of a table: about two lines on the page."""


class StoredRecord(Protocol):
    """A record as the retained map holds it."""

    @property
    def payload(self) -> bytes:
        """The encoded record."""

    @property
    def properties(self) -> bytes:
        """The encoded MQTT 5 properties of its message."""


class TableSummary(NamedTuple):
    """The summary of a table that a snapshot contains in place of its records."""

    size: int
    """The number of records."""
    first: tuple[tuple[str, bytes], ...]
    """Key and payload of the first records, in the order of their keys."""


class TableQuery(NamedTuple):
    """The table, record and field that a `table/` value path reads."""

    table: str
    key: str
    """The key of the record to read, or `+` for all records."""
    field: str
    """The dotted name of the field to read; empty for the whole record."""
    takes_last_measured: bool = False
    """Whether a field that was put as NaN counts with its last measured value (`failed_records.py`)."""


class Tables:
    """The records of all tables, and the results of the queries that are watched."""

    def __init__(self) -> None:
        self.followers: dict[str, Callable[[str, bytes], None]] = {}
        """By table: a function that gets the key and payload of each changed record; no payload if it is removed."""
        self._records: dict[str, dict[str, StoredRecord]] = {}
        self._keys: dict[str, list[str]] = {}
        """By table: its keys in order."""
        self._queries: dict[str, dict[TableQuery, RunningStatistics | None]] = {}
        """By table: the watched queries. A query over all records maps to its running statistics, others to None."""
        self._changed: set[str] = set()
        """The tables that have changed since their summaries and query results were last computed."""
        self._summaries: View[str, TableSummary] = View()
        self._results: View[TableQuery, Any] = View()

    @property
    def is_watched(self) -> bool:
        """Whether any value path of this device's models or rules reads a table."""
        return bool(self._queries)

    def records(self, table: str) -> Mapping[str, StoredRecord]:
        """Return the records of a table by key. The mapping changes with the table."""
        return self._records.get(table, {})

    def watch(self, query: TableQuery) -> None:
        """Include a query's result in snapshots: aggregates over all records, or the value in a single record."""
        queries = self._queries.setdefault(query.table, {})
        if query in queries:
            return
        queries[query] = None
        if query.key == "+":
            records = self.records(query.table).values()
            queries[query] = RunningStatistics(_value_in(record, query) for record in records)
        self._changed.add(query.table)

    def set(self, table: str, key: str, record: StoredRecord | None) -> bool:
        """Replace a record, or remove it. Return whether that has changed anything."""
        before = self.records(table).get(key)
        if record is before:
            return False
        if record is None:
            self._remove(table, key)
        else:
            self._records.setdefault(table, {})[key] = record
            if before is None:
                insort(self._keys.setdefault(table, []), key)
        self._changed.add(table)
        if follow := self.followers.get(table):
            follow(key, record.payload if record else b"")
        for query, statistics in self._queries.get(table, {}).items():
            if statistics is not None:
                statistics.remove(_value_in(before, query))
                statistics.add(_value_in(record, query))
        return True

    def frozen(self) -> tuple[Mapping[str, TableSummary], Mapping[TableQuery, Any]]:
        """Return immutable copies of the summaries by table, and of the results by query."""
        while self._changed:
            self._show(self._changed.pop())
        return self._summaries.frozen(), self._results.frozen()

    def _remove(self, table: str, key: str) -> None:
        keys = self._keys[table]
        del self._records[table][key], keys[bisect_left(keys, key)]
        if not keys:
            del self._records[table], self._keys[table]

    def _show(self, table: str) -> None:
        records, keys = self.records(table), self._keys.get(table, [])
        first = tuple((key, records[key].payload) for key in keys[:RECORDS_SHOWN])
        self._summaries.set(table, TableSummary(len(keys), first) if keys else None)
        for query, statistics in self._queries.get(table, {}).items():
            if statistics is None:
                self._results.set(query, _value_in(records.get(query.key), query))
            else:
                self._results.set(query, statistics.frozen())


def _value_in(record: StoredRecord | None, query: TableQuery) -> Any:
    if record is None:
        return None
    last_values = last_values_in(record.properties) if query.takes_last_measured else {}
    if query.field in last_values:
        return last_values[query.field]
    return value_at(decode_value(record.payload), query.field)
