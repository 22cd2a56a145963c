"""Converts the fleet's counters, sets and tables to records for the page."""

from __future__ import annotations

import heapq
from typing import Any

from flockmq.features.http.page.limits import ELEMENTS_SHOWN
from flockmq.features.http.page.readings import shown_value


def shared_record(kind: str, name: str, value: Any) -> tuple[str, Any]:
    """Return the page's key and record for a value. That of a set or table has its size and its first entries."""
    key = f"{kind}/{name}"
    if kind == "set":
        first = heapq.nsmallest(ELEMENTS_SHOWN, value)
        return key, [len(value), [_entry(element) for element in first]]
    if kind == "table":
        return key, [value.size, [_entry(element) for element, _ in value.first]]
    return key, shown_value(value)


def _entry(element: str) -> Any:
    """Return an element for a list, in quotes if it contains the page's separator."""
    shown = shown_value(element)
    return f'"{shown}"' if "·" in element else shown
