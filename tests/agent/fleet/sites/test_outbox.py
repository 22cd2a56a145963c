"""What waits for a slow connection, and what is kept of other sites."""

import msgspec
import pytest

from flockmq_agent.fleet.sites.filter_merging import without_overlaps
from flockmq_agent.fleet.sites.gateway.exporter import Telling
from flockmq_agent.fleet.sites.gateway.outbox import Message, Outbox
from flockmq_agent.fleet.sites.gateway.state_cache import Latest
from flockmq_agent.fleet.sites.messages import Wanted, mark_clock, read_clock
from flockmq_broker.mesh.limits import MS

SENSOR = "flock/v1/north/sensor/n-1/door"
STATUS = "flock/v1/north/status/n-1"
EVERYTHING = 1e9


def payloads(messages):
    return [message.payload for message in messages]


def test_all_messages_of_a_topic_are_sent_while_the_receiver_keeps_up():
    outbox = Outbox()
    outbox.put(Message(SENSOR, b"pressed"), 0)
    outbox.put(Message(SENSOR, b"released"), 0)
    assert payloads(outbox.take(0, EVERYTHING)) == [b"pressed", b"released"]
    assert not outbox


def test_newest_message_of_each_topic_waits_for_a_slow_receiver():
    outbox = Outbox()
    for number in range(3):
        outbox.put(Message(f"{SENSOR}-{number}", b"old"), 0)
    assert len(outbox.take(0, 1)) == 1
    for text in (b"newer", b"newest"):
        outbox.put(Message(f"{SENSOR}-1", text), 0)
    outbox.put(Message(STATUS, b"up"), 0)
    assert payloads(outbox.take(0, EVERYTHING)) == [b"up", b"newest", b"old"]
    assert outbox.skipped == 2


def test_old_readings_are_skipped():
    outbox = Outbox()
    outbox.put(Message(SENSOR, b"21"), 0)
    assert (outbox.take(10_000 * MS, EVERYTHING), outbox.skipped) == ([], 1)


def test_site_tells_no_more_than_allowed():
    telling = Telling("north", lambda _: (), bytes_s_max=1_000)
    telling.on_wanted("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    sent = 0
    for tick in range(100):
        telling.on_message(f"flock/v1/north/count/n-1/c-{tick}", bytes(400), tick * 100 * MS)
        sent += sum(message.size_bytes for message in telling.take(tick * 100 * MS, EVERYTHING))
    assert 10_000 < sent < 12_000


def test_only_filters_for_the_own_site_count_as_wishes():
    telling = Telling("north", lambda _: (), bytes_s_max=1_000)
    for payload in (
        b'{"filters": ["flock/v1/west/#"]}',
        b'{"filters": ["#"]}',
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"filters": ["flock/v1/north/#/a"]}',
    ):
        telling.on_wanted("south/s-1", payload, 0)
    assert (telling.askers, telling.invalid) == ([], 6)


def test_calls_and_keys_never_leave_a_site():
    telling = Telling("north", lambda _: (), bytes_s_max=1e6)
    telling.on_wanted("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    for topic in ("call/n-1/x/n-2/1", "reply/n-1/n-2/1", "fleet-key/town", "certificate/n-1"):
        telling.on_message(f"flock/v1/north/{topic}", b"{}", 0)
    telling.on_message("notes/north", b"{}", 0)
    assert telling.take(0, EVERYTHING) == []


def test_programs_cannot_speak_for_the_gateway():
    """Their summary would look like that of another mesh with this name."""
    telling = Telling("north", lambda _: (), bytes_s_max=1e6)
    telling.on_wanted("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    for topic in ("summary", "wanted-by/south/s-1", "wanted/n-1", "notes/1"):
        telling.on_message(f"flock/v1/north/{topic}", b"{}", 0)
    assert telling.take(0, EVERYTHING) == []


def test_repeated_state_is_no_news_but_a_repeated_reading_is():
    latest = Latest()
    assert [latest.put(Message(STATUS, b"up"), 0) for _ in range(2)] == [True, False]
    assert [latest.put(Message(SENSOR, b"21"), 0) for _ in range(2)] == [True, True]
    assert latest.put(Message(STATUS, b""), 0)


def test_older_values_do_not_replace_newer_ones():
    """They are ordered as in their mesh: by rank, which a status has, then by clock; obstacles by version."""
    first, second = (b'{"incarnation":%d,"refutation":0}' % number for number in (1, 2))
    latest = Latest()
    for payload, clock, is_new in (
        (first, 500, True),
        (second, 400, True),
        (first, 600, False),
        (b"", 300, False),
        (b"", 401, True),
        (second, 400, False),
        (second, 402, True),
    ):
        assert latest.put(Message(STATUS, payload, clock), 0) == is_new
    present, gone = (b'{"version":%d,"ttl_ms":1000}' % version for version in (1, 2))
    obstacle = "flock/v1/north/obstacle/n-1/seen-1"
    assert [latest.put(Message(obstacle, each), 0) for each in (gone, present)] == [True, False]
    assert latest.put(Message(obstacle, present), 1_001 * MS), "the newer one has expired"


@pytest.mark.parametrize(
    "payload", [b'{"a":1}', b"", b"{}", b"7", b'{"clock_":1}', b'{"clock_":1,"a":2}']
)
def test_value_crosses_with_its_clock_and_arrives_as_it_was(payload):
    marked = mark_clock(payload, 2**63 - 1)
    assert read_clock(marked) == (payload, 2**63 - 1 if payload[:2] == b'{"' or not payload else 0)


def test_others_cannot_keep_a_site_busy_with_their_wishes():
    looks = []
    telling = Telling(
        "north", lambda _: looks.append(1) or [Message(STATUS, b"up")], bytes_s_max=1e6
    )
    for number in range(1_000):
        wish = b'{"filters": ["flock/v1/north/#"], "since": "%d"}' % number
        telling.on_wanted(f"s-{number % 10}/s-1", wish, number * MS)
        telling.take(number * MS, EVERYTHING)
    assert len(looks) == 2
    assert payloads(telling.take(1_000 * MS, EVERYTHING)) == [b"up"]


def test_topics_are_compared_with_few_filters():
    telling = Telling("north", lambda _: (), bytes_s_max=1e6)
    for site in range(20):
        filters = ",".join(f'"flock/v1/north/status/{site}-{each}"' for each in range(64))
        telling.on_wanted(f"s-{site}/s-1", f'{{"filters": [{filters}]}}'.encode(), 0)
    telling.on_message(STATUS, b"up", 0)
    assert payloads(telling.take(0, EVERYTHING)) == [b"up"]
    for site in range(20):
        telling.on_wanted(f"s-{site}/s-1", b"", 0)
    assert (telling.askers, telling._matchers) == ([], {})


def test_one_site_cannot_take_the_place_of_others():
    telling = Telling("north", lambda _: (), bytes_s_max=1e6)
    for number in range(2_000):
        telling.on_wanted(f"south/s-{number}", b'{"filters": ["flock/v1/north/#"]}', number)
    telling.on_wanted("west/w-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    assert telling.askers == [*(f"south/s-{number}" for number in range(1_992, 2_000)), "west/w-1"]


def test_state_of_before_does_not_follow_a_newer_message():
    """A gateway gets a message before the world does, so the state may still have the one before it."""
    telling = Telling(
        "north", lambda _: [Message(STATUS, b"down"), Message(SENSOR, b"21")], bytes_s_max=1e6
    )
    telling.on_wanted("south/s-1", msgspec.json.encode(Wanted(("flock/v1/north/#",), "1")), 0)
    telling.on_message(STATUS, b"up", 0)
    assert payloads(telling.take(MS, EVERYTHING)) == [b"up", b"21"]


@pytest.mark.parametrize(
    ("filters", "needed"),
    [
        (["a/b", "a/c"], {"a/b", "a/c"}),
        (["a/b", "a/+"], {"a/+"}),
        (["a/#", "a/b/c", "b"], {"a/#", "b"}),
        (["a/+/c", "a/b/+"], {"a/+/+"}),
        (["a/b/#", "a/+/c/d"], {"a/+/#"}),
        (["a/#", "a"], {"a/#"}),
        (["a/b/c", "a/+/c", "a/b/+", "x/+"], {"a/+/+", "x/+"}),
        (["a/b/c/d", "a/+/x/d", "a/b/+/+"], {"a/+/+/+"}),
    ],
)
def test_subscriptions_match_no_topic_twice(filters, needed):
    assert without_overlaps(filters) == without_overlaps(reversed(filters)) == needed


def test_obstacle_that_has_gone_is_known_but_not_shown():
    latest, topic = Latest(), "flock/v1/north/obstacle/n-1/leak"
    for version, state in enumerate(("present", "gone"), 1):
        event = b'{"version":%d,"state":"%s","ttl_ms":9000}' % (version, state.encode())
        assert latest.put(Message(topic, event), 0)
        assert not latest.put(Message(topic, event), 1)
        assert len(list(latest.matching("#", 2))) == 1
        assert len(list(latest.current("#", 2))) == (state == "present")
