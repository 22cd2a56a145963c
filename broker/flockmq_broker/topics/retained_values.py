"""Finds the retained values that match a topic filter.

The sorted list of topics serves as a tree: all topics below a level are one range, which bisection finds. A filter
visits only the children of the levels at which it has a `+`, however many topics lie below them. If few topics end as
the filter does, it checks only those. So a client may subscribe to thousands of filters while the table is full.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from flockmq_broker.topics.topic_names import is_of_other_site, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap

_AFTER_SLASH: Final = chr(ord("/") + 1)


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
    if topic_filter == "#":
        topics: Iterable[str] = (topic for topic, _ in values.items())
    elif "+" in topic_filter or "#" in topic_filter:
        topics = _candidates(values, topic_filter)
    else:
        topics = (topic_filter,)
    hides_system = topic_filter.startswith(("+", "#"))  # MQTT-4.7.2-1
    return [
        (topic, entry.payload, entry.qos)
        for topic in topics
        if (entry := values.get(topic)) is not None
        and (entry.payload or (deleted and topic not in values.missing))
        and not (hides_system and topic.startswith("$"))
        and not (site and is_of_other_site(topic, site))
    ]


def _candidates(values: RetainedMap, topic_filter: str) -> Iterable[str]:
    """Return the names that match a filter with wildcards, from whichever end fewer topics have in common with it."""
    topics, ending = values.sorted_topics(), topic_filter.rpartition("+")[2]
    if ending and not ending.endswith("#"):
        first, last = _range_below(topics, topic_filter.partition("+")[0])
        if len(similar := values.ending_with(ending)) < last - first:
            return sorted(filter(topic_matcher(topic_filter), similar))
    return _expand(topics, "", topic_filter)


def _expand(topics: list[str], start: str, rest: str) -> Iterator[str]:
    """Yield the names that match the filter `start + rest`, where `start` has no wildcard. Not all need exist."""
    literal, plus, rest = rest.partition("+")
    prefix = start + literal
    if not plus:
        yield prefix.removesuffix("/#")  # "a/#" matches "a", too
        if prefix.endswith("/#"):
            yield from topics[slice(*_range_below(topics, prefix[:-1]))]
        return
    at, end = _range_below(topics, prefix)
    if rest == "/#":
        yield from topics[at:end]
        return
    while at < end:
        topic = topics[at]
        slash = topic.find("/", len(prefix))
        if slash < 0:
            if not rest:
                yield topic
            at += 1
        else:
            if rest:
                yield from _expand(topics, topic[:slash], rest)
            at = bisect_left(topics, topic[:slash] + _AFTER_SLASH, at, end)


def _range_below(topics: list[str], prefix: str) -> tuple[int, int]:
    """Return the range of the topics that begin with a prefix, which is empty or ends in a slash."""
    if not prefix:
        return 0, len(topics)
    first = bisect_left(topics, prefix)
    return first, bisect_left(topics, prefix[:-1] + _AFTER_SLASH, first)
