"""Lookup of retained values by topic filter."""

from itertools import product
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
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


@pytest.mark.slow
def test_every_short_filter_finds_each_matching_topic_once():
    def joined(*levels):
        return ["/".join(each) for count in (1, 2, 3) for each in product(levels, repeat=count)]

    values, topics = (
        RetainedMap(),
        [each for each in joined("", "a", "a-", "a0", "$s")[::2] if each],
    )
    for topic in topics:
        values.merge(topic, RetainedEntry(0, 5, "o", b"v", 1))
    filters = joined("", "a", "a-", "$s", "+")
    for topic_filter in [*filters[1:], *(f"{each}/#" for each in filters), "#"]:
        found = sorted(topic for topic, *_ in retained_values(values, topic_filter))
        assert found == sorted(filter(topic_matcher(topic_filter), topics)), topic_filter


def test_filter_with_a_plus_does_not_visit_the_topics_below_other_names():
    class Counted(list):
        reads = 0

        def __getitem__(self, index):
            found = super().__getitem__(index)
            self.reads += len(found) if isinstance(index, slice) else 1
            return found

    values = RetainedMap()
    for room, name in product(range(5), ["x", *range(200)]):
        values.merge(f"home/{room}/{name}", RetainedEntry(0, 5, "o", b"v", 1))
    topics = Counted(values.sorted_topics())
    view = SimpleNamespace(
        sorted_topics=lambda: topics, get=values.get, ending_with=values.ending_with
    )
    assert len(retained_values(view, "home/+/x/#")) == 5
    assert topics.reads < 200
    topics.reads = 0
    assert retained_values(view, "home/+/none") == []
    assert topics.reads < 25  # not even the rooms
