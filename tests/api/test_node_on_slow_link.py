"""A program's node on a link with a long round trip."""

import os

import pytest

from bench.common.tcp_proxy import TcpProxy
from flockmq import Neighbour, Node
from flockmq.testing import until


@pytest.mark.virtual_time
async def test_burst_arrives_although_its_node_stops_at_once():
    async with Node("b", port=0) as b:
        got, proxy = [], TcpProxy(b.port, 0.03)
        b._node.subscribe(got.extend)
        await proxy.start()
        async with Node("a", port=0, neighbours=[Neighbour("b", "127.0.0.1", proxy.port)]) as a:
            await a.linked("b")
            for _ in range(90):
                await a.publish("t", os.urandom(10_000), qos=1)
        await until(lambda: sum(each.topic == "t" for each in got) == 90, "all messages")
        await proxy.close()
