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
        return key, [len(value), [shown_value(element) for element in first]]
    if kind == "table":
        return key, [value.size, [shown_value(element) for element, _ in value.first]]
    return key, shown_value(value)
