"""A device of an earlier release gets the messages between skips, which it does not know."""

from types import SimpleNamespace

import pytest

from flockmq import Neighbour, Node
from flockmq.testing import until
from flockmq_broker.mesh.tables import log
from tests.broker.node.command_topics import listening
from tests.broker.server.clients.harness import client
from tests.support.releases import environment, old_broker

ORDERS = [b"%d" % number for number in range(4)]


@pytest.mark.slow
@pytest.mark.interpreted
async def test_release_0_6_0_gets_the_orders_that_it_missed_in_a_busy_hall(tmp_path, monkeypatch):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 12)
    with old_broker(environment("0.6.0", tmp_path / "code"), tmp_path / "old") as (_, port):
        old = listening(SimpleNamespace(port=port))
        async with (
            Node("hall", port=0, neighbours=[Neighbour("old", "127.0.0.1", port)]) as hall,
            client(old) as robot,
        ):
            node = hall._node
            await robot.subscribe("orders", 1)
            await until(lambda: node.has_neighbours() and not node._mesh.joining, "the link")
            await hall.publish("orders", b"first", qos=1)
            assert await robot.take(1) == [b"first"]
            node.links.drop("old")
            for order in ORDERS:  # without a pause, in which the link could return
                for count in range(10):
                    node.publish_nowait("count", b"%d" % count, qos=1, retained=True)
                    node._turn.flush()
                node.publish_nowait("orders", order, qos=1)
                node._turn.flush()
            assert node._mesh._state.log.last_skipped
            assert sorted(await robot.take(len(ORDERS))) == ORDERS
