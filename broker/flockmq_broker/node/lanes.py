"""Tells from the topic contract on which reliable lanes of the mesh the messages for a topic filter can travel."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from flockmq_broker.mqtt.topic_filters import covers, first_level, overlap
from flockmq_broker.topics.contract import TABLE, Priority, Route

__all__ = ["may_travel_on"]

_RELIABLE: Final = tuple(
    (f"flock/v1/+/{row.name}/#", row.priority)
    for row in TABLE
    if row.qos and row.route in (Route.TREE, Route.FLOOD)
)
"""A filter for each class of topics that is broadcast reliably, and its priority."""


@lru_cache(maxsize=1024)
def may_travel_on(topic_filter: str, lane: int) -> bool:
    """Return whether a topic that matches a filter can be on a reliable lane."""
    priority = lane >> 1
    if priority != Priority.NORMAL:
        return any(at == priority and overlap(each, topic_filter) for each, at in _RELIABLE)
    # All topics outside the contract have normal priority, and so do the readings that sensors keep.
    is_local = first_level(topic_filter) == "local" or topic_filter.startswith("$")
    return not is_local and not any(
        at != priority and covers(each, topic_filter) for each, at in _RELIABLE
    )
