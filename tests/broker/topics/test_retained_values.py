"""Lookup of retained values by topic filter."""

import pytest

from flockmq_broker.mesh.retained.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.topics.retained_values import retained_values
from flockmq_broker.topics.topic_names import topic_matcher

TOPICS = ("a", "a/", "a/b", "a/b/c", "a-b", "ab", "ab/c", "b", "é/x", "/a", "a/bb/c")
FILTERS = ("#", "+", "a", "a/#", "a/+", "a/b/#", "+/b", "a/+/c", "a/b", "/+", "é/#", "ab/+", "x/#")


@pytest.mark.parametrize("topic_filter", FILTERS)
def test_lookup_by_filter_equals_matching_each_topic(topic_filter):
    values, matches = RetainedMap(), topic_matcher(topic_filter)
    for number, topic in enumerate(TOPICS):
        values.merge(topic, RetainedEntry(0, 5 + number, "o", b"v", 1))
        found = {topic for topic, *_ in retained_values(values, topic_filter)}
        assert found == {t for t in TOPICS[: number + 1] if matches(t)}
    values.merge("a/b", RetainedEntry(0, 99, "o", b"", 1))
    values.drop("a")
    left = {t for t in TOPICS if matches(t)} - {"a"}
    assert {topic for topic, *_ in retained_values(values, topic_filter, deleted=True)} == left
    assert {topic for topic, *_ in retained_values(values, topic_filter)} == left - {"a/b"}
