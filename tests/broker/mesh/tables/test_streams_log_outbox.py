"""Streams, log and outbox, partly compared with simple models."""

import gc
import sys
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.clocks.clock import HybridClock
from flockmq_broker.mesh.limits import (
    CONGESTED_BUNDLES,
    CONGESTED_BYTES,
    DUPLICATE_WINDOW,
    HOUSEKEEPING_MS,
    MS,
    WAITING_BUNDLES_MAX,
)
from flockmq_broker.mesh.link import outbox as outbox_module
from flockmq_broker.mesh.link.outbox import Outbox
from flockmq_broker.mesh.tables import log as log_module
from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
from flockmq_broker.mesh.tables.origin import BundleBuilder
from flockmq_broker.mesh.tables.streams import AcceptResult, BestEffortStream, ReliableStream
from flockmq_broker.mesh.wire.bundle import Header, encode_header, lane_of
from flockmq_broker.mesh.wire.skip import Skip

RELIABLE, BEST_EFFORT = lane_of(2, reliable=True), lane_of(3, reliable=False)


def stored(
    incarnation, sequence, *, lane=RELIABLE, closes=None, size=10, expires_ns=None, topics=()
):
    lifetime_ms = 0 if expires_ns is None else 1_000
    header = Header(
        "o", lane, incarnation, sequence, 1, 5, lifetime_ms, size, closes, topics=topics
    )
    return EncodedBundle(header, encode_header(header), bytes(size), expires_ns, 0)


def chain(lengths):
    """Return the bundles of a stream over several incarnations, each of which closes the previous one."""
    rows, before = [], None
    for number, length in enumerate(lengths):
        incarnation = 2 * number + 1
        rows += [
            stored(incarnation, sequence, closes=before if sequence == 1 else None)
            for sequence in range(1, length + 1)
        ]
        before = (incarnation, length)
    return rows


@given(st.lists(st.integers(1, 5), min_size=1, max_size=4), st.randoms(use_true_random=False))
def test_reliable_stream_passes_every_bundle_once_and_in_order(lengths, random):
    rows = chain(lengths)
    arriving = rows * 2
    random.shuffle(arriving)
    stream, passed = ReliableStream(), []
    for bundle in arriving:
        if not stream.knows(bundle.header.position):
            verdict, next_ones = stream.accept(bundle)
            assert verdict is AcceptResult.NEW
            passed += next_ones
    assert passed == rows
    assert stream.position == rows[-1].header.position
    assert stream.waiting == {}
    assert stream.waiting_bytes == 0


def test_reliable_stream_accepts_history_once_without_moving():
    stream = ReliableStream((1, 3), rebuild=True)
    assert stream.accept(stored(1, 2)) == (AcceptResult.REBUILD, [])
    assert stream.knows((1, 2))
    assert not stream.knows((1, 1))
    assert stream.position == (1, 3)
    stream.end_rebuild()
    assert stream.knows((1, 1))


def test_full_reliable_stream_prefers_the_nearest_bundles():
    stream = ReliableStream()
    for sequence in range(WAITING_BUNDLES_MAX, 0, -1):
        stream.accept(stored(1, sequence + 2))
    assert stream.accept(stored(1, WAITING_BUNDLES_MAX + 5)) == (AcceptResult.FULL, [])
    assert stream.accept(stored(1, 2)) == (AcceptResult.NEW, [])
    assert len(stream.waiting) == WAITING_BUNDLES_MAX
    assert (1, WAITING_BUNDLES_MAX + 2) not in stream.waiting


@pytest.mark.parametrize(
    ("branch_ends", "upto"),
    [({}, (1, 3)), ({5: (1, 9)}, (1, 9)), ({5: (1, 2)}, (1, 3)), ({5: (2, 9)}, (1, 3))],
    ids=["no fork", "lost writes", "false fork", "perhaps renumbered"],
)
def test_gap_includes_only_a_branch_of_the_closed_incarnation(branch_ends, upto):
    stream = ReliableStream((1, 1))
    stream.accept(stored(5, 1, closes=(1, 3)))
    stream.accept(stored(5, 2))
    assert stream.gaps((5, 2), 16, branch_ends) == [((1, 1), upto)]


def test_jump_stops_before_waiting_bundles():
    stream = ReliableStream((1, 1))
    stream.accept(stored(1, 5))
    assert stream.jump((1, 9)) == (1, 4)
    assert [bundle.header.sequence for bundle in stream.advance()] == [5]


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(1, 3_000)), max_size=60))
def test_best_effort_stream_accepts_each_sequence_once_within_its_window(rows):
    stream, seen, newest, incarnation = BestEffortStream(), set(), 0, 0
    for inc, sequence in rows:
        if inc > incarnation:
            seen, newest, incarnation = set(), 0, inc
        expected = (
            inc == incarnation and sequence not in seen and newest - sequence < DUPLICATE_WINDOW
        )
        assert stream.knows(inc, sequence) is not expected
        if expected:
            stream.accept(inc, sequence)
            seen.add(sequence)
            newest = max(newest, sequence)


@given(
    st.lists(st.integers(1, 30), max_size=40, unique=True),
    st.integers(0, 30),
    st.integers(0, 30),
    st.integers(5, 40),
)
def test_log_evicts_the_oldest_and_reports_its_low_water_mark(sequences, after, upto, bound):
    log = BundleLog()
    limit, log_module.LOG_BUNDLES_MAX = log_module.LOG_BUNDLES_MAX, bound
    try:
        for sequence in sequences:
            log.add(stored(1, sequence))
    finally:
        log_module.LOG_BUNDLES_MAX = limit
    held = sequences[max(0, len(sequences) - bound) :]
    found = [
        bundle.header.sequence for bundle in log.between(("o", RELIABLE), (1, after), (1, upto))
    ]
    assert found == sorted(s for s in held if after < s <= upto)
    assert [s for s in range(32) if log.get(("o", RELIABLE), (1, s)) is not None] == sorted(held)
    assert len(log) == len(held)
    assert log.size_bytes == sum(stored(1, sequence).weight_bytes for sequence in held)
    evicted = sequences[: len(sequences) - len(held)]
    assert log.low_water_marks.get(("o", RELIABLE), (0, 0)) == max(
        ((1, s) for s in evicted), default=(0, 0)
    )


def test_expired_bundle_keeps_only_its_header():
    log = BundleLog()
    short, long = stored(1, 1, expires_ns=5), stored(1, 2, expires_ns=3 * HOUSEKEEPING_MS * MS)
    log.add(short)
    log.add(long)
    log.expire(HOUSEKEEPING_MS * MS)
    held = log.between(("o", RELIABLE), (0, 0), (9, 9))
    assert [bundle.header for bundle in held] == [short.header, long.header]
    assert [len(bundle.body) for bundle in held] == [0, 10]
    assert log.size_bytes == len(short.head) + len(long.head) + 10
    assert log.tail_start(("o", RELIABLE), 2 * long.weight_bytes - 1, 9) == (1, 1), (
        "the limit applies to the size on disk"
    )


def add_expired(log, begin, end):
    """Add bundles with the sequences from `begin` to `end` - 1, and let each expire at once."""
    for sequence in range(begin, end):
        header = Header("o", RELIABLE, 300, sequence, 1, 1 << 50, 1_000, 300, tag=bytes(52))
        log.add(EncodedBundle(header, encode_header(header), bytes(300), MS, 0))
        log.expire(HOUSEKEEPING_MS * MS)


def live_bytes():
    """Return the traced memory without Python's free lists, which a full collection empties."""
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


@pytest.mark.slow
def test_full_log_of_expired_bundles_takes_little_more_than_their_headers(
    monkeypatch,
):
    """A full log consists mostly of such bundles, so this determines the memory of a device."""
    if sys.gettrace():
        pytest.skip("the memory of a tracer, such as coverage, would be counted")
    bundles, log = 1_000, BundleLog()
    monkeypatch.setattr(log_module, "LOG_BUNDLES_MAX", bundles)
    gc.collect()  # objects that come from a free list would not be traced
    tracemalloc.start()
    try:
        add_expired(log, 1, 2 * bundles + 10)
        full_bytes = live_bytes()
        add_expired(log, 2 * bundles + 10, 3 * bundles - 90)
        later_bytes = live_bytes()
    finally:
        tracemalloc.stop()
    assert full_bytes / bundles < 300
    assert later_bytes / full_bytes < 1.05


def test_older_bundles_lower_the_low_water_mark_as_far_as_they_are_contiguous():
    log = BundleLog()
    log.low_water_marks["o", RELIABLE] = (1, 5)
    for sequence in (2, 4, 5):
        log.add(stored(1, sequence))
    assert log.lower_low_water_mark(("o", RELIABLE))
    assert log.low_water_marks["o", RELIABLE] == (1, 3)
    log.add(stored(1, 3))
    assert log.lower_low_water_mark(("o", RELIABLE))
    assert log.low_water_marks["o", RELIABLE] == (1, 1)
    assert not log.lower_low_water_mark(("o", RELIABLE))


def pop_all(outbox, now_ns=0):
    found = []
    for traffic_class in outbox.classes():
        while (bundle := outbox.pop(traffic_class, now_ns)) is not None:
            found.append(bundle)
    return found


def test_outbox_returns_bundles_by_priority_and_then_in_order():
    outbox = Outbox()
    rows = [
        stored(1, n, lane=lane_of(priority, reliable=True))
        for n, priority in enumerate([3, 1, 3, 0, 1], 1)
    ]
    for bundle in rows:
        outbox.add(bundle)
    assert [bundle.header.sequence for bundle in pop_all(outbox)] == [4, 2, 5, 1, 3]
    assert (outbox.count, outbox.size_bytes) == (0, 0)


def test_lone_bundle_counts_as_queued_and_is_not_added_twice():
    outbox, bundle = Outbox(), stored(1, 1)
    outbox.add(bundle)
    assert (outbox.lone, outbox.count, outbox.size_bytes) == (bundle, 1, bundle.weight_bytes)
    assert outbox.has_reliable((bundle.stream, bundle.position, ""))
    outbox.add(bundle)
    assert pop_all(outbox) == [bundle]


def outbox_behind():
    """Return an empty outbox whose neighbour was behind when the last turn ended."""
    outbox = Outbox()
    outbox.set_behind(is_behind=True)
    return outbox


def test_best_effort_bundles_that_arrive_in_one_turn_are_all_sent():
    outbox = Outbox()
    both = [stored(1, number, lane=BEST_EFFORT, topics=(7,)) for number in (1, 2)]
    for bundle in both:
        outbox.add(bundle)
    assert pop_all(outbox) == both


def test_best_effort_bundles_are_all_sent_again_once_the_neighbour_has_caught_up():
    outbox = outbox_behind()
    outbox.set_behind(is_behind=False)
    both = [stored(1, number, lane=BEST_EFFORT, topics=(7,)) for number in (1, 2)]
    for bundle in both:
        outbox.add(bundle)
    assert pop_all(outbox) == both


def test_newer_best_effort_bundle_replaces_one_whose_topics_it_covers_while_the_neighbour_is_behind():
    outbox = outbox_behind()
    older = stored(1, 1, lane=BEST_EFFORT, topics=(7,))
    other = stored(1, 2, lane=BEST_EFFORT, topics=(8,))
    newer = stored(1, 3, lane=BEST_EFFORT, topics=(7, 8))
    outbox.add(older)
    outbox.add(other)
    outbox.add(newer)
    assert outbox.conflated == 1
    assert pop_all(outbox) == [older, newer]
    outbox.add(newer)
    outbox.add(older)  # an older one that arrives later over another link is sent too
    assert pop_all(outbox) == [newer, older]


def test_outbox_skips_expired_best_effort_bundles_but_sends_reliable_ones():
    outbox = Outbox()
    outbox.add(stored(1, 1, lane=BEST_EFFORT, topics=(7,), expires_ns=5 * MS))
    reliable = stored(1, 1, expires_ns=5 * MS)
    outbox.add(reliable)
    assert pop_all(outbox, 10 * MS) == [reliable]


def test_full_outbox_drops_the_oldest_of_the_least_urgent():
    outbox = Outbox()
    limit, outbox_module.OUTBOX_BUNDLES_MAX = outbox_module.OUTBOX_BUNDLES_MAX, 3
    try:
        urgent = stored(1, 1, lane=lane_of(1, reliable=True))
        bulk = [stored(1, n, lane=lane_of(4, reliable=True)) for n in (1, 2, 3)]
        for bundle in (urgent, *bulk):
            outbox.add(bundle)
    finally:
        outbox_module.OUTBOX_BUNDLES_MAX = limit
    assert outbox.dropped == 1
    assert pop_all(outbox) == [urgent, *bulk[1:]]


def test_publishers_wait_for_reliable_bundles_but_not_for_droppable_or_lagging_ones():
    outbox = Outbox()
    reliable = [stored(1, sequence, size=10_000) for sequence in (1, 2, 3)]
    outbox.add(reliable[0])
    assert outbox.backlog_bytes == 0
    for each in *reliable[1:], stored(1, 1, lane=BEST_EFFORT, size=5_000):
        outbox.add(each)
    outbox.set_behind(is_behind=True)
    assert outbox.backlog_bytes == sum(each.weight_bytes for each in reliable)
    outbox.let_streams_lag()
    outbox.add(stored(1, 4))
    assert (outbox.backlog_bytes, outbox.count) == (0, 5)
    for traffic_class in outbox.classes():
        while outbox.pop(traffic_class, 0):
            pass
    outbox.add(reliable[0])
    assert outbox.backlog_bytes == reliable[0].weight_bytes, "the stream has caught up"


@pytest.mark.parametrize(("count", "size"), [(2, CONGESTED_BYTES // 2), (CONGESTED_BUNDLES, 1)])
def test_outbox_is_flooded_by_the_size_or_number_of_droppable_bundles(count, size):
    outbox, bundle = Outbox(), stored(1, 1, lane=BEST_EFFORT, size=size)
    outbox.set_behind(is_behind=True)
    for _ in range(count - 1):
        outbox.add(bundle)
    assert not outbox.is_flooded()
    outbox.add(bundle)
    assert outbox.is_flooded()
    outbox.clear()
    assert (outbox.is_flooded(), outbox.count, outbox.classes()) == (False, 0, [])


def log_of(count, **options):
    log, rows = BundleLog(), [stored(1, each, **options) for each in range(1, count + 1)]
    for each in rows:
        log.add(each)
    return log, rows[0].stream, rows


@pytest.mark.parametrize(("limit", "value"), [("LOG_BUNDLES_MAX", 3), ("LOG_BYTES_MAX", 3_500)])
def test_log_evicts_at_either_of_its_limits(monkeypatch, limit, value):
    monkeypatch.setattr(log_module, limit, value)
    log, stream, _ = log_of(1, size=1_000)
    for sequence in 2, 2, 3, 4, 5:
        log.add(stored(1, sequence, size=1_000))
    assert log.positions(stream, (0, 0), (2, 0)) == [(1, 3), (1, 4), (1, 5)]
    assert (log.low_water_marks[stream], log.evicted, len(log)) == ((1, 2), 2, 3)


def test_stream_is_trimmed_to_its_quota_but_not_beyond_a_position(monkeypatch):
    monkeypatch.setattr(log_module, "LOG_STREAM_BYTES_MAX", 2_500)
    log, stream, rows = log_of(5, size=1_000)
    log.add(stored(1, 1, lane=lane_of(1, reliable=True), size=2_000))
    for upto, first in (1, 2), (5, 4):
        log.trim(stream, (1, upto))
        assert log.positions(stream, (0, 0), (2, 0))[0] == (1, first)
    rows[4].head += bytes(200)
    size_bytes = log.size_bytes
    for is_over in False, True:
        log.replace_header(rows[4])
        assert log.is_over_quota(stream) == is_over
        rows[4].head += bytes(400)
    assert log.size_bytes == size_bytes + 600
    assert len(log.encoded(stream, (1, 4), (1, 5))[0][0]) == len(rows[3].head) + 600


def test_skips_are_stored_once_they_have_replaced_enough_bytes_and_count_their_messages(
    monkeypatch,
):
    monkeypatch.setattr(log_module, "OBSOLETE_BYTES_MAX", 2_500)
    log, stream, rows = log_of(6, size=1_000)
    for sequence, is_due in (2, False), (4, False), (3, True):
        log.add_skip(stream, (1, sequence), Skip(rows[sequence - 1].head, 1, 10))
        assert log.has_skips_to_store == is_due
    assert [(each.bundles, each.messages) for _, each in log.take_skips()] == [(3, 30)]
    assert not log.has_skips_to_store
    assert log.positions(stream, (1, 0), (1, 2)) == [(1, 1), (1, 4)]
    counts = [
        log.count_messages(stream, (1, after), (1, upto))
        for after, upto in ((1, 6), (2, 6), (1, 3))
    ]
    assert (counts, len(log)) == ([32, None, None], 3)


def test_forgotten_origin_leaves_nothing_in_the_log():
    log, stream, rows = log_of(3)
    log.add_skip(stream, (1, 2), Skip(rows[1].head, 1, 1))
    log.low_water_marks |= {stream: (1, 0), ("other", RELIABLE): (1, 7)}
    log.forget({"o"})
    assert (len(log), log.size_bytes, log.take_skips()) == (0, 0, [])
    assert log.low_water_marks == {("other", RELIABLE): (1, 7)}


def test_position_before_a_skip_that_the_log_lacks_is_not_taken_for_skipped():
    log, stream, _ = log_of(1)
    log.add_skip(stream, (1, 6), Skip(stored(1, 6).head, 2, 2))
    held = [each for each in range(1, 8) if log.get(stream, (1, each)) is not None]
    assert held == [1, 5, 6]


def test_header_of_the_same_size_takes_nothing_from_the_quota(monkeypatch):
    log, stream, (bundle,) = log_of(1)
    monkeypatch.setattr(log_module, "LOG_STREAM_BYTES_MAX", log.size_bytes + 1)
    log.add(stored(1, 1, lane=lane_of(1, reliable=True)))
    log.replace_header(bundle)
    assert not log.is_over_quota(stream)


def test_renumbered_bundle_still_waits_for_the_one_before_it():
    (moved,) = BundleBuilder("o", 1, HybridClock()).restart_above(5, [stored(1, 3)])
    stream, missed = ReliableStream((1, 1)), stored(1, 2)
    assert [stream.accept(each)[1] for each in (moved, missed)] == [[], [missed, moved]]
