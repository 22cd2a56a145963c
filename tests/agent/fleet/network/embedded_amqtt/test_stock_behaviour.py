"""What stock amqtt allows, and so did release 0.6.0."""

import asyncio
import contextlib
import resource

import pytest
from amqtt.plugins.base import BasePlugin

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.amqtt_port import listeners
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    device_with,
    port_of,
    publish,
)
from tests.broker.server.clients.harness import RawClient, connect_packet
from tests.support.waiting import DEADLINE_S, until

SEEN = []


class Archive(BasePlugin):
    async def on_broker_message_received(self, *, client_id, message):
        SEEN.append(message.topic)


@pytest.mark.virtual_time
async def test_plugin_sees_the_fleet_without_a_subscriber(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Archive": {}})
    async with device_with(tmp_path, text=text) as device:
        await device.publish("unread", b"1")
        await until(lambda: "unread" in SEEN, "the plugin's event")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("qos", "clean"), [(0, True), (1, True), (1, False)])
async def test_message_of_30_mib_passes_between_clients(tmp_path, qos, clean):
    sent = publish("t", bytes(30 << 20), qos)
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", reads=False, client_id="reader", clean=clean) as reader,
        client_at(device, "t", reads=False, port=device.port) as outside,
        client_at(device) as sender,
    ):
        sender.send(sent)
        is_same = await asyncio.wait_for(reader.reader.readexactly(len(sent)), DEADLINE_S) == sent
        assert is_same
        assert await outside.messages() == []


@pytest.mark.long_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("topic", ["mesh/node/1", "t" * 2000, "t/" * 100], ids=len)
async def test_topic_that_the_own_port_refuses_works_between_clients(tmp_path, topic):
    async with device_with(tmp_path) as device, client_at(device, topic, reads=False) as client:
        client.send(publish(topic, b"1", retain=True))
        assert await client.packet() == (packets.PUBLISH, 0, packets.string_field(topic) + b"1")
        async with client_at(device, topic, reads=False) as late:
            assert await late.packet() == (packets.PUBLISH, 1, packets.string_field(topic) + b"1")


@pytest.mark.virtual_time
async def test_client_id_that_looks_like_a_link_is_an_ordinary_client(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t", client_id="mesh-gateway"):
        assert ["mesh-gateway" in each.name for each in device.node.clients.list_clients()] == [
            True
        ]


@pytest.mark.long
async def test_1100_clients_connect_at_once_and_evict_no_session(tmp_path):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 4096:
        pytest.skip("needs 4,096 open files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
    worker = {"client_id": "worker", "clean": False}
    async with device_with(tmp_path) as device, contextlib.AsyncExitStack() as stack:
        clients = []
        for _ in range(1100):
            clients.append(RawClient(*await asyncio.open_connection("127.0.0.1", port_of(device))))
            stack.callback(clients[-1].writer.transport.abort)
        for each in clients:
            each.send(connect_packet())
        for each in clients:
            await each.expect(packets.CONNACK, b"\0\0")
        for is_stored in False, True:
            async with client_at(device, **worker) as client:
                assert client.is_resumed == is_stored


@pytest.mark.virtual_time
async def test_client_beyond_max_connections_waits_for_its_turn(tmp_path):
    async def visit():
        async with client_at(device, port=port_of(device, "one")):
            await asyncio.sleep(2)

    async with device_with(tmp_path, text=configured(one={"max_connections": 1})) as device:
        began_s = asyncio.get_running_loop().time()
        await asyncio.gather(visit(), visit())
        assert 4 <= asyncio.get_running_loop().time() - began_s < 5


@pytest.mark.virtual_time
async def test_timeout_disconnect_delay_lengthens_the_keep_alive(tmp_path):
    async with (
        device_with(tmp_path, text=configured() + "timeout_disconnect_delay: 4\n") as device,
        client_at(device, keep_alive_s=2, reads=False) as client,
    ):
        await asyncio.sleep(8)
        await client.quiet()


@pytest.mark.parametrize(("hard", "clients"), [(524_288, 1024), (1500, 732), (1024, 256)])
def test_node_takes_its_files_from_above_the_soft_limit(monkeypatch, hard, clients):
    limits = {resource.RLIMIT_NOFILE: (1024, hard)}
    monkeypatch.setattr(resource, "getrlimit", limits.get)
    monkeypatch.setattr(resource, "setrlimit", limits.__setitem__)
    assert listeners._connections_max.__wrapped__() == clients
