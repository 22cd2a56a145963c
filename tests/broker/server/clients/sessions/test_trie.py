"""The trie against a simple matcher written from the standard, and its counts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.wire.topic_cache import CACHED_TOPICS_MAX
from flockmq_broker.mqtt.limits import TOPIC_BYTES_MAX, TOPIC_LEVELS_MAX
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.mqtt.topic_filters import is_valid_filter
from flockmq_broker.server.clients.sessions.trie import Trie

levels = st.sampled_from(["a", "b", "", "$x", "mesh"])
topics = st.lists(levels, min_size=1, max_size=4).map("/".join).filter(bool)
filters = (
    st.tuples(st.lists(st.one_of(levels, st.just("+")), max_size=4), st.booleans())
    .map(lambda parts: "/".join([*parts[0], "#"] if parts[1] else parts[0]))
    .filter(bool)
)


def matches(topic: str, topic_filter: str) -> bool:
    """Match as section 4.7 describes, without any optimisation."""
    names, patterns = topic.split("/"), topic_filter.split("/")
    if patterns[0] in {"+", "#"} and (topic.startswith("$") or names[0] == "mesh"):
        return False
    while patterns:
        pattern = patterns.pop(0)
        if pattern == "#":
            return True
        if not names or pattern not in {"+", names.pop(0)}:
            return False
    return not names


@pytest.mark.slow
@given(
    st.lists(st.tuples(filters, st.integers(0, 3), st.integers(0, 2)), max_size=12),
    st.lists(st.tuples(filters, st.integers(0, 3)), max_size=6),
    st.lists(topics, min_size=1, max_size=5),
)
def test_trie_matches_like_the_standard(
    added: list[tuple[str, int, int]], removed: list[tuple[str, int]], asked: list[str]
) -> None:
    trie: Trie[int] = Trie()
    held: dict[tuple[str, int], int] = {}

    def check() -> None:
        for topic in asked:
            expected: dict[int, int] = {}
            for (topic_filter, subscriber), qos in held.items():
                if matches(topic, topic_filter):
                    expected[subscriber] = max(qos, expected.get(subscriber, 0))
            assert {subscriber: qos for subscriber, qos, _ in trie.match(topic)[0]} == expected
        assert trie.count == len(held)

    for topic_filter, subscriber, qos in added:
        trie.add(topic_filter, subscriber, qos)
        held[topic_filter, subscriber] = qos
        check()
    for topic_filter, subscriber in removed + [(name, who) for name, who, _ in added]:
        trie.remove(topic_filter, subscriber)
        held.pop((topic_filter, subscriber), None)
        check()
    assert not trie._root.children


@pytest.mark.parametrize(
    ("topic_filter", "is_below"),
    [(each, True) for each in ("#", "a/#", "+/b/#", "a/b/c", "a/+/+/d")]
    + [(each, False) for each in ("a", "a/b", "a/+", "a/c/#", "b/#")],
)
def test_trie_knows_whether_a_filter_reaches_below_a_prefix(topic_filter, is_below) -> None:
    trie: Trie[int] = Trie()
    assert not trie.matches_below("a/b/")
    trie.add(topic_filter, 1, 0)
    assert trie.matches_below("a/b/") == is_below
    trie.remove(topic_filter, 1)
    assert not trie.matches_below("a/b/")


@pytest.mark.slow
@given(filters)
def test_generated_filters_are_valid(topic_filter: str) -> None:
    assert is_valid_filter(topic_filter)


def test_invalid_filters_are_rejected() -> None:
    for wrong in ["", "a+", "+a", "a/b+/c", "#/a", "a/#/b", "a#", "##", "++", "a\0", "a/#b"]:
        assert not is_valid_filter(wrong), wrong
    assert not is_valid_filter("x" * (TOPIC_BYTES_MAX + 1))
    assert not is_valid_filter("/" * TOPIC_LEVELS_MAX)


@pytest.mark.slow
def test_cache_of_topics_is_limited() -> None:
    trie: Trie[str] = Trie()
    trie.add("t/+", "s", 1)
    for number in range(CACHED_TOPICS_MAX + 10):
        topic = f"t/{number}"
        assert trie.match(topic) == ((("s", 1, ()),), string_field(topic))
    assert len(trie._cache) <= CACHED_TOPICS_MAX


def test_message_of_another_site_reaches_only_filters_that_name_it():
    trie: Trie[str] = Trie()
    filters = ["#", "+/v1/north/#", "flock/v1/+/x", "flock/v1/north/#", "flock/v1/north/+"]
    for topic_filter in filters:
        trie.add(topic_filter, topic_filter, 0)
    assert len(trie.match("flock/v1/north/x")[0]) == 5
    named, _ = trie.match("flock/v1/north/x", 3)
    assert [subscriber for subscriber, _, _ in named] == ["flock/v1/north/#", "flock/v1/north/+"]
    assert len(trie.match("flock/v1/north/x")[0]) == 5


def test_topics_of_other_sites_can_be_left_to_the_gateway():
    trie: Trie[str] = Trie()
    for topic_filter in ("#", "flock/v1/+/x", "flock/v1/north/#", "flock/v1/south/#"):
        trie.add(topic_filter, topic_filter, 0)
    assert len(trie.match("flock/v1/north/x")[0]) == 3
    trie.set_site_filter("south")
    assert trie.match("flock/v1/north/x")[0] == ()
    assert [name for name, *_ in trie.match("flock/v1/north/x", 3)[0]] == ["flock/v1/north/#"]
    assert len(trie.match("flock/v1/south/x")[0]) == 3
    assert len(trie.match("flock/v1/North/x")[0]) == 2, "no site can have this name"
    trie.set_site_filter("")
    assert len(trie.match("flock/v1/north/x")[0]) == 3


def test_filters_below_a_prefix_are_listed_and_removing_an_absent_one_changes_nothing():
    trie = Trie()
    for topic_filter in "a", "a/b", "a/b/+/d", "b/b":
        trie.add(topic_filter, "client", 0)
    for topic_filter, subscriber in ("a/b", "other"), ("a/b/+", "client"), ("c", "client"):
        trie.remove(topic_filter, subscriber)
    assert sorted(trie.below("a", "b")) == ["a/b", "a/b/+/d"]
    assert (list(trie.below("a", "c")), trie.count) == ([], 4)
