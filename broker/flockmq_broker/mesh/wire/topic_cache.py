"""The size and the eviction policy of all caches that are keyed by topic.

A message passes several of them: its topic is decoded, permitted, classified and matched once, and then looked up. The
smallest cache would decide at how many topics messages become slower, so all have one size. A cache is a plain
dictionary, which is emptied when it is full. That costs a hit nothing, and one miss for each topic in use.
"""

from __future__ import annotations

from typing import Final, TypeVar

from flockmq_broker.mesh.limits import CACHED_CHARACTERS_MAX, RETAINED_ENTRIES_MAX

Topic = TypeVar("Topic", str, bytes)
Value = TypeVar("Value")

CACHED_TOPICS_MAX: Final = RETAINED_ENTRIES_MAX
"""Topics in one cache. Bridges look up all retained topics again and again, so all of those must fit. A cache only
grows with the topics in use."""


def remember(cache: dict[Topic, Value], topic: Topic, value: Value) -> Value:
    """Cache the value of a topic, unless the topic is very long, and return the value."""
    if len(topic) <= CACHED_CHARACTERS_MAX:
        if len(cache) >= CACHED_TOPICS_MAX:
            cache.clear()
        cache[topic] = value
    return value
