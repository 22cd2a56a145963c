"""Bridges and hubs stop sending while a broker does not read, and continue when it does.

These tests run on real time, since a small send buffer drains at the pace of the kernel's delayed ACKs.
"""

import socket
from contextlib import AsyncExitStack

import pytest

from flockmq_broker.mqtt.packet_connection import UNSENT_HIGH_BYTES
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.optional.bridge.hubs.hub import HubAt
from tests.broker.node.fleet import Listener, established, start
from tests.broker.optional.bridge.brokers import FaultyHub, Habits, HostedBroker
from tests.support.waiting import until

pytestmark = pytest.mark.slow

PAYLOADS = [b"%20000d" % number for number in range(40)]
"""Together more than the buffers of a connection take."""


async def publish_while_nothing_is_read(node, client, connections):
    """Publish while the broker's `connections` are paused, and check that the client's buffer stays small."""
    sending = client._transport.get_extra_info("socket")
    sending.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16_384)
    for writer in connections:
        writer.transport.pause_reading()
    for payload in PAYLOADS:
        await node.publish("t", payload, qos=1)
    await until(lambda: client.unsent_bytes > UNSENT_HIGH_BYTES, "a full buffer")
    assert client.unsent_bytes < sum(map(len, PAYLOADS)) / 2
    for writer in connections:
        writer.transport.resume_reading()


async def test_bridge_continues_when_the_broker_reads_again(tmp_path):
    async with HostedBroker(Habits()) as broker, AsyncExitStack() as stack:
        address = BrokerAddress("127.0.0.1", broker.port)
        bridge = BridgeAt("plant", "home", address, (), (Filter("t", 1), Filter("first", 1)))
        node = await start("a", tmp_path, bridges=[bridge])
        stack.push_async_callback(node.stop)
        await until(lambda: node.statistics().bridges[0].state == "active", "the bridge")
        # An active bridge sends nothing until the broker has answered its first ping.
        await node.publish("first", b"1", qos=1)
        await until(lambda: broker.payloads("first"), "a first message")
        await publish_while_nothing_is_read(node, node._bridges[0]._client, broker._connections)
        await until(lambda: broker.payloads("t") == PAYLOADS, "all messages")


async def test_link_continues_when_the_hub_reads_again(tmp_path):
    async with AsyncExitStack() as stack:
        hub = FaultyHub()
        await hub.start()
        stack.push_async_callback(hub.stop)
        at = [HubAt(BrokerAddress("127.0.0.1", hub.port), b"k" * 32)]
        a, b = [await start(name, tmp_path, hubs=at) for name in "ab"]
        stack.push_async_callback(a.stop)
        stack.push_async_callback(b.stop)
        await until(lambda: established(a) and established(b), "a link through the hub")
        received = Listener(b)
        await publish_while_nothing_is_read(a, a._hubs[0]._client, hub._clients)
        await until(lambda: received.payloads("t") == PAYLOADS, "all messages")
