"""The rate limit of a fetch, on virtual time."""

import pytest

from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import (
    BURST_CHUNKS,
    LATE_NS,
    REST_FACTOR,
    REST_MAX_NS,
    SMALL_CHUNKS,
)
from flockmq_agent.models.transfer.chunk_rate import ChunkRateLimit
from flockmq_agent.models.transfer.pull import ChunkScheduler

DATA = bytes(range(256)) * 8_000
CONTENT = digests_of(DATA)
S = 1_000_000_000


def waiting():
    """Return a used-up rate limit, and when the next request is allowed."""
    pace = ChunkRateLimit(CONTENT, 0)
    pace.spend(pace.chunks(0), 0)
    assert pace.next_ns > 0
    return pace, pace.next_ns


def rest_ns(late_ns):
    """Return the additional pause after a request that is this late."""
    pace, due_ns = waiting()
    usual_ns = due_ns  # after the first burst, which was taken at 0
    now_ns = due_ns + late_ns
    pace.end_wait(now_ns)
    assert pace.chunks(now_ns) >= BURST_CHUNKS  # the next burst is allowed in any case
    pace.spend(pace.chunks(now_ns), now_ns)
    assert pace.chunks(pace.next_ns - 1) == 0
    assert pace.chunks(pace.next_ns) == BURST_CHUNKS
    return pace.next_ns - now_ns - usual_ns


def test_slightly_late_request_causes_no_pause():
    assert rest_ns(0) == 0
    assert rest_ns(LATE_NS - 1) <= 0


def test_late_request_causes_a_proportional_pause():
    assert rest_ns(2 * LATE_NS) - rest_ns(LATE_NS) == pytest.approx(REST_FACTOR * LATE_NS, rel=0.1)


def test_pause_is_limited():
    assert REST_MAX_NS / 2 < rest_ns(60 * S) <= REST_MAX_NS


def fetch(late_ns, latency_ns=S // 50, missing=CONTENT.count):
    """Return the seconds of a fetch from a neighbour with this latency if each timer is this late."""
    have = (1 << CONTENT.count - missing) - 1
    pull, now_ns = ChunkScheduler(CONTENT, have, "me", 0), 0
    pull.link_up("peer", 0)
    while not pull.whole:
        asks = pull.queries(now_ns)
        for ask in asks:
            now_ns += latency_ns
            pull.on_have("peer", (1 << CONTENT.count) - 1)
            pull.on_reply("peer", ask.want, ask.want, now_ns)
            for index in ask.want:
                begin, length = CONTENT.span(index)
                assert pull.on_chunk("peer", index, DATA[begin : begin + length], now_ns)
        if not asks:
            now_ns = max(now_ns, pull.next_ns(now_ns)) + late_ns
        assert now_ns < 600 * S
    return now_ns / S


def test_busy_device_fetches_more_slowly_and_completes():
    at_once, a_little, much = fetch(0), fetch(LATE_NS // 2), fetch(4 * LATE_NS)
    assert a_little < 1.2 * at_once
    assert 3 * at_once < much < 20 * at_once


def test_fetch_is_faster_only_if_its_chunks_arrive_quickly():
    cable, radio, slow_radio = (fetch(0, ms * S // 1000) for ms in (2, 55, 80))
    assert cable < radio / 3
    assert radio == pytest.approx(slow_radio, rel=0.1)
    assert len(DATA) / radio < 1_300_000


def test_busy_device_backs_off_on_a_fast_link_too():
    assert fetch(4 * LATE_NS, S // 500) > 2 * fetch(0, S // 20)


def test_slow_chunk_during_a_wait_does_not_empty_the_next_burst():
    pace = ChunkRateLimit(CONTENT, 0)
    for _ in range(9):
        pace.on_chunk(1)
    pace.spend(pace.chunks(0), 0)
    pace.on_chunk(S)
    assert pace.chunks(pace.next_ns) == BURST_CHUNKS


def test_small_fetch_does_not_wait_for_the_rate_limit():
    assert (
        fetch(4 * LATE_NS, missing=SMALL_CHUNKS) < fetch(4 * LATE_NS, missing=SMALL_CHUNKS + 1) / 3
    )


def test_fetch_sends_about_one_chunk_per_latency():
    assert fetch(0, S // 50) == pytest.approx(CONTENT.count / 50, rel=0.4)
