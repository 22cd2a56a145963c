"""The retained map: which value wins, and how two maps find their differences."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flockmq_broker.mesh.admission.will_deduplication import as_published
from flockmq_broker.mesh.dispatch.publish_options import Policy, Source
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire.bundle import Message
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mesh.wire.hashes import text_hash
from sim.network import Network

versions = st.tuples(st.integers(0, 2), st.integers(1, 5), st.sampled_from("ab"))


def entry(version, topic=""):
    rank, clock, origin = version
    # Equal versions must have equal values.
    payload = b"" if clock % 3 == 0 else f"{topic}{version}".encode()
    return RetainedEntry(rank, clock, origin, payload, 1)


writes = st.lists(st.tuples(st.sampled_from(["x", "y", "z"]), versions), max_size=12)


def merged(rows):
    held = RetainedMap()
    for topic, version in rows:
        held.merge(topic, entry(version, topic))
    return held


@pytest.mark.slow
@given(writes, st.randoms(use_true_random=False))
def test_greatest_version_wins_in_any_order(rows, random):
    shuffled = rows * 2
    random.shuffle(shuffled)
    one, other = merged(rows), merged(shuffled)
    expected = {}
    for topic, version in rows:
        expected[topic] = max(expected.get(topic, version), version)
    assert {topic: held.version for topic, held in one.items()} == expected
    assert dict(one.items()) == dict(other.items())
    assert (one.hash, one.live) == (other.hash, other.live)


@pytest.mark.slow
@given(writes, writes)
def test_hashes_are_equal_exactly_when_maps_are_equal(mine, theirs):
    one, other = merged(mine), merged(theirs)
    assert (one.hash == other.hash) is (dict(one.items()) == dict(other.items()))


@pytest.mark.slow
@given(writes, writes)
def test_one_list_and_its_answers_make_two_maps_equal(mine, theirs):
    one, other = merged(mine), merged(theirs)
    found = other.compare((0, 0), one.rows((0, 0)))
    for topic in found.newer_here + found.only_here:
        assert one.merge(topic, other.get(topic))
    for key in found.newer_there + found.only_there:
        assert other.merge(one.find(key), one.get(one.find(key)))
    assert dict(one.items()) == dict(other.items())


@given(writes, st.lists(st.sampled_from("xyz")))
def test_counters_and_hash_match_the_entries(rows, dropped):
    held = merged(rows)
    for topic in dropped:
        if topic in held:
            held.drop(topic)
    entries = dict(held.items())
    assert held.live == sum(bool(value.payload) for value in entries.values())
    assert held._bytes == sum(len(topic) + len(value.payload) for topic, value in entries.items())
    assert {held.find(text_hash(topic)) for topic in entries} == set(entries)
    fresh = RetainedMap()
    for topic, value in entries.items():
        fresh.merge(topic, value)
    assert held.hash == fresh.hash


def test_tombstones_below_the_horizon_are_removed_and_not_accepted_again():
    held = RetainedMap()
    old, value = RetainedEntry(0, 7, "a", b"", 1), RetainedEntry(0, 7, "a", b"v", 1)
    held.merge("gone", old)
    held.merge("here", value)
    assert held.purge(7) == []
    assert held.purge(8) == ["gone"]
    assert "gone" not in held
    assert not held.merge("gone", old)
    assert held.get("here") == value
    assert held.purge(6) == []
    assert held.horizon == 6, "it follows a clock that is set back"


def test_topics_with_the_same_hash_do_not_break_the_map(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.retained_map.retained_map.text_hash", lambda topic: 5)
    one, other = RetainedMap(), RetainedMap()
    rows = [("x", RetainedEntry(0, 3, "a", b"x", 1)), ("y", RetainedEntry(0, 4, "a", b"y", 1))]
    for topic, value in rows:
        one.merge(topic, value)
    for topic, value in reversed(rows):
        other.merge(topic, value)
    assert dict(one.items()) == dict(other.items()) == dict(rows[1:])
    assert one.take_evicted() == ["x"]
    assert one.hash == other.hash


@pytest.mark.slow
@settings(max_examples=50)
@given(st.lists(st.tuples(st.integers(0, 11), st.integers(1, 30), st.booleans()), max_size=80))
def test_map_over_its_limit_evicts_oldest_tombstones_then_oldest_values(rows):
    with pytest.MonkeyPatch.context() as patch:
        for limit in ("RETAINED_MERGED_TOPICS_MAX", "RETAINED_ENTRIES_MAX"):
            patch.setattr(f"flockmq_broker.mesh.retained_map.retained_map.{limit}", 6)
        patch.setattr("flockmq_broker.mesh.retained_map.retained_map.TOMBSTONES_MIN", 0)
        held, expected = RetainedMap(), {}
        for number, clock, alive in rows:
            topic, value = f"t{number}", RetainedEntry(0, clock, f"{number}", b"v" * alive, 1)
            held.merge(topic, value)
            if topic not in expected or expected[topic].version < value.version:
                expected[topic] = value
            if len(expected) > 6:
                del expected[
                    min(expected, key=lambda t: (bool(expected[t].payload), expected[t].version))
                ]
            assert dict(held.items()) == expected


@pytest.mark.parametrize("writer", ["a", "b"])
@pytest.mark.parametrize("number", [1, 2, 2**62 + 12_345])
def test_value_exceeds_a_will_that_its_writer_has_not_seen(writer, number):
    """The value of a, whose clock is ahead, is replaced by a will at c, and then by b, which is cut off from c."""
    network = Network("abc", [("a", "b"), ("b", "c")], clocks={"a": (20_000, False)})
    network.run(3_500)
    network.publish("a", "status", b"online", qos=1, retained=True)
    network.run(100)
    network.partition([("b", "c")])
    network.publish("c", "status", b"offline", qos=1, retained=True, will=number)
    if writer == "a":  # its own value is not the last one that it knows
        network.publish("b", "status", b"offline", qos=1, retained=True, will=number + 1)
        network.run(20)
    network.publish(writer, "status", b"back", qos=1, retained=True)
    network.heal()
    network.run(5_000)
    assert [network.retained(name) for name in "abc"] == [{"status": b"back"}] * 3


def test_values_by_prefix_follow_additions_and_drops():
    held = merged([(topic, (0, 1, "a")) for topic in ("a/1", "a/2", "b/1")])
    assert {topic for topic, _ in held.beginning_with("a/")} == {"a/1", "a/2"}
    held.drop("a/1")
    held.merge("a/3", entry((0, 1, "a")))
    assert {topic for topic, _ in held.beginning_with("a/")} == {"a/2", "a/3"}
    assert {topic for topic, _ in held.beginning_with("")} == {"a/2", "a/3", "b/1"}


@pytest.mark.parametrize("retained", [True, False])
def test_will_that_both_sides_of_a_split_publish_is_delivered_once(retained):
    network = Network("ab", [("a", "b")])
    network.run(3_500)
    network.partition([("a", "b")])
    for name in "ab":
        network.publish(name, "status", b"offline", qos=1, retained=retained, will=7)
    network.heal()
    network.run(3_000)
    assert network.payloads("a") == network.payloads("b") == [b"offline"]


def test_expired_value_can_be_deleted_before_the_timer_runs():
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000)
    mesh.publish("t", b"1", 0, Policy(retained=True), Source(properties=with_expiry(2)))
    for now_ms, payload in (1_900, b"1"), (2_100, b""):
        mesh.expire_retained(now_ms * MS)
        assert mesh.retained.get("t").payload == payload


@pytest.mark.parametrize(("flags", "rank"), [(3, 7), (2, 0)], ids=["retained", "not retained"])
def test_delivered_will_keeps_its_rank_unless_that_is_its_number(flags, rank):
    will = as_published(Message(5, flags, 0, 7, "t", b"gone"), 9)
    assert (will.clock, will.rank) == (9, rank)
