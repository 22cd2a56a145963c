"""Tests a bridge's client id, timers and refused filters, from device.toml on. All run on virtual time."""

import asyncio
import contextlib
import tempfile
from dataclasses import replace

import pytest

from flockmq import Device
from flockmq_broker.optional.bridge.client.mqtt_client import Client
from tests.broker.optional.bridge.brokers import Cable, Habits, HostedBroker
from tests.broker.optional.bridge.hosted_site import add_standby, bridged, status, values
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


@contextlib.asynccontextmanager
async def gateway(broker, **keys):
    filters = {"in": [{"filter": "a/#"}, {"filter": "b/#"}], "out": [{"filter": "out/#"}]}
    bridge = {"name": "cloud", "host": "127.0.0.1", "port": broker.port, **filters, **keys}
    with tempfile.TemporaryDirectory() as state:
        config = {"device": "gate", "state": state, "broker": {"port": 0}, "bridge": [bridge]}
        async with Device(config | {"store": {"durability": "process"}}) as device:
            await until(lambda: status(device.node).state == "active", "the bridge", 60)
            await asyncio.sleep(5)
            yield device


async def pings_in_a_minute(broker):
    before = broker.pings
    await asyncio.sleep(60)
    return broker.pings - before


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("keys", "demanded_s", "pings"),
    [({}, 0, {2}), ({"keep_alive_s": 600}, 0, {0}), ({"keep_alive_s": 600}, 14, {4, 5})],
)
async def test_idle_bridge_pings_once_in_a_keep_alive(keys, demanded_s, pings):
    async with HostedBroker(Habits(keep_alive_s=demanded_s)) as broker, gateway(broker, **keys):
        assert broker.connects[0].keep_alive_s == keys.get("keep_alive_s", 30)
        assert await pings_in_a_minute(broker) in pings


@pytest.mark.slow
async def test_bridge_with_a_standby_pings_often(tmp_path):
    async with bridged(tmp_path, Habits()) as (broker, site, _):
        await add_standby(site)
        assert await pings_in_a_minute(broker) >= 58


@pytest.mark.slow
async def test_unacknowledged_message_reveals_a_dead_connection_before_the_keep_alive(monkeypatch):
    # The kernel acknowledges on real time, which would look like a slow link.
    monkeypatch.setattr(Client, "undelivered_bytes", 0)
    async with (
        HostedBroker(Habits()) as broker,
        Cable(broker) as cable,
        gateway(cable, keep_alive_s=600) as device,
    ):
        cable.fall_silent()
        await device.publish("out/x", b"1", qos=1)
        await until(lambda: status(device.node).state == "away", "the loss", 10)
        cable.mend()
        await until(lambda: broker.payloads("out/x"), "the message")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("habits", "keys", "version"),
    [
        (Habits(connack_after_s=6), {}, "5"),
        (Habits(connack_after_s=25), {"timeout_s": 30}, "5"),
        (Habits(mqtt5=False, ignores_mqtt5=True), {}, "3.1.1"),
    ],
    ids=["slow", "very slow", "silent"],
)
async def test_late_or_missing_connack_leads_to_the_brokers_newest_version(habits, keys, version):
    async with HostedBroker(habits) as broker, gateway(broker, **keys) as device:
        assert status(device.node).mqtt == version
        await asyncio.sleep(habits.connack_after_s)


async def test_client_id_is_the_users():
    async with HostedBroker(Habits()) as broker, gateway(broker, client_id="thing-{device}"):
        assert set(broker.sessions) == {"thing-gate", "thing-gate-ask"}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("mqtt5", [True, False])
async def test_refused_filter_is_named_and_tried_again_while_all_else_crosses(mqtt5):
    async with HostedBroker(Habits(mqtt5, forbidden=("a/#",))) as broker, gateway(broker) as device:
        broker.publish("a/x", b"1", retained=True)
        broker.publish("b/x", b"2", retained=True)
        await device.publish("out/x", b"3", qos=1)
        await until(lambda: "b/x" in values(device.node) and broker.payloads("out/x"), "the others")
        assert "subscription to a/#" in str(device.report()["problems"])
        own = [each for each in broker.connects if each.client_id == "flockmq-gate-cloud"]
        broker.habits = replace(broker.habits, forbidden=())
        await until(lambda: "a/x" in values(device.node), "the next attempt", 70)
        assert status(device.node).last_failure == ""
        assert own == [each for each in broker.connects if each.client_id == "flockmq-gate-cloud"]
