"""Tells from the topic contract on which reliable lanes of the mesh the messages for a topic filter can travel."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from flockmq_broker.mqtt.topic_filters import covers, first_level, overlap
from flockmq_broker.topics.contract import TABLE, Priority, Route

_RELIABLE: Final = tuple(
    (re.sub(r"\{\w+\}", "+", row.pattern), f"flock/v1/+/{row.name}/#", row.priority)
    for row in TABLE
    if row.qos and row.route in (Route.TREE, Route.FLOOD)
)
"""For each reliably broadcast topic class: its exact filter, the filter of its whole subtree, and its priority."""


@lru_cache(maxsize=1024)
def may_travel_on(topic_filter: str, lane: int) -> bool:
    """Return whether any topic that matches the filter can be sent on the given reliable lane."""
    priority = lane >> 1
    classes = [(below, at) for exact, below, at in _RELIABLE if overlap(exact, topic_filter)]
    if priority != Priority.NORMAL:
        return any(at == priority for _, at in classes)
    # All topics outside the contract have normal priority, and so do the readings that sensors keep.
    is_local = first_level(topic_filter) == "local" or topic_filter.startswith("$")
    return not is_local and not any(
        at != priority and covers(below, topic_filter) for below, at in classes
    )
