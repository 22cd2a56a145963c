"""The tree of topics: levels, searches, values and limits."""

import pytest

from flockmq.features.http.page import topics as module
from flockmq.features.http.page.topics import TopicTree
from flockmq.features.sites.remote_site import RemoteSiteView
from flockmq_agent.contract.local_topics import OBSTACLES_TOPIC
from flockmq_broker.topics.delivered import Delivered


class Node:
    """A node whose messages come from the test."""

    def __init__(self, retained=()):
        self.retained, self.ingress = dict(retained), self
        self.callback = lambda _: None

    def subscribe(self, callback, **_):
        self.callback = callback

    def unsubscribe(self, callback):
        self.callback = lambda _: None

    def retained_matching(self, topic_filter):
        return [(t, p, 1) for t, p in self.retained.items() if topic_filter in {"#", t}]

    def retained_entry(self, topic):
        return None

    def send(self, topic, payload=b"1", *, retained=False, origin="a"):
        if retained:
            self.retained[topic] = payload
        if not payload:
            self.retained.pop(topic, None)
        self.callback([Delivered(origin, 1, 1, 0, topic, payload, retained, rebuild=False)])


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def topics(node):
    found = TopicTree(node, lambda: 10**12)
    found.watch(True)
    return found


def names(answer):
    return [(row["name"], row.get("topics")) for row in answer["rows"]]


async def find(topics, text, rows=10):
    return await topics.find(text, rows)


def test_tree_joins_levels_that_lead_to_one(node, topics):
    node.retained = {"flock/v1/town/a": b"1", "flock/v1/town/b/c": b"1", "home": b"on"}
    for topic in ("home/lamp", "home-2", "x/y/z"):
        node.send(topic)
    assert names(topics.below("", 10)) == [
        ("flock/v1/town/", 2),
        ("home", None),
        ("home-2", None),
        ("home/lamp", None),
        ("x/y/z", None),
    ]
    assert names(topics.below("flock/v1/town/", 10)) == [("a", None), ("b/c", None)]


async def test_rows_beyond_the_limit_are_counted(node, topics):
    for number in range(100):
        node.send(f"t/{number:03}")
    answer = topics.below("t/", 3)
    assert (len(answer["rows"]), answer["more"], answer["all"]) == (3, 97, 100)
    found = await find(topics, "t 09", 4)
    assert (names(found)[0], found["more"]) == (("t/009", None), 7)


async def test_search_takes_words_and_filters(node, topics):
    for topic in ("home/Lamp", "home/door", "garden/lamp"):
        node.send(topic)
    assert names(await find(topics, "lamp home")) == [("home/Lamp", None)]
    assert names(await find(topics, "+/lamp")) == [("garden/lamp", None)]
    assert names(await find(topics, "nothing")) == []


@pytest.mark.parametrize("words", ["TÜR", "tu\u0308r"])
async def test_search_finds_both_spellings_of_an_accent(node, topics, words):
    for topic in ("a/tür", "b/tu\u0308r", "c/tur"):
        node.send(topic)
    assert names(await find(topics, words)) == [("a/tür", None), ("b/tu\u0308r", None)]


def test_unchanged_value_that_the_device_builds_stays_while_a_page_looks(node):
    now_ns = 10**12
    topics = TopicTree(node, lambda: now_ns)
    topics.watch(True)
    node.retained_matching = lambda topic_filter: (
        [(OBSTACLES_TOPIC, b"[]", 0)] * (topic_filter != "#")
    )
    for _ in range(int(module.VALUE_S) + 2):
        assert names(topics.below("", 10)) == [(OBSTACLES_TOPIC, None)]
        now_ns += 10**9


def test_only_the_obstacles_of_devices_are_forgotten(node):
    """Devices keep them without being retained, so nothing deletes them."""
    now_ns = 10**12
    topics = TopicTree(node, lambda: now_ns)
    topics.watch(True)
    node.retained = {"garage/obstacle/1": b"x", "flock/v1/town/obstacle/a/1": b"{}"}
    assert topics.below("", 10)["all"] == 2
    now_ns += int((module.VALUE_S + 1) * 1e9)
    assert names(topics.below("", 10)) == [("garage/obstacle/1", None)]


def test_missed_event_does_not_replace_the_newest_one_of_its_obstacle(node, topics):
    node.newest_event = lambda *_: (b"gone", 10**12)
    node.send(topic := "flock/v1/town/obstacle/a/1", b"present")
    assert topics.value(topic)["text"] == "gone"


def test_obstacle_that_arrives_late_expires_with_its_event(node):
    now_ns, topic = 10**12, "flock/v1/town/obstacle/a/1"
    topics = TopicTree(node, lambda: now_ns)
    topics.watch(True)
    node.newest_event = lambda *_: (b'{"ttl_ms":9000}', 10**12 - 8 * 10**9)
    node.send(topic)
    assert topics.value(topic)
    now_ns += 2 * 10**9
    assert topics.value(topic) is None


def test_obstacles_of_a_remote_site_are_shown_until_they_expire():
    now_ns, prefix = 10**12, "flock/v1/north/obstacle/a/"
    site = RemoteSiteView("north", lambda _: [], lambda: 1, lambda: 1)
    topics = TopicTree(site, lambda: now_ns)
    topics.watch(True)
    site.receive([(f"{prefix}{ttl_s}", b'{"ttl_ms":%d000}' % ttl_s, 1) for ttl_s in (1, 3, 5)])
    assert topics.value(f"{prefix}1")["text"] == '{"ttl_ms":1000}'
    now_ns += 2 * 10**9
    assert topics.value(f"{prefix}1") is None
    now_ns += 2 * 10**9
    assert names(topics.below(prefix, 10)) == [("5", None)]


def test_deleted_values_disappear(node, topics):
    node.send("home/lamp", b"on", retained=True)
    assert topics.value("home/lamp")["text"] == "on"
    del node.retained["home/lamp"]  # expired, which no message says
    assert topics.value("home/lamp") is None
    node.send("home/lamp", b"on", retained=True)
    node.send("home/lamp", b"", retained=True)
    assert topics.below("", 10)["rows"] == []


@pytest.mark.parametrize(
    ("payload", "text"),
    [("grün".encode(), "grün"), (b"\xff\x00", None), (b"a\xffb", None), (b"", "")],
)
def test_binary_values_are_shown_in_digits(node, topics, payload, text):
    node.send("t", payload)
    value = topics.value("t")
    assert value.get("text") == text
    assert (text is None) == ("hex" in value)


def test_long_values_are_cut_between_characters(node, topics):
    node.send("t", "ä".encode() * 131_072)
    value = topics.value("t")
    assert value["bytes"] == 262_144
    assert set(value["text"]) == {"ä"}
    assert len(value["text"].encode()) <= module.VALUE_BYTES
    assert len(topics.value("t", whole=True)["text"]) == 131_072


def test_topics_beyond_the_memory_are_left_out(node, topics, monkeypatch):
    monkeypatch.setattr(module, "VALUES_BYTES_MAX", 100_000)
    for number in range(500):
        node.send(f"{number:03}{'x' * 1_000}")
    answer = topics.below("", 1_000)
    assert answer["full"]
    assert 50 < len(answer["rows"]) < 100
    assert answer["rows"][-1]["name"].startswith("499")


@pytest.mark.long
def test_hundred_thousand_topics(node, topics):
    for number in range(100_000):
        node.send(f"t/{number % 100}/{number}", b"")
    assert len(topics.below("t/", 1_000)["rows"]) == 100
    assert topics.below("", 10)["full"]


def test_payload_is_live_only_shortly_after_it_has_arrived(node):
    now_ns = 10**12
    topics = TopicTree(node, lambda: now_ns)
    topics.watch(True)
    node.send("motor", b"0.5")
    assert (topics.live_payload("motor"), topics.live_payload("horn")) == (b"0.5", None)
    now_ns += module.LIVE_NS + 1
    assert topics.live_payload("motor") is None
