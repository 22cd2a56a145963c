"""The filters of a session that ends are removed in time slices, and nothing is delivered to it meanwhile."""

import asyncio

from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.time_slices import TimeSlices
from tests.broker.server.clients.harness import WIDE, Nowhere
from tests.support.waiting import DEADLINE_S

FILTERS = 900


class Node(Nowhere):
    """A node without retained messages."""

    def retained_matching(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        return []


class Output(Nowhere):
    """A connection that records what is written."""

    def __init__(self) -> None:
        self.written = b""

    def write_packets(self, packets: list[bytes]) -> None:
        self.written += b"".join(packets)


async def test_many_filters_are_removed_in_slices_without_further_deliveries() -> None:
    router = Router(Node(), "self", WIDE)
    router.slices = TimeSlices(1e-9)  # used up at the second check in a turn
    gone, stays = Output(), Output()
    leaving, _ = router.open_session("gone", gone, clean=True)
    staying, _ = router.open_session("stays", stays, clean=True)
    filters = [f"{number}/x" for number in range(FILTERS)]
    for each in filters:
        subscriptions.subscribe(router, leaving, each, 1)
    subscriptions.subscribe(router, staying, "+/x", 1)
    router.release_session(leaving, gone)
    assert "gone" not in router.sessions
    assert 0 < router.trie.count - 1 < FILTERS
    for each in filters:
        router.route(each, b"late", 1)
    assert leaving.queued_bytes == 0
    async with asyncio.timeout(DEADLINE_S):
        while router.trie.count > 1:
            await asyncio.sleep(0)
    router.writes.flush(TurnResult())
    assert gone.written == b""
    assert stays.written.count(b"late") == FILTERS


async def test_few_filters_are_removed_at_once() -> None:
    router = Router(Node(), "self", Limits())
    router.slices = TimeSlices(1e-9)
    output = Output()
    session, _ = router.open_session("gone", output, clean=True)
    for number in range(15):
        subscriptions.subscribe(router, session, f"{number}/x", 1)
    router.release_session(session, output)
    assert router.trie.count == 0
