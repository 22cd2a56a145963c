"""Without `guarded`, amqtt's sessions are apart from those of flockmq's port and of other devices."""

import asyncio

import pytest

from flockmq_broker.server.clients.packet_handlers import arrival
from tests.agent.fleet.network.embedded_amqtt.devices import client_at, device_with

pytestmark = pytest.mark.virtual_time

PANEL = {"client_id": "panel", "clean": False}
GUARDED = {"guarded": True}


@pytest.mark.parametrize("clean", [True, False])
async def test_one_id_serves_a_client_at_each_port(tmp_path, clean):
    login = {"client_id": "panel", "clean": clean}
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", port=device.port, **login) as one,
        client_at(device, "t", **login) as other,
    ):
        await device.publish("t", b"1", qos=1)
        await asyncio.sleep(1)
    assert one.payloads("t") == other.payloads("t") == [b"1"]


@pytest.mark.slow
@pytest.mark.parametrize(("table", "follows"), [({}, False), (GUARDED, True)])
async def test_session_follows_its_client_to_another_device_only_if_guarded(
    tmp_path, monkeypatch, table, follows
):
    monkeypatch.setattr(arrival, "is_local", lambda _: False)
    async with device_with(tmp_path, amqtt=table) as a:
        near = [{"name": "a", "host": "127.0.0.1", "port": a.port}]
        async with device_with(tmp_path, "b", amqtt=table, neighbour=near) as b:
            await b.linked("a")
            await asyncio.sleep(10)
            async with client_at(a, "orders/a", 1, **PANEL):
                await asyncio.sleep(3)
            async with client_at(b, "orders/b", 1, **PANEL) as panel:
                await asyncio.sleep(3)
                for topic in "orders/a", "orders/b":
                    await a.publish(topic, b"1", qos=1)
                await asyncio.sleep(3)
    assert sorted(each[0] for each in panel.got) == ["orders/a"] * follows + ["orders/b"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("before", "after"), [(GUARDED, {}), ({}, GUARDED)])
async def test_stored_session_is_found_after_the_choice_has_changed(tmp_path, before, after):
    """With `guarded`, a session is stored as release 0.9.0 stored it without."""
    async with device_with(tmp_path, amqtt=before) as device:
        async with client_at(device, "t", **PANEL):
            pass
        await device.publish("t", b"0", qos=1)
    for payload in b"1", b"2":
        async with device_with(tmp_path, amqtt=after) as device:
            await device.publish("t", payload, qos=1)
            async with client_at(device, **PANEL) as panel:
                await asyncio.sleep(1)
        assert panel.payloads("t") == ([b"0", b"1"] if payload == b"1" else [b"2"])


async def test_stored_session_of_flockmqs_port_stays_there(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t", port=device.port, **PANEL):
        pass
    async with device_with(tmp_path) as device, client_at(device, **PANEL) as stranger:
        assert not stranger.is_resumed
