"""Tests a Mosquitto that dials a device with its own bridge."""

import asyncio
from collections import Counter

import aiomqtt
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.broker.node.fleet import Listener, chain
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.broker.optional.bridge.outside_client import expected, outside_client
from tests.support.waiting import DEADLINE_S, until

CONTENT_TYPE = b"\x03\0\x0atext/plain"
BRIDGE = """
connection plant
address 127.0.0.1:{device}
topic both/# both 1
topic in/# out 1
topic out/# in 1
notifications false
restart_timeout 1
bridge_protocol_version {version}
"""


@pytest.mark.slow
@needs_mosquitto
async def test_state_of_mosquittos_bridge_is_shown(tmp_path):
    topic = "$SYS/broker/connection/plant/state"
    reports = BRIDGE.replace("notifications false", "remote_clientid plant")

    async with chain(tmp_path, "ab") as (a, b):
        extra = reports.replace("{device}", str(a.port)).replace("{version}", "mqttv311")
        async with aiomqtt.Client("127.0.0.1", a.port, timeout=DEADLINE_S) as client:
            await client.subscribe("$SYS/broker/connection/#")
            async with foreign("mosquitto", tmp_path, extra), asyncio.timeout(DEADLINE_S):
                up = await anext(client.messages)
            async with asyncio.timeout(DEADLINE_S):
                down = await anext(client.messages)
        assert [str(m.topic) for m in (up, down)] == [topic, topic]
        assert (up.payload, down.payload) == (b"1", b"0")
        assert a.statistics().broker.counters.ignored == 0
        assert b.ingress.retained_count() == 0, "it stays on the device"


@pytest.mark.slow
@needs_mosquitto
@pytest.mark.parametrize("version", ["mqttv311", "mqttv50"])
async def test_mosquittos_bridge_passes_deletions_and_causes_no_echo(tmp_path, version):
    async with chain(tmp_path, "ab") as (a, b):
        extra = BRIDGE.replace("{device}", str(a.port)).replace("{version}", version)
        async with (
            foreign("mosquitto", tmp_path, extra) as broker,
            outside_client(broker) as outside,
        ):
            await until(lambda: a.statistics().broker.subscriptions >= 2, "its bridge")
            received = Listener(b)
            for number in range(25):
                await outside.publish("in/x", b"%d" % number)
                await outside.publish("both/x", b"outside %d" % number)
                await b.publish("out/x", b"%d" % number, qos=1)
                await b.publish("both/x", b"inside %d" % number, qos=1)
            await b.publish("both/mode", b"night", qos=1, retained=True)
            await b.publish("both/mode", b"", qos=1, retained=True)
            properties = Properties(PacketTypes.PUBLISH)
            properties.ContentType = "text/plain"
            async with aiomqtt.Client(
                "127.0.0.1",
                broker.port,
                protocol=aiomqtt.ProtocolVersion.V5,
                timeout=DEADLINE_S,
            ) as machine:
                await machine.publish("both/typed", b"", 1, properties=properties)
            await outside.publish("both/last", b"")
            await until(lambda: ("both/mode", b"") in outside.counts, "the deletion at Mosquitto")
            await until(lambda: received.payloads("both/last"), "the last message in the mesh")
            await until(lambda: len(outside.received) >= 104, "all messages at Mosquitto")
            (typed,) = [m for m in received.received if m.topic == "both/typed"]
            assert typed.properties == (CONTENT_TYPE if version == "mqttv50" else b"")
            both = Counter(
                {
                    ("both/mode", b"night"): 1,
                    ("both/mode", b""): 1,
                    ("both/last", b""): 1,
                    ("both/typed", b""): 1,
                }
            )
            both |= {
                ("both/x", b"%s %d" % (side, n)): 1
                for side in (b"inside", b"outside")
                for n in range(25)
            }
            inside = Counter(
                (m.topic, m.payload) for m in received.received if m.topic.startswith("both/")
            )
            assert inside == both
            assert outside.counts == {**expected("in/x", 25), **expected("out/x", 25), **both}
            async with aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as late:
                await late.subscribe("both/#")
                await outside.publish("both/end", b"")
                async with asyncio.timeout(DEADLINE_S):
                    assert str((await anext(late.messages)).topic) == "both/end"
