"""Compacted tombstones remember deletions in bounded memory, converge, and survive a restart."""

import sys
from contextlib import closing
from random import Random

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, TRANSIENT_MARK
from flockmq_broker.mesh.events import MeshChanges
from flockmq_broker.mesh.limits import (
    MS,
    TOMBSTONE_BUCKETS,
    TOMBSTONES_PAUSE_MS,
    TOMBSTONES_PER_BUCKET,
)
from flockmq_broker.mesh.link.tombstone_exchange import TombstoneExchange
from flockmq_broker.mesh.retained_map.compacted_tombstones import CompactedTombstones
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.mesh.wire.control import Tombstones
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.storage.store.state_store import Store
from tests.broker.mesh.graph import Graph

DAY = 86_400_000 << LOGICAL_BITS


def compacted_of(tombstones):
    compacted = CompactedTombstones({})
    for tombstone in tombstones:
        compacted.add(tombstone)
    return compacted


def test_compacted_tombstone_covers_what_is_neither_later_nor_of_a_higher_rank():
    compacted = compacted_of([(10, 7, 3)])
    assert compacted.covers(7, 3, 10)
    assert not compacted.covers(7, 3, 11)
    assert not compacted.covers(7, 4, 9)


def test_stamp_or_rank_is_not_taken_for_a_topic_hash():
    other = 7 + TOMBSTONE_BUCKETS
    assert compacted_of([(other, 7, other)]).get(other) is None


def test_full_buckets_keep_the_newest_compacted_tombstones_in_any_order():
    tombstones = [(n * DAY, n % 500 * TOMBSTONE_BUCKETS, 0) for n in range(1, 700)]
    one, other = (
        compacted_of(tombstones),
        compacted_of(Random(1).sample(tombstones, len(tombstones))),
    )
    assert one.of_days(0, set(one.sums)) == tombstones[-TOMBSTONES_PER_BUCKET:]
    assert one.fingerprint == other.fingerprint == CompactedTombstones(other._buckets).fingerprint


def test_only_a_full_bucket_may_have_forgotten_a_deletion():
    tombstones = [(n, n * TOMBSTONE_BUCKETS, 0) for n in range(1, TOMBSTONES_PER_BUCKET + 3)]
    assert compacted_of(tombstones[: TOMBSTONES_PER_BUCKET - 1]).complete_since(0) == 0
    assert [compacted_of(tombstones).complete_since(key) for key in (0, 1)] == [3, 0]


@pytest.mark.long
def test_year_of_a_thousand_deletions_a_day_fits_into_ten_megabytes():
    tombstones = [(1 + n * DAY // 1_000, text_hash(f"orders/{n}"), 0) for n in range(365_000)]
    compacted = compacted_of(tombstones)
    assert all(compacted.get(tombstone[1]) == tombstone for tombstone in tombstones[:20_000])
    assert sum(map(sys.getsizeof, compacted._buckets.values())) < 10_000_000


def test_evicted_tombstone_is_compacted(monkeypatch):
    for limit in ("RETAINED_ENTRIES_MAX", "TOMBSTONES_MIN"):
        monkeypatch.setattr(f"flockmq_broker.mesh.retained_map.retained_map.{limit}", 1)
    held = RetainedMap({})
    held.merge("first", RetainedEntry(0, 5, "a", b"", 1))
    held.merge("second", RetainedEntry(0, 6, "a", b"", 1))
    assert "first" not in held
    assert held.is_covered("first", RetainedEntry(0, 4, "a", b"old", 1))


def test_only_the_days_that_differ_are_sent():
    tombstones, exchange = [(DAY, 1, 0), (2 * DAY, 2, 0)], TombstoneExchange(0)
    exchange.on_request(compacted_of(tombstones), compacted_of(tombstones[:1]).sums)
    assert exchange.next_record(compacted_of(tombstones)) == Tombstones(tombstones[1:])


def test_store_merges_compacted_tombstones_from_its_database_and_its_journal(tmp_path):
    tombstones = [(5, 2**64 - 1, 3), (6, 1, 0), (9, 2**64 - 1, 0)]
    with closing(Store(tmp_path)) as store:
        store.boot()
        store.commit(MeshChanges(graves=tombstones[:2]))
        store.checkpoint()
        store.commit(MeshChanges(graves=tombstones[2:]))
    with closing(Store(tmp_path)) as store:
        compacted = CompactedTombstones(store.boot().compacted)
    assert (compacted.get(2**64 - 1), compacted.get(1)) == ((9, 2**64 - 1, 3), (6, 1, 0))


def test_tombstones_are_fetched_from_one_neighbour_at_a_time():
    graph = Graph({name: name for name in "abc"}, [("a", "b"), ("a", "c")])
    mesh, pause_ns = graph.meshes["a"], TOMBSTONES_PAUSE_MS * MS
    b, c = (mesh._state.peers[name] for name in "bc")

    def is_asked(peer, after_ns):
        for _ in range(2):  # the neighbour's checksum must be steady
            mesh._reconciler._compare_compacted(peer, 77, graph.now_ns + after_ns)
        return bool(peer.frame_builder.control)

    assert is_asked(b, 0)
    assert not is_asked(c, pause_ns - 1)
    mesh._reconciler.on_tombstones(b, Tombstones([]), graph.now_ns + pause_ns)
    assert not is_asked(c, 2 * pause_ns - 1)
    assert is_asked(c, 2 * pause_ns)


def in_one_bucket(days, mark=0):
    return [(day * DAY | mark, day * TOMBSTONE_BUCKETS, 0) for day in days]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("deleted", "kept"), [(1, 1), (416, 416), (500, 416)])
def test_expiry_tombstones_use_only_the_room_that_deletions_leave_in_any_order(deleted, kept):
    # A deletion in the same millisecond as a transient value has half of the mark.
    deletions = in_one_bucket(range(1, deleted + 1), TRANSIENT_MARK + 1)
    expiries = in_one_bucket(range(600, 1_100), TRANSIENT_MARK)
    both, newest = deletions + expiries, expiries[kept - TOMBSTONES_PER_BUCKET :]
    for compacted in map(compacted_of, (both, Random(1).sample(both, len(both)))):
        assert compacted.of_days(0, set(compacted.sums)) == deletions[-kept:] + newest
        assert compacted.fingerprint == CompactedTombstones(compacted._buckets).fingerprint
        assert compacted.complete_since(0) == newest[0][0]


def test_old_expiry_tombstones_reserve_no_room():
    deletions = in_one_bucket(range(100, 100 + TOMBSTONES_PER_BUCKET))
    compacted = compacted_of(in_one_bucket(range(1, 99), TRANSIENT_MARK) + deletions)
    assert compacted.of_days(0, set(compacted.sums)) == deletions


@pytest.mark.slow
def test_waiting_tombstones_are_counted_across_kills_and_merged_when_many(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.storage.store.state_store.WAITING_TOMBSTONES_MAX", 400)
    tombstones = in_one_bucket(range(1, 301)) + in_one_bucket(range(301, 751), TRANSIENT_MARK)
    batches = []
    for at in range(0, 750, 150):
        with closing(Store(tmp_path)) as store:
            assert store.boot().compacted == compacted_of(tombstones[:at])._buckets
            store.commit(MeshChanges(graves=tombstones[at : at + 150]))
            store.checkpoint()
            store.save()
            query = "SELECT count(*) FROM waiting_tombstones"
            batches += store._database.connection.execute(query).fetchone()
    assert batches == [1, 2, 0, 1, 2]
