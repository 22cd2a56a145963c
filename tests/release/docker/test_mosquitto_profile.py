"""deploy/mosquitto/mosquitto.conf bridges a stock Mosquitto to a device. Needs no container engine."""

import asyncio
import contextlib
import getpass
import time
from types import SimpleNamespace

import aiomqtt
import pytest

from flockmq_broker.security.identity.member import WallClockReading
from tests.broker.node.fleet import Listener
from tests.broker.optional.bridge.brokers import Cable, foreign, needs_mosquitto
from tests.broker.optional.bridge.outside_client import outside_client
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import running
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

CONF = ROOT / "deploy" / "mosquitto" / "mosquitto.conf"


@contextlib.asynccontextmanager
async def bridged(tmp_path):
    """Start a device, and a Mosquitto with the shipped bridge to it; yields both and the cable between them."""
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)
    tls = fleet.tls("j-1-1", lambda: WallClockReading(fleet.now_ms, synchronised=True))
    identity = fleet.join("mosquitto")
    me = getpass.getuser()  # started by root, Mosquitto would become a user who cannot read the key
    async with (
        running(("j-1-1", tmp_path, tls)) as (device,),
        Cable(SimpleNamespace(port=device.link_port)) as cable,
    ):
        bridge = CONF.read_text().partition("connection ")[2]
        bridge = bridge.replace("/var/lib/flockmq/identity", str(identity))
        bridge = bridge.replace("j-1-1:8883 j-0-1:8883", f"127.0.0.1:{cable.port}")
        extra = f"user {me}\nconnection {bridge}\nrestart_timeout 1\n"
        async with foreign("mosquitto", tmp_path / "ca", extra) as broker:
            yield device, broker, cable
    assert not tls.trust.statistics().refused


@needs_mosquitto
async def test_messages_of_machines_reach_the_fleet(tmp_path):
    async with bridged(tmp_path) as (device, broker, _), outside_client(broker) as client:
        listener = Listener(device)
        await client.publish("machines/press", b"running", retain=True)
        await until(lambda: listener.payloads("machines/press"), "the machine's message")


@pytest.mark.slow
@needs_mosquitto
async def test_machines_get_what_they_missed_while_the_bridge_was_cut(tmp_path):
    async with (
        bridged(tmp_path) as (device, broker, cable),
        aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as client,
    ):
        await client.subscribe("flock/#", 1)
        await until(lambda: device.statistics().broker.subscriptions >= 2, "the bridge")
        cable.cut()
        await until(lambda: not device.statistics().broker.connections, "its end")
        await device.publish("flock/v1/city/obstacle/j-1-1/x", b"missed", qos=1)
        cable.mend()
        async with asyncio.timeout(DEADLINE_S):
            assert (await anext(client.messages)).payload == b"missed"
