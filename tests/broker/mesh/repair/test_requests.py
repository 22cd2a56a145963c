"""Whom a device asks for missing bundles and totals, and how often."""

from itertools import pairwise
from unittest.mock import Mock

import pytest

from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.limits import (
    GAP_TIMEOUT_AWAY_MS,
    GRAFT_TIMEOUT_MS,
    MS,
    REBUILD_REQUESTS_MAX,
    REBUILD_RETRY_MS,
    REQUESTS_UNANSWERED_MAX,
)
from flockmq_broker.mesh.link.peer import Peer
from flockmq_broker.mesh.repair.gap_search import GapSearch, OpenGap
from flockmq_broker.mesh.repair.hole_search import HoleSearch
from flockmq_broker.mesh.repair.rebuild import HistoryFetcher
from flockmq_broker.mesh.repair.repair import GapRepair
from flockmq_broker.mesh.repair.totals_exchange import TotalsExchange
from flockmq_broker.mesh.tables.holes import Holes
from flockmq_broker.mesh.tables.log import BundleLog
from flockmq_broker.mesh.tables.loss_counts import LossCounts
from flockmq_broker.mesh.tables.streams import ReliableStream
from flockmq_broker.mesh.wire.control import BundleRequest, Hello

STREAM = ("o", 5)


def neighbour(name, after=0, upto=0):
    """Return a neighbour whose log has the bundles of STREAM between two sequence numbers."""
    peer = Peer(name, 0)
    peer.hello = Hello(1, name, 1, 0, 1, True)
    peer.progress.entries[STREAM] = (1, upto), (1, after)
    return peer


def sent_to(peer):
    """Return the number of records that were queued for a neighbour since the last call."""
    count = sum(map(len, peer.frame_builder.queues))
    for each in peer.frame_builder.queues:
        each.clear()
    return count


def pauses_s(peer, on_timer, seconds):
    """Return the pauses between the records to a neighbour, with a timer every second."""
    times_s = [each for each in range(seconds) if on_timer(each * 1_000 * MS) or sent_to(peer)]
    return [later - earlier for earlier, later in pairwise(times_s)]


def asked(peers, failing=""):
    """Return whom a device at (1, 5) asks in turn, after some neighbours have left all requests unanswered."""
    gap, names = OpenGap(0), ""
    gap.failed_requests.update(failing * REQUESTS_UNANSWERED_MAX)
    for _ in range(4):
        search = GapSearch(STREAM, gap, ReliableStream((1, 5)), {p.name: p for p in peers})
        gap.requested_from = search.choose_peer()
        names += gap.requested_from
    return names


@pytest.mark.parametrize(("failing", "names"), [("", "aboa"), ("a", "bobo"), ("abo", "oooo")])
def test_holders_of_a_gap_are_asked_in_turn_and_only_its_origin_for_ever(failing, names):
    holders = [neighbour(name, 5, 6) for name in "oba"]
    assert asked([*holders, neighbour("c", 6, 9), neighbour("d", 0, 5)], failing) == names


def test_all_linked_neighbours_are_asked_if_none_holds_a_gap():
    assert asked([neighbour("c", 6, 9), neighbour("d", 0, 5), Peer("e", 0)]) == "cdcd"


def fetcher():
    log = BundleLog()
    log.low_water_marks[STREAM] = (1, 9)
    history = HistoryFetcher({STREAM: ReliableStream((1, 9), rebuild=True)}, log)
    history.note(STREAM)
    return history


def test_history_is_requested_again_after_a_pause_and_only_so_often():
    history, peer = fetcher(), neighbour("b", 2, 20)
    steps = range(4 * REBUILD_REQUESTS_MAX)
    requests = [history.ranges(peer, each * REBUILD_RETRY_MS * MS // 2) for each in steps]
    assert requests[: len(steps) // 2] == [[(*STREAM, 1, 2, 1, 9)], []] * REBUILD_REQUESTS_MAX
    assert not any(requests[len(steps) // 2 :])


def test_second_neighbour_is_asked_only_for_the_rest_unless_the_first_is_lost():
    history, other = fetcher(), neighbour("c", 1, 9)
    history.ranges(neighbour("b", 3, 6), 0)
    assert history.ranges(other, 1) == [(*STREAM, 1, 1, 1, 3), (*STREAM, 1, 6, 1, 9)]
    for lost, rows in ("b", []), ("c", [(*STREAM, 1, 1, 1, 9)]):
        history.forget_peer(lost)
        assert history.ranges(other, 2) == rows


def test_search_for_one_hole_backs_off_to_half_a_minute_and_begins_anew_with_progress():
    def on_timer(now_ns):
        if search.is_due(now_ns):
            search.search(now_ns)

    holes, peer = Holes(RestoredState(), 0), neighbour("b")
    repair = Mock(pages=lambda rows, hops: [BundleRequest(rows, hops)])
    search = HoleSearch(holes, {}, BundleLog(), {"b": peer}, repair)
    assert not search.is_due(0)
    holes.open(STREAM, (1, 2), (1, 9), 0)
    for _ in range(2):
        assert pauses_s(peer, on_timer, 100) == [2, 4, 8, 16, 30, 30]
        search.on_progress(0)
        assert (search.is_due(1_999 * MS), search.is_due(2_001 * MS)) == (False, True)


@pytest.mark.parametrize(("asks", "pauses"), [(True, [2, 4, 8, 16, 32]), (False, [])])
def test_requests_for_a_total_back_off(asks, pauses):
    streams, log, restored = {STREAM: ReliableStream((1, 9))}, BundleLog(), RestoredState()
    peers = {"b": neighbour("b"), "before its hello": Peer("c", 0)}
    exchange = TotalsExchange(
        LossCounts(streams, log, Holes(restored, 0), restored), streams, log, peers
    )
    if not asks:
        exchange.stop_asking()
    assert pauses_s(peers["b"], exchange.on_timer, 100) == pauses
    assert not sent_to(peers["before its hello"])


def test_announced_bundle_gets_time_to_arrive_before_it_is_requested():
    peer = neighbour("b", upto=6)
    repair = GapRepair({STREAM: ReliableStream((1, 5))}, {"b": peer}, {})
    repair.note_announced(peer, STREAM, (1, 5), 0, resent=False)
    assert not repair.due(GRAFT_TIMEOUT_MS * MS - 1).ranges
    assert repair.due(GRAFT_TIMEOUT_MS * MS).ranges == {"b": [(*STREAM, 1, 5, 1, 6)]}


def test_gap_revealed_by_repeated_digests_is_counted_once():
    peer = neighbour("b", upto=6)
    repair = GapRepair({STREAM: ReliableStream((1, 5))}, {"b": peer}, {})
    for _ in range(2):
        repair.on_digest_rows(peer, [STREAM], 0, at_once=False)
        assert repair.gaps_from_digests == 1


def test_stream_moves_past_a_gap_about_which_nobody_could_be_asked():
    peer = neighbour("b", after=8, upto=9)
    repair = GapRepair({STREAM: ReliableStream((1, 5))}, {"b": peer}, {})
    repair.on_digest_rows(peer, [STREAM], 0, at_once=True)
    peer.hello = None
    assert not repair.due(0).searches
    assert repair.due(GAP_TIMEOUT_AWAY_MS * MS).skips == [(STREAM, (1, 8))]


@pytest.mark.parametrize(("resent", "moves_on"), [(8, False), (12, True)])
def test_only_a_bundle_that_narrows_a_gap_prolongs_the_wait_for_it(resent, moves_on):
    peer, stream = neighbour("b", after=11, upto=12), ReliableStream((1, 5))
    repair = GapRepair({STREAM: stream}, {"b": peer}, {})
    repair.on_digest_rows(peer, [STREAM], 0, at_once=True)
    for now_ms, sequence in (0, 9), (GAP_TIMEOUT_AWAY_MS // 2, resent):
        stream.waiting[1, sequence] = Mock(header=Mock(previous=(1, sequence - 1)))
        repair.on_resent(STREAM, (1, sequence), now_ms * MS)
        assert not repair.due(now_ms * MS).skips
    assert bool(repair.due(GAP_TIMEOUT_AWAY_MS * MS).skips) is moves_on
