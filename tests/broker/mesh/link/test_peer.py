"""The timers, the stall and the queue of announcements that a device keeps for one neighbour."""

import pytest

from flockmq_broker.mesh.limits import (
    BAD_FRAMES_FORGET_MS,
    BAD_FRAMES_MAX,
    MS,
    SLOWEST_RTT_MS,
    STALL_MS,
)
from flockmq_broker.mesh.link import announcements
from flockmq_broker.mesh.link.peer import Peer, PeerProgress
from flockmq_broker.mesh.repair.vector import entry_hash
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.mesh.wire.control import Digest
from flockmq_broker.mesh.wire.fragments import FRAGMENT_HEAD_BYTES, FRAGMENTS_MAX
from tests.broker.mesh.graph import Graph

NOW = 60_000 * MS
STREAM = ("o", 5)


def answered(*rtts_ms, constant_rate_bytes=0):
    peer = Peer("b", NOW, constant_rate_bytes)
    for each in rtts_ms:
        peer.on_pong(NOW, NOW + each * MS)
    return peer


@pytest.mark.parametrize(
    ("rtts_ms", "constant_rate_bytes", "timeout_ms"),
    [
        ((), 0, 5_000),
        ((240,), 0, 2_000),
        ((300,), 0, 2_200),
        ((500, 300, 10), 0, 3_000),
        ((2_000,), 0, 5_000),
        ((500,), 1_000, 2_000),
    ],
)
def test_time_out_allows_for_two_pings_and_four_of_the_slowest_round_trips(
    rtts_ms, constant_rate_bytes, timeout_ms
):
    peer = answered(*rtts_ms, constant_rate_bytes=constant_rate_bytes)
    assert peer.timeout_ns == timeout_ms * MS
    later_ns = NOW + (SLOWEST_RTT_MS + 3_000) * MS
    peer.on_pong(later_ns, later_ns + MS)
    assert peer.timeout_ns == 2_000 * MS


def test_round_trip_is_smoothed_and_an_impossible_one_is_ignored():
    assert answered(80, 160, -5, 6_000).statistics().rtt_ms == 90


def test_answered_ping_postpones_the_next_one_even_on_a_stalled_link():
    assert answered().ping_due_ns == NOW + 500 * MS
    peer = answered(10)
    peer.on_frame(1, NOW + 300 * MS)
    assert peer.ping_due_ns == NOW + 1_300 * MS
    peer.stalled_ns = NOW
    assert peer.ping_due_ns == NOW + 1_000 * MS


def test_constant_rate_link_is_not_paced():
    for constant_rate_bytes in 0, 1_000:
        window = answered(constant_rate_bytes=constant_rate_bytes).window
        window.sent_bytes += 1 << 20
        assert window.is_open() == bool(constant_rate_bytes)


def test_neighbour_is_suspended_after_a_stall_and_resumes_with_room_in_socket_and_window():
    peer = answered(0)
    peer.credit.raise_send_limit(1 << 20)
    assert (peer.update_stall(0, NOW), peer.suspend_at_ns) == (False, None)
    peer.queue_resends([(STREAM, (1, 1))], NOW)
    for now_ns in NOW, NOW + MS:
        assert (peer.update_stall(0, now_ns), peer.suspend_at_ns) == (False, NOW + STALL_MS * MS)
    peer.suspend()
    peer.queue_resends([(STREAM, (1, 2))], NOW)
    assert (peer.statistics().suspensions, peer.resend_count, peer.suspend_at_ns) == (1, 0, None)
    peer.window.sent_bytes += 100_000
    assert not peer.update_stall(1, NOW + 20 * MS)
    peer.window.disable()
    assert [peer.update_stall(1, NOW + 20 * MS) for _ in range(2)] == [True, False]
    assert (peer.suspended, peer.progress.is_digest_due, peer.stalled_ns) == (False, True, None)


@pytest.mark.parametrize(
    ("span_ms", "closes"), [(BAD_FRAMES_FORGET_MS - 1, True), (BAD_FRAMES_FORGET_MS + 1, False)]
)
def test_bad_frames_close_a_link_only_if_they_come_close_together(span_ms, closes):
    peer = answered()
    assert not peer.count_bad_frame(NOW)
    verdicts = [peer.count_bad_frame(NOW + span_ms * MS) for _ in range(BAD_FRAMES_MAX - 1)]
    assert verdicts == [False] * (BAD_FRAMES_MAX - 2) + [closes]


def test_announcements_keep_the_earliest_times_and_the_newest_bundle():
    peer = answered()
    times = (20, 50), (10, 40), (30, 60)
    wakes = [peer.announcements.queue(STREAM, hops, hops, *each) for hops, each in enumerate(times)]
    assert (wakes, peer.next_due_ns(0, NOW)) == ([True, True, False], 40)
    peer.announcements.check(9)
    assert (peer.is_due(39), peer.is_due(41)) == (False, True)
    peer.announcements.check(11)
    assert peer.is_due(11)
    assert not peer.announcements.queue(STREAM, 3, 3, 70, 80)
    assert [peer.announcements.take() for _ in range(2)] == [{STREAM: (3, 3)}, {}]
    assert not peer.is_due(100)


def test_full_table_of_grafts_takes_changes_but_no_further_origin(monkeypatch):
    monkeypatch.setattr(announcements, "STREAMS_MAX", 2)
    peer = answered()
    for origin, eager in ("x", True), ("y", True), ("z", True), ("x", False):
        peer.announcements.queue_tree_change(origin, eager=eager)
    assert peer.announcements.tree_changes == {"x": False, "y": True}


def digest(sequence, *, full=False, more=False):
    total = entry_hash(STREAM, (1, sequence), (1, 2))
    return Digest(full, True, more, total, 0, 0, [(*STREAM, 1, sequence, 1, 2)])


def test_position_is_the_latest_of_digests_and_announcements():
    progress = PeerProgress()
    progress.advance(STREAM, (1, 5))
    progress.advance(STREAM, (1, 9), before=(1, 8))
    for sequence, position in (4, 5), (6, 6), (3, 3):
        assert progress.apply_digest(digest(sequence), {}, {})
        assert progress.position(STREAM) == (1, position)


@pytest.mark.parametrize("low_water", [(0, 0), (2, 0), (2, 1)])
def test_digest_keeps_its_low_water_mark_also_at_the_start_of_an_incarnation(low_water):
    progress, total = PeerProgress(), entry_hash(STREAM, (2, 5), low_water)
    rows = [(*STREAM, 2, 5, *low_water)]
    assert progress.apply_digest(Digest(True, True, False, total, 0, 0, rows), {}, {})
    assert progress.entries[STREAM] == ((2, 5), low_water)


def test_digest_of_several_records_is_checked_and_counted_at_its_end():
    progress = PeerProgress()
    first = Digest(True, True, True, 7, 0, 0, [("other", 5, 1, 1, 0, 0)])
    assert (progress.apply_digest(first, {}, {}), progress.digests_received) == (True, 0)
    assert (progress.apply_digest(digest(4), {}, {}), progress.digests_received) == (False, 1)
    assert progress.apply_digest(digest(4, full=True), {}, {})


@pytest.mark.parametrize(
    ("lane", "excess_bytes", "is_hidden", "counted"),
    [(5, 0, True, 0), (5, 1, False, 1), (9, 0, False, 0)],
    ids=["longest that fits", "too long", "bulk"],
)
def test_constant_rate_link_keeps_a_record_within_its_rate_unless_it_is_too_long_or_bulk(
    lane, excess_bytes, is_hidden, counted
):
    peer, frames = answered(constant_rate_bytes=1_000), []
    head = encode_header(Header("a", lane, 1, 1, 1, 5, 0, 1))
    size_bytes = FRAGMENTS_MAX * (1_000 - frame.HEAD_BYTES - FRAGMENT_HEAD_BYTES) + excess_bytes
    body = bytes(size_bytes - len(frame.encode_bundle(head, b"", frame.NO_EXPIRY, 0)))
    peer.send_record(frame.encode_bundle(head, body, frame.NO_EXPIRY, 0))
    while more := peer.frame_builder.build(500, None, None, NOW):
        frames += more
    assert sum(map(len, frames)) > size_bytes
    assert (max(map(len, frames)) <= 1_000, peer.frame_builder.exceeded) == (is_hidden, counted)


def test_direct_message_counts_as_one_frame_of_its_link():
    mesh = Graph({"a": "a", "b": "b"}, [("a", "b")]).meshes["a"]
    (before,) = mesh.statistics().peers
    mesh.neighbours.on_direct_sent("b", 70)
    (after,) = mesh.statistics().peers
    assert (after.frames_out, after.bytes_out) == (before.frames_out + 1, before.bytes_out + 70)
