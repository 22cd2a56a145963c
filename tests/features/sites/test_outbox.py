"""What waits for a slow connection, and what is kept of other sites."""

import msgspec
import pytest

from flockmq.features.sites.filter_merging import merge_overlapping
from flockmq.features.sites.gateway.exporter import SiteExporter
from flockmq.features.sites.gateway.outbox import ConflatingOutbox, SiteMessage
from flockmq.features.sites.gateway.state_cache import LastValueCache
from flockmq.features.sites.messages import SubscriptionInterest, mark_clock, read_clock
from flockmq_broker.mesh.limits import MS

SENSOR = "flock/v1/north/sensor/n-1/door"
STATUS = "flock/v1/north/status/n-1"
EVERYTHING = 1e9


def payloads(messages):
    return [message.payload for message in messages]


def test_all_messages_of_a_topic_are_sent_while_the_receiver_keeps_up():
    outbox = ConflatingOutbox()
    outbox.put(SiteMessage(SENSOR, b"pressed"), 0)
    outbox.put(SiteMessage(SENSOR, b"released"), 0)
    assert payloads(outbox.take(0, EVERYTHING)) == [b"pressed", b"released"]
    assert not outbox


def test_newest_message_of_each_topic_waits_for_a_slow_receiver():
    outbox = ConflatingOutbox()
    for number in range(3):
        outbox.put(SiteMessage(f"{SENSOR}-{number}", b"old"), 0)
    assert len(outbox.take(0, 1)) == 1
    for text in (b"newer", b"newest"):
        outbox.put(SiteMessage(f"{SENSOR}-1", text), 0)
    outbox.put(SiteMessage(STATUS, b"up"), 0)
    assert payloads(outbox.take(0, EVERYTHING)) == [b"up", b"newest", b"old"]
    assert outbox.skipped == 2


def test_old_readings_are_skipped():
    outbox = ConflatingOutbox()
    outbox.put(SiteMessage(SENSOR, b"21"), 0)
    assert (outbox.take(10_000 * MS, EVERYTHING), outbox.skipped) == ([], 1)


def test_site_tells_no_more_than_allowed():
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1_000)
    exporter.on_interest("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    sent = 0
    for tick in range(100):
        exporter.on_message(f"flock/v1/north/count/n-1/c-{tick}", bytes(400), tick * 100 * MS)
        sent += sum(message.size_bytes for message in exporter.take(tick * 100 * MS, EVERYTHING))
    assert 10_000 < sent < 12_000


def test_only_filters_for_the_own_site_count_as_wishes():
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1_000)
    for payload in (
        b'{"filters": ["flock/v1/west/#"]}',
        b'{"filters": ["#"]}',
        b"[]",
        b"\xff",
        b"[" * 100_000,
        b'{"filters": ["flock/v1/north/#/a"]}',
    ):
        exporter.on_interest("south/s-1", payload, 0)
    assert (exporter.subscribers, exporter.invalid) == ([], 6)


def test_calls_and_keys_never_leave_a_site():
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1e6)
    exporter.on_interest("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    for topic in ("call/n-1/x/n-2/1", "reply/n-1/n-2/1", "fleet-key/town", "certificate/n-1"):
        exporter.on_message(f"flock/v1/north/{topic}", b"{}", 0)
    exporter.on_message("notes/north", b"{}", 0)
    assert exporter.take(0, EVERYTHING) == []


def test_programs_cannot_speak_for_the_gateway():
    """Their summary would look like that of another mesh with this name."""
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1e6)
    exporter.on_interest("south/s-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    for topic in ("summary", "wanted-by/south/s-1", "wanted/n-1", "notes/1"):
        exporter.on_message(f"flock/v1/north/{topic}", b"{}", 0)
    assert exporter.take(0, EVERYTHING) == []


def test_repeated_state_is_no_news_but_a_repeated_reading_is():
    latest = LastValueCache()
    assert [latest.put(SiteMessage(STATUS, b"up"), 0) for _ in range(2)] == [True, False]
    assert [latest.put(SiteMessage(SENSOR, b"21"), 0) for _ in range(2)] == [True, True]
    assert latest.put(SiteMessage(STATUS, b""), 0)


def test_older_values_do_not_replace_newer_ones():
    """They are ordered as in their mesh: by rank, which a status has, then by clock; obstacles by version."""
    first, second = (b'{"incarnation":%d,"refutation":0}' % number for number in (1, 2))
    latest = LastValueCache()
    for payload, clock, is_new in (
        (first, 500, True),
        (second, 400, True),
        (first, 600, False),
        (b"", 300, False),
        (b"", 401, True),
        (second, 400, False),
        (second, 402, True),
        (b"", 402, True),  # an expired value keeps its clock
        (second, 402, False),
    ):
        assert latest.put(SiteMessage(STATUS, payload, clock), 0) == is_new
    present, gone = (b'{"version":%d,"ttl_ms":1000}' % version for version in (1, 2))
    obstacle = "flock/v1/north/obstacle/n-1/seen-1"
    assert [latest.put(SiteMessage(obstacle, each), 0) for each in (gone, present)] == [True, False]
    assert latest.put(SiteMessage(obstacle, present), 1_001 * MS), "the newer one has expired"


@pytest.mark.parametrize(
    "payload", [b'{"a":1}', b"", b"{}", b"7", b'{"clock_":1}', b'{"clock_":1,"a":2}']
)
def test_value_crosses_with_its_clock_and_arrives_as_it_was(payload):
    marked = mark_clock(payload, 2**63 - 1)
    assert read_clock(marked) == (payload, 2**63 - 1 if payload[:2] == b'{"' or not payload else 0)


def test_others_cannot_keep_a_site_busy_with_their_wishes():
    looks = []
    exporter = SiteExporter(
        "north", lambda _: looks.append(1) or [SiteMessage(STATUS, b"up")], bytes_s_max=1e6
    )
    for number in range(1_000):
        wish = b'{"filters": ["flock/v1/north/#"], "since": "%d"}' % number
        exporter.on_interest(f"s-{number % 10}/s-1", wish, number * MS)
        exporter.take(number * MS, EVERYTHING)
    assert len(looks) == 2
    assert payloads(exporter.take(1_000 * MS, EVERYTHING)) == [b"up"]


def test_topics_are_compared_with_few_filters():
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1e6)
    for site in range(20):
        filters = ",".join(f'"flock/v1/north/status/{site}-{each}"' for each in range(64))
        exporter.on_interest(f"s-{site}/s-1", f'{{"filters": [{filters}]}}'.encode(), 0)
    exporter.on_message(STATUS, b"up", 0)
    assert payloads(exporter.take(0, EVERYTHING)) == [b"up"]
    for site in range(20):
        exporter.on_interest(f"s-{site}/s-1", b"", 0)
    assert (exporter.subscribers, exporter._matchers) == ([], {})


def test_one_site_cannot_take_the_place_of_others():
    exporter = SiteExporter("north", lambda _: (), bytes_s_max=1e6)
    for number in range(2_000):
        exporter.on_interest(f"south/s-{number}", b'{"filters": ["flock/v1/north/#"]}', number)
    exporter.on_interest("west/w-1", b'{"filters": ["flock/v1/north/#"]}', 0)
    assert exporter.subscribers == [
        *(f"south/s-{number}" for number in range(1_992, 2_000)),
        "west/w-1",
    ]


def test_state_of_before_does_not_follow_a_newer_message():
    """A gateway gets a message before the world does, so the state may still have the one before it."""
    exporter = SiteExporter(
        "north",
        lambda _: [SiteMessage(STATUS, b"down"), SiteMessage(SENSOR, b"21")],
        bytes_s_max=1e6,
    )
    exporter.on_interest(
        "south/s-1", msgspec.json.encode(SubscriptionInterest(("flock/v1/north/#",), "1")), 0
    )
    exporter.on_message(STATUS, b"up", 0)
    assert payloads(exporter.take(MS, EVERYTHING)) == [b"up", b"21"]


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
    assert merge_overlapping(filters) == merge_overlapping(reversed(filters)) == needed


def test_obstacle_that_has_gone_is_known_but_not_shown():
    latest, topic = LastValueCache(), "flock/v1/north/obstacle/n-1/leak"
    for version, state in enumerate(("present", "gone"), 1):
        event = b'{"version":%d,"state":"%s","ttl_ms":9000}' % (version, state.encode())
        assert latest.put(SiteMessage(topic, event), 0)
        assert not latest.put(SiteMessage(topic, event), 1)
        assert len(list(latest.matching("#", 2))) == 1
        assert len(list(latest.current("#", 2))) == (state == "present")


def test_cached_obstacle_is_passed_on_with_the_rest_of_its_ttl():
    gateway, device, topic = LastValueCache(), LastValueCache(), "flock/v1/north/obstacle/n-1/leak"
    gateway.put(SiteMessage(topic, b'{"version":1,"x_m":1.50,"ttl_ms":9000}'), 0)
    (message,) = gateway.matching("#", 8_000 * MS)
    assert message.payload == b'{"version":1,"x_m":1.50,"ttl_ms":1000}'
    device.put(message, 8_000 * MS)
    assert not list(device.current("#", 9_000 * MS))
