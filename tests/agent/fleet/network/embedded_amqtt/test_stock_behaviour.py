"""What stock amqtt allows, and so did release 0.6.0."""

import resource

import pytest
from amqtt.plugins.base import BasePlugin

from flockmq_agent.fleet.network.embedded_amqtt import broker
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    device_with,
    publish,
)
from tests.support.waiting import until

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
async def test_message_of_30_mib_passes_between_clients(tmp_path):
    sent = publish("t", bytes(30 << 20), 1)
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", reads=False) as reader,
        client_at(device) as sender,
    ):
        sender.send(sent)
        is_same = await reader.reader.readexactly(len(sent)) == sent
        assert is_same


@pytest.mark.parametrize(("hard", "clients"), [(524_288, 1024), (1500, 732), (1024, 256)])
def test_node_takes_its_files_from_above_the_soft_limit(monkeypatch, hard, clients):
    limits = {resource.RLIMIT_NOFILE: (1024, hard)}
    monkeypatch.setattr(resource, "getrlimit", limits.get)
    monkeypatch.setattr(resource, "setrlimit", limits.__setitem__)
    assert broker._connections_max.__wrapped__() == clients
