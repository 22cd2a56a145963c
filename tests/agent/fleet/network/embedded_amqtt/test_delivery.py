"""Busy, crashing and returning clients of amqtt lose nothing, or the status says so."""

import asyncio
import socket
import ssl
import struct

import pytest
from amqtt.broker import RetainedApplicationMessage
from amqtt.plugins.base import BasePlugin
from websockets.asyncio.client import connect

from flockmq_broker.mqtt import packets
from flockmq_broker.node.tracing.clients import trace_clients
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    CRAWL,
    FULL,
    ROBOT,
    client_at,
    configured,
    device_with,
    port_of,
    pose,
    publish,
    repeating,
    scan,
)
from tests.agent.fleet.stop_signal.robots import with_permit
from tests.broker.optional.bridge.certificates import Authority
from tests.broker.server.clients.harness import connect_packet
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

WORKER = {"client_id": "worker", "clean": False}
WILL = "t", b"will", 0, False


class Restorer(BasePlugin):
    async def on_broker_post_start(self):
        await self.context.add_subscription("worker", "t", 1)
        stored = RetainedApplicationMessage(None, "t", b"stored", 1)
        await self.context.get_session("worker").retained_messages.put(stored)


def browser_at(device):
    address = f"ws://127.0.0.1:{port_of(device, 'ws')}"
    return connect(address, subprotocols=["mqtt"], ping_interval=None, proxy=None)


async def test_busy_subscriber_completes_qos_2(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t", reads=False) as busy:
        for n in range(12):
            await device.publish("t", b"%d" % n, qos=2)
        await asyncio.sleep(7)
        got = [await busy.publish() for _ in range(12)]
        assert [int(each[2]) for each in got] == list(range(12))
        for *_, packet_id in got:
            busy.send(packets.encode_ack(packets.PUBREC, packet_id))
            await busy.expect(packets.PUBREL, packet_id.to_bytes(2))


@pytest.mark.parametrize("qos", [1, 2])
async def test_worker_that_crashes_late_gets_its_job_again(tmp_path, qos):
    async with device_with(tmp_path) as device:
        async with client_at(device, "t", reads=False, **WORKER) as worker:
            await device.publish("t", b"job", qos=qos)
            flags, *job = await worker.publish()
            for _ in range(3):
                await asyncio.sleep(3)
                await worker.quiet()
        await asyncio.sleep(3)
        async with client_at(device, reads=False, **WORKER) as worker:
            assert await worker.publish() == (flags | packets.FLAG_DUP, *job)


async def test_messages_that_a_plugin_restores_come_first_and_stay_until_acknowledged(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Restorer": {}})
    async with device_with(tmp_path, text=text) as device:
        await device.publish("t", b"new", qos=1)
        await asyncio.sleep(1)
        for flags in 2, 2 | packets.FLAG_DUP:
            async with client_at(device, reads=False, **WORKER) as worker:
                assert await worker.messages() == [(flags, "t", b"stored"), (flags, "t", b"new")]


@pytest.mark.slow
async def test_returning_motor_gets_the_fallback_that_it_has_missed(tmp_path):
    async with with_permit(device_with(tmp_path, **ROBOT)) as robot:
        async with (
            client_at(robot, "speed", **WORKER) as motor,
            repeating(motor, lambda: pose("a") + scan()),
        ):
            await until(lambda: FULL in motor.payloads("speed"), "full speed")
        await asyncio.sleep(2.3)
        async with client_at(robot, **WORKER) as motor:
            await until(lambda: motor.payloads("speed") == [CRAWL], "the fallback", 0.02)


@pytest.mark.slow
async def test_session_expiry_interval_ends_a_session_and_its_loss_is_reported(tmp_path):
    text = configured() + "session_expiry_interval: 1\n"
    async with device_with(tmp_path, text=text) as device:
        async with client_at(device, "t", reads=False, **WORKER) as worker:
            await device.publish("t", b"job", qos=1)
            await worker.publish()
        await asyncio.sleep(3)
        (loss,) = device.node.clients.log.losses
        assert (loss.name, loss.messages) == ("worker@port:amqtt", 1)
        async with client_at(device, **WORKER) as worker:
            assert not worker.is_resumed


@pytest.mark.slow_cases
@pytest.mark.parametrize("listener", ["default", "tls"])
async def test_packets_before_a_reset_are_handled(tmp_path, listener):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.issue("amqtt", "127.0.0.1"))
    text = configured(tls={"ssl": True, "certfile": certificate, "keyfile": key})
    tls = ssl.create_default_context(cafile=authority.path) if listener == "tls" else None
    async with device_with(tmp_path, text=text) as device, client_at(device, "t") as watcher:
        login = {"port": port_of(device, listener), "tls": tls, "will": WILL, "client_id": "x"}
        async with client_at(device, "news", reads=False, **login) as sender:
            transport = device.node.clients.sessions["x@port:amqtt"].output.transport
            (transport._ssl_protocol._transport if tls else transport).pause_reading()
            sender.send(*(publish("t", b"%d" % n) for n in range(50)), packets.DISCONNECT_PACKET)
            no_linger = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            sender.writer.get_extra_info("socket").setsockopt(*no_linger)
        await asyncio.sleep(0.1)
        await device.publish("news", b"a write that fails")
        await asyncio.sleep(1)
        assert watcher.payloads("t") == [b"%d" % n for n in range(50)]


async def test_requests_take_effect_in_their_order(tmp_path):
    subscribe, unsubscribe = (
        packets.encode_subscribe(1, [("t", 0)]),
        packets.encode_unsubscribe(2, ["t"]),
    )
    async with device_with(tmp_path) as device, client_at(device, "t") as client:
        client.send(unsubscribe, subscribe, publish("t", b"1"))
        await until(lambda: client.got, "its own message")


async def test_invalid_filter_is_refused_and_an_invalid_qos_is_lowered(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, reads=False) as client:
        for topic_filter in "", "a/#/b", "a+", "a\0":
            assert await client.subscribe(topic_filter) == packets.SUBACK_REFUSED
        assert await client.subscribe("t", 3) == 2


async def test_long_message_over_a_slow_link_counts_for_the_keep_alive(tmp_path):
    packet = publish("t", bytes(50_000), 1)
    async with device_with(tmp_path) as device, client_at(device, keep_alive_s=1) as sender:
        for start in range(0, len(packet), 10_000):
            sender.send(packet[start : start + 10_000])
            await asyncio.sleep(1)
        assert sender.acknowledged


async def test_message_that_a_websocket_cuts_off_is_not_delivered(tmp_path):
    async with (
        device_with(tmp_path, text=configured(ws={"type": "ws"})) as device,
        client_at(device, "t") as watcher,
    ):
        async with browser_at(device) as browser:
            for frame in connect_packet(will=WILL), publish("t", bytes(100))[:20], bytes(10):
                await browser.send(frame)
        await until(lambda: watcher.got, "the will")
        assert watcher.payloads("t") == [b"will"]


@pytest.mark.slow
async def test_busy_websocket_client_stays_within_its_keep_alive(tmp_path):
    async with (
        device_with(tmp_path, text=configured(ws={"type": "ws"})) as device,
        browser_at(device) as browser,
    ):
        await browser.send(connect_packet(keep_alive_s=60))
        await browser.recv()
        browser.transport.pause_reading()
        await asyncio.sleep(55)
        browser.transport.resume_reading()
        await browser.send(packets.PINGREQ_PACKET)
        assert await browser.recv() == packets.PINGRESP_PACKET


async def test_clients_are_counted_listed_and_traced(tmp_path):
    async with device_with(tmp_path, amqtt={"out": [{"filter": "home/lamp"}]}) as device:
        async with client_at(device, "home/lamp", **WORKER):
            pass
        async with (
            client_at(device, "home/#", client_id="pump", username="anna") as pump,
            client_at(device, "Home/lamp", client_id="typo"),
        ):
            pump.send(publish("home/lamp", b"on", 1))
            await asyncio.sleep(2)
            assert device.report()["clients"] == 2
            first, _, last = device.node.clients.list_clients()
            assert first == (
                "pump",
                "anna at amqtt's port",
                True,
                (("home/lamp",), 1),
                (("home/#",), 1),
                0,
            )
            assert (last.name, last.is_connected, last.waiting) == ("worker", False, 1)
            assert device.node.clients.writers_of("home/lamp") == ["pump"]
            gets, (away, near) = await trace_clients(device.node.clients, "home/lamp", b"")
            assert gets == ["pump"]
            assert "is away" in away.text
            assert "Home/lamp, which nearly matches" in near.text
            gets, reasons = await trace_clients(device.node.clients, "home/door", b"")
            assert gets == []
            assert "see `out` and `username`" in reasons[0].text
