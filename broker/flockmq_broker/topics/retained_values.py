"""Finds the retained values that match a topic filter.

A filter without wildcards is one lookup. Any other filter checks the topics that start with the same levels, at half a
microsecond each, so a client may subscribe to thousands of filters while the table is full.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.topics.topic_names import is_of_other_site, topic_matcher

if TYPE_CHECKING:
    from flockmq_broker.mesh.retained.retained_map import RetainedMap

__all__ = ["retained_values"]


def retained_values(
    values: RetainedMap, topic_filter: str, *, site: str = "", deleted: bool = False
) -> list[tuple[str, bytes, int]]:
    """Return topic, payload and QoS of the retained values that match a well-formed filter.

    Args:
        values: The retained map.
        topic_filter: The filter.
        site: If given, topics of other sites are left out.
        deleted: Whether to include deleted values, with an empty payload. Large values whose payload has not arrived
            yet do not count as deleted.
    """
    if "+" not in topic_filter and "#" not in topic_filter:
        entry = values.get(topic_filter)
        if site and is_of_other_site(topic_filter, site):
            return []
        if entry is None or not (entry.payload or (deleted and topic_filter not in values.missing)):
            return []
        return [(topic_filter, entry.payload, entry.qos)]
    matches = topic_matcher(topic_filter)
    prefix = topic_filter.partition("#")[0].partition("+")[0].rstrip("/")  # "a/#" matches "a", too
    return [
        (topic, entry.payload, entry.qos)
        for topic, entry in values.beginning_with(prefix)
        if (entry.payload or (deleted and topic not in values.missing))
        and matches(topic)
        and not (site and is_of_other_site(topic, site))
    ]
