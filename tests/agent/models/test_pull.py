"""What one fetch requests from which neighbour, on virtual time."""

from random import Random

import pytest

from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import (
    ASK_CHUNKS_MAX,
    AVOID_MAX_NS,
    AVOID_NS,
    DECLINED_MAX,
    IN_TRANSIT_MAX,
    PATIENCE_FIRST_NS,
    REASK_FIRST_NS,
    REASK_NS,
    SOURCES_MAX,
    STRIKES_MAX,
)
from flockmq_agent.models.transfer.pull import ChunkScheduler

DATA = Random(1).randbytes(2_000_000)
CONTENT = digests_of(DATA)
ALL = (1 << CONTENT.count) - 1
MS = 1_000_000
S = 1_000_000_000


def piece(index):
    begin, length = CONTENT.span(index)
    return DATA[begin : begin + length]


def puller(*peers, have=0):
    pull = ChunkScheduler(CONTENT, have, "me", 0)
    for peer in peers:
        pull.link_up(peer, 0)
    assert {ask.peer for ask in pull.queries(0)} == set(peers)
    for peer in peers:
        pull.on_reply(peer, (), (), 0)
    return pull


def wanted(pull, now_ns):
    """Return the chunks that are requested now, by neighbour."""
    pull.peers_to_notify(now_ns)
    return {ask.peer: ask.want for ask in pull.queries(now_ns) if ask.want}


def until_asked(pull, peer, now_ns):
    """Advance from timer to timer until a chunk is requested from this neighbour, and return the time."""
    while True:
        asks = pull.queries(now_ns)
        if any(ask.peer == peer and ask.want for ask in asks):
            return now_ns
        for ask in asks:
            pull.on_reply(ask.peer, ask.want, ask.want, now_ns)
        later_ns = pull.next_ns(now_ns)
        assert now_ns < later_ns < 1_000 * S
        now_ns = later_ns


def test_rarest_chunk_is_requested_first():
    pull = puller("x", "y")
    for rare in range(3, 6):
        pull.on_have("x", 0b111111)
        pull.on_have("y", 0b111111 & ~(1 << rare))
        asks = wanted(pull, rare * S)
        assert asks["x"][0] == rare
        pull.on_chunk("x", rare, piece(rare), rare * S)
        pull.on_reply("x", asks["x"], (rare,), rare * S)
        for index in asks.get("y", ()):
            pull.on_reply("y", (index,), (), rare * S)


def test_chunk_is_requested_from_one_neighbour_within_its_window():
    names = [f"n{number}" for number in range(20)]
    pull = puller(*names)
    for name in names:
        pull.on_have(name, ALL & ~1)
    in_transit = {}
    for now_ns in range(0, 3 * S, 10 * MS):
        for peer, want in wanted(pull, now_ns).items():
            for index in want:
                assert index not in in_transit
                in_transit[index] = peer
            pull.on_reply(peer, want, want, now_ns)
        counts = [list(in_transit.values()).count(name) for name in names]
        assert max(counts) <= ASK_CHUNKS_MAX
        assert sum(counts) <= IN_TRANSIT_MAX
        for index, peer in list(in_transit.items())[::2]:
            assert pull.on_chunk(peer, index, piece(index), now_ns)
            del in_transit[index]
    assert pull.have == ALL & ~1


def test_number_of_chunks_in_transit_is_limited():
    names = [f"n{number}" for number in range(40)]
    pull = puller(*names)
    for name in names:
        pull.on_have(name, ALL)
    asked = set()
    for now_ns in range(0, 2 * S, 10 * MS):
        for peer, want in wanted(pull, now_ns).items():
            asked.update(want)
            pull.on_reply(peer, want, want, now_ns)
    assert len(asked) == IN_TRANSIT_MAX


def test_neighbour_is_avoided_after_three_timeouts():
    pull = puller("x")
    now_ns = 0
    for _ in range(STRIKES_MAX):
        assert pull.statistics(now_ns).avoided == ()
        pull.on_have("x", ALL & ~1)
        now_ns = until_asked(pull, "x", now_ns)
        pull.on_no_reply("x", tuple(range(CONTENT.count)), now_ns)
    assert pull.statistics(now_ns).avoided == ("x",)
    assert pull.queries(now_ns + AVOID_NS - 1) == []
    assert until_asked(pull, "x", now_ns) == now_ns + AVOID_NS
    assert pull.statistics(now_ns + AVOID_NS).avoided == ()


def test_missing_chunk_counts_as_a_timeout():
    pull = puller("x", "y")
    pull.on_have("x", 0b1)
    assert wanted(pull, 0) == {"x": (0,)}
    pull.on_reply("x", (0,), (0,), 0)
    pull.on_have("y", 0b1)
    assert until_asked(pull, "y", 1) == PATIENCE_FIRST_NS
    assert pull.statistics(PATIENCE_FIRST_NS).late == 1
    assert pull.on_chunk("x", 0, piece(0), PATIENCE_FIRST_NS + 1), "late is better than never"


def test_neighbour_that_declines_its_own_chunks_is_queried_less_often_and_then_avoided():
    pull = puller("x")
    pull.on_have("x", ALL)
    now_ns, pauses = 0, []
    while not pull.statistics(now_ns).avoided:
        asked_ns = until_asked(pull, "x", now_ns)
        pauses.append(asked_ns - now_ns)
        now_ns = asked_ns
        pull.on_reply("x", tuple(pull._sources["x"].in_transit), (), now_ns)
        assert len(pauses) <= DECLINED_MAX
    assert len(pauses) == DECLINED_MAX
    assert pauses == sorted(pauses)


def test_neighbour_that_lost_its_chunks_is_not_avoided():
    pull = puller("x")
    for round_ in range(2 * DECLINED_MAX):
        now_ns = round_ * 10 * S
        pull.on_have("x", ALL)
        want = wanted(pull, now_ns)["x"]
        pull.on_have("x", 0)
        pull.on_reply("x", want, (), now_ns)
    assert pull.statistics(now_ns).avoided == ()


def test_complete_neighbour_is_used_for_common_chunks_only_if_others_hang():
    pull = puller("seed", "slow", have=ALL & ~0b111)
    pull.on_have("seed", ALL)
    pull.on_have("slow", 0b11)
    asks = wanted(pull, 0)
    assert asks["seed"] == (2,), "what nobody else has"
    assert len(asks["slow"]) == 1
    assert pull.on_chunk("seed", 2, piece(2), MS)
    pull.on_reply("seed", (2,), (2,), MS)
    pull.on_reply("slow", asks["slow"], asks["slow"], MS)
    # The second is waited for at first; when the slow one hangs, it is asked before patience ends.
    assert wanted(pull, 50 * MS) == {}
    assert until_asked(pull, "seed", 50 * MS) <= PATIENCE_FIRST_NS // 3


@pytest.mark.parametrize("data", [b"", b"x", piece(1), piece(0)[:-1], piece(0) + b"x"])
def test_wrong_bytes_are_rejected_and_their_sender_is_avoided(data):
    pull = puller("x")
    pull.on_have("x", ALL)
    assert not pull.on_chunk("x", 0, data, 0)
    assert pull.have == 0
    assert pull.statistics(0).avoided == ("x",)
    assert not pull.on_chunk("x", 0, piece(0), 1), "nor does anything else from there"


def test_unrequested_chunk_is_accepted_if_it_is_right_and_from_a_neighbour():
    pull = puller("x")
    assert pull.on_chunk("x", 0, piece(0), 0)
    assert not pull.on_chunk("x", 0, piece(0), 0)
    assert not pull.on_chunk("stranger", 1, piece(1), 0)
    assert pull.statistics(0)[:2] == (1, 1)


def test_neighbours_are_notified_only_of_chunks_that_are_new_to_them():
    pull = puller("x", "y", "z")
    pull.on_have("x", 0b1)
    pull.on_have("y", ALL)
    assert pull.on_chunk("x", 0, piece(0), S)
    assert pull.peers_to_notify(S) == [], "x has it, y has all, z has nothing to do with it"
    assert pull.on_chunk("y", 1, piece(1), S)
    assert pull.peers_to_notify(S) == ["x"]
    assert pull.peers_to_notify(S) == []
    assert pull.on_chunk("y", 2, piece(2), S)
    assert pull.peers_to_notify(S + S // 5) == [], "too soon"
    assert pull.peers_to_notify(S + S // 4) == ["x"]


def test_neighbour_that_does_not_know_the_file_is_queried_less_and_less_often():
    pull = puller("x")
    times, now_ns = [], 0
    while len(times) < 8:
        now_ns = pull.next_ns(now_ns)
        for ask in pull.queries(now_ns):
            times.append(now_ns)
            pull.on_reply(ask.peer, (), (), now_ns)
    pauses = [later - earlier for earlier, later in zip([0, *times], times, strict=False)]
    assert pauses[:3] == [REASK_FIRST_NS, 2 * REASK_FIRST_NS, 4 * REASK_FIRST_NS]
    assert pauses[-2:] == [REASK_NS, REASK_NS]
    pull.on_have("x", 0)
    assert pull.queries(now_ns + REASK_NS - 1) == []
    assert [ask.peer for ask in pull.queries(now_ns + REASK_NS)] == ["x"]


def test_number_of_sources_is_limited():
    pull = ChunkScheduler(CONTENT, 0, "me", 0)
    for number in range(2 * SOURCES_MAX):
        pull.link_up(f"n{number}", 0)
    assert len(pull.queries(0)) == SOURCES_MAX


def test_new_link_does_not_end_the_avoidance_however_many_were_avoided_before():
    pull = ChunkScheduler(CONTENT, 0, "me", 0)
    for number in range(2 * SOURCES_MAX):
        peer, now_ns = f"n{number}", number * AVOID_MAX_NS
        pull.link_up(peer, now_ns)
        pull.on_chunk(peer, 0, b"wrong", now_ns)
        pull.link_down(peer, now_ns)
        pull.link_up(peer, now_ns)
        assert pull.statistics(now_ns).avoided == (peer,)
        pull.link_down(peer, now_ns)


def test_chunk_that_could_not_be_written_is_requested_again():
    pull = puller("x")
    pull.on_have("x", 0b1)
    assert wanted(pull, 0) == {"x": (0,)}
    assert pull.on_chunk("x", 0, piece(0), 1)
    pull.on_chunk_lost(0)
    pull.on_reply("x", (0,), (0,), 1)
    until_asked(pull, "x", 1)
