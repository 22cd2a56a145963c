"""A full retained map: which topics still have room, and what is evicted when two full maps merge."""

import pytest

from flockmq_broker.mesh import limits
from flockmq_broker.mesh.retained_map import quotas, retained_map
from flockmq_broker.mesh.retained_map.quotas import CONTROL, OWN, PROGRAMS, quota_group_of
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.topics.contract import TABLE, Priority

TOPICS = {
    PROGRAMS: "home/{}",
    OWN: "flock/v1/s/count/lot-1/{}",
    CONTROL: "flock/v1/s/certificate/{}",
}
SMALL = {
    "RETAINED_TOPICS_MAX": 5,
    "RETAINED_OWN_TOPICS_MAX": 4,
    "RETAINED_CONTROL_TOPICS_MAX": 3,
    "RETAINED_MERGED_TOPICS_MAX": 24,
    "RETAINED_ENTRIES_MAX": 12,
    "TOMBSTONES_MIN": 2,
}


@pytest.fixture
def small_limits(monkeypatch):
    """Limit the map to a few topics."""
    for name, value in SMALL.items():
        assert hasattr(limits, name)
        for module in (retained_map, quotas):
            if hasattr(module, name):
                monkeypatch.setattr(module, name, value)


def put(held, group, names, payload=b"v", clock=5):
    """Merge topics of a share, each with a newer clock than the one before."""
    for later, name in enumerate(names):
        held.merge(TOPICS[group].format(name), RetainedEntry(0, clock + later, "o", payload, 1))


def has_room(held, group, name="new", payload=b"v"):
    return held.has_room(TOPICS[group].format(name), payload)


def names(held, group):
    """Return the names of a share's topics that have a value."""
    prefix = TOPICS[group].format("")
    return {t.removeprefix(prefix) for t, e in held.items() if t.startswith(prefix) and e.payload}


def test_shares_match_the_topic_contract():
    for row in TABLE:
        if row.name in {"frame", "announcement", "local"} or row.retained is False:
            continue
        topic = row.pattern.replace("{", "").replace("}", "")
        expected = PROGRAMS if row.name in {"other", "lesson", "landmark"} else OWN
        if row.priority is Priority.CONTROL and row.name != "lesson":
            expected = CONTROL
        assert quota_group_of(topic) == expected, topic
        assert quota_group_of(f"{topic}/more") == PROGRAMS
        assert quota_group_of(topic.upper()) == PROGRAMS
    assert quota_group_of("flock/v1/s") == quota_group_of("local/mine") == PROGRAMS
    assert quota_group_of("local/flockmq/status") == quota_group_of("$SYS/broker/uptime") == OWN


def test_full_share_does_not_limit_the_others(small_limits):
    held = RetainedMap()
    put(held, PROGRAMS, range(5))
    assert [has_room(held, group) for group in TOPICS] == [False, True, True]
    put(held, CONTROL, range(3))
    assert [has_room(held, group) for group in TOPICS] == [False, True, False]
    put(held, PROGRAMS, "0", b"", clock=99)
    assert [has_room(held, group) for group in TOPICS] == [True, True, False]
    assert [group.topics for group in held.quota_usage()] == [4, 0, 3, 0]


def test_value_may_be_replaced_in_a_full_map(small_limits):
    held = RetainedMap()
    put(held, PROGRAMS, range(9))
    assert has_room(held, PROGRAMS, "7", b"w")
    assert not has_room(held, PROGRAMS)


@pytest.mark.parametrize("group", TOPICS)
def test_growing_values_may_slightly_exceed_the_byte_limit(group):
    held = RetainedMap()
    counts = []
    for size in (200_000, 250_000):
        count = 0
        while has_room(held, group, count, bytes(size)):
            put(held, group, [count], bytes(size), clock=size)
            count += 1
        counts.append(count)
    before, grown = counts
    assert 0 < grown < before
    _, _, size_bytes, bytes_max = held.quota_usage()[group]
    assert bytes_max < size_bytes <= bytes_max + bytes_max // limits.RETAINED_GROWTH_DIVISOR


def test_merge_of_two_full_maps_evicts_nothing(small_limits):
    both = [RetainedMap(), RetainedMap()]
    for side, held in zip("ab", both, strict=True):
        for group, topics_max in ((PROGRAMS, 5), (OWN, 4), (CONTROL, 3)):
            put(held, group, (f"{side}{number}" for number in range(topics_max)))
            put(held, group, (f"gone-{side}{number}" for number in range(topics_max)), b"")
    one, other = both
    for topic, entry in other.items():
        one.merge(topic, entry)
    assert [len(names(one, group)) for group in TOPICS] == [10, 8, 6]
    assert one.discarded == 0


def test_merged_limit_has_room_for_two_full_maps():
    taken = (
        limits.RETAINED_TOPICS_MAX
        + limits.RETAINED_OWN_TOPICS_MAX
        + limits.RETAINED_CONTROL_TOPICS_MAX
    )
    assert 2 * taken <= limits.RETAINED_MERGED_TOPICS_MAX


def test_values_of_programs_are_evicted_first_and_control_values_last(small_limits, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.mesh.retained_map.retained_map.RETAINED_MERGED_TOPICS_MAX", 4
    )
    held = RetainedMap()
    put(held, CONTROL, ["oldest"], clock=1)
    put(held, OWN, ["old"], clock=2)
    put(held, PROGRAMS, range(6), clock=3)
    assert [names(held, group) for group in TOPICS] == [{"4", "5"}, {"old"}, {"oldest"}]
    put(held, CONTROL, range(3), clock=1)
    assert [names(held, group) for group in TOPICS] == [set(), set(), {"oldest", "0", "1", "2"}]
    assert held.discarded == 7


def test_newest_tombstones_are_kept_in_a_full_map(small_limits):
    held = RetainedMap()
    put(held, PROGRAMS, range(20))
    put(held, PROGRAMS, (f"gone-{number}" for number in range(5)), b"", clock=50)
    tombstones = [topic for topic, entry in held.items() if not entry.payload]
    assert tombstones == ["home/gone-3", "home/gone-4"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("size", "expected"), [(250_000, 117), (200, 20_000)])
def test_programs_of_one_device_may_retain_as_much_as_in_release_0_3(size, expected):
    """That is the whole fleet's 28 MiB or 20,000 topics."""
    held, payload, number = RetainedMap(), bytes(size), 0
    while held.has_room(topic := f"door/{number}", payload, writer="a"):
        held.merge(topic, RetainedEntry(0, 5 + number, "a", payload, 1))
        number += 1
    assert number == expected
    assert held.has_room(TOPICS[CONTROL].format("a"), payload, writer="a")


@pytest.mark.parametrize("group", [OWN, CONTROL])
@pytest.mark.parametrize("size", [1, 60_000])
def test_one_device_leaves_room_in_the_shares_of_flockmq(group, size):
    """Otherwise one program could keep out a setting, or a revocation."""
    held, payload, number = retained_map.RetainedMap(), b"v" * size, 0
    while held.has_room(TOPICS[group].format(number), payload, b"", "o"):
        put(held, group, [number], payload)
        number += 1
    assert number >= min(2_000, 50 * 60_000 // size)
    assert held.has_room(TOPICS[group].format("other"), b"v" * 250_000, b"", "another")
