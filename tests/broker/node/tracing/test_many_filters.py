"""A device with very many filters answers a trace in time."""

from itertools import count
from types import SimpleNamespace

from flockmq_broker.node.tracing import clients
from flockmq_broker.server.clients.routing import subscriptions
from tests.broker.server.clients.harness import client, running


async def test_search_for_near_misses_ends_when_its_time_is_over(monkeypatch):
    monkeypatch.setattr(clients, "time", SimpleNamespace(monotonic=count(step=0.6).__next__))
    async with running() as node, client(node, "house"):
        unrelated = [f"room/{number}/state" for number in range(3 * clients.FILTERS_AT_ONCE)]
        for each in ("home/lamps", *unrelated, "Home/lamp"):
            subscriptions.subscribe(node.broker.router, node.broker.sessions["house"], each, 0)
        _, reasons = await clients.trace_clients(node.broker, "home/lamp", b"")
        assert [each.text.split(",")[0] for each in reasons] == ["asks for home/lamps"]
