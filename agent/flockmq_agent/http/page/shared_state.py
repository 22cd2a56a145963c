"""Converts the fleet's counters, sets and tables to records for the page."""

from __future__ import annotations

import heapq
from typing import TYPE_CHECKING, Any

from flockmq_agent.http.page.limits import ELEMENTS_SHOWN
from flockmq_agent.http.page.readings import shown_value

if TYPE_CHECKING:
    from flockmq_agent.world.tables import TableSummary


def count_record(name: str, total: int) -> tuple[str, Any]:
    """Return the page's key, and a counter's total."""
    return name, shown_value(total)


def set_record(name: str, elements: frozenset[str]) -> tuple[str, Any]:
    """Return the page's key, and a set's size with its first elements in alphabetical order."""
    first = heapq.nsmallest(ELEMENTS_SHOWN, elements)
    return name, [len(elements), [shown_value(element) for element in first]]


def table_record(name: str, table: TableSummary) -> tuple[str, Any]:
    """Return the page's key, and a table's size with its first keys in alphabetical order."""
    return name, [table.size, [shown_value(key) for key, _ in table.first]]
