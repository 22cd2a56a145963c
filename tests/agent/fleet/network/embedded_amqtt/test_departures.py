"""The clients' mistakes that amqtt's port tolerates, on which firmware may rely. docs/features/amqtt.md lists them."""

import asyncio

import pytest
from websockets.asyncio.client import connect

from flockmq_broker.mqtt import packets
from tests.agent.fleet.network.embedded_amqtt.devices import (
    client_at,
    configured,
    device_with,
    port_of,
    publish,
)
from tests.broker.server.clients.harness import RawClient, connect_packet

pytestmark = pytest.mark.virtual_time


def field(data):
    return len(data).to_bytes(2, "big") + data


def packet(first, *parts):
    return packets.fixed_header(first, sum(map(len, parts))) + b"".join(parts)


def login(flags, *fields, first=0x10):
    return packet(first, field(b"MQTT"), bytes((4, flags, 0, 0)), *map(field, fields))


LOGINS = {
    "reserved flags": (login(2, b"c", first=0x1F), 0),
    "QoS bits in MQTT 3.1": (packet(0x12, field(b"MQIsdp"), b"\3\2\0\0", field(b"c")), 0),
    "reserved flags of a bridge": (packet(0x12, field(b"MQTT"), b"\x84\2\0\0", field(b"c")), 0),
    "will flags without a will": (login(0x2A, b"c"), 0),
    "bytes after the last field": (login(2, b"c", b"t", b"m"), 0),
    "a password that is not announced": (login(0x82, b"c", b"u", b"p"), 0),
    "a field that is longer than the packet": (b"\x10\x0d\0\4MQTT\4\2\0\0\0\2c", 0),
    "no client id": (login(2), 0),
    "no client id for a persistent session": (login(0, b""), 2),
    "a user name that is not there": (login(0x82, b"c"), 4),
    "a password that is not there": (login(0xC2, b"c", b"u"), 4),
    "only a password": (login(0x42, b"c", b"p"), 4),
    "control characters": (login(0x80, b"a\0\tb", b"u\0"), 0),
    "invalid UTF-8": (login(0x84, b"a\xff", b"t\xff", b"m", b"u\xff"), 0),
    "a long client id": (login(0, b"c" * 1000), 0),
    "a will on an empty topic": (login(6, b"c", b"", b"m"), 0),
    "a will on a wildcard": (login(6, b"c", b"a/#", b"m"), 0),
}
REQUESTS = {
    "acknowledgements with reserved flags": (b"\x41\2\0\1\x71\2\0\1", b""),
    "PUBREC with reserved flags": (b"\x51\2\0\1", b"\x62\2\0\1"),
    "PUBREL without its flag": (b"\x60\2\0\1", b"\x70\2\0\1"),
    "SUBSCRIBE without its flag": (b"\x80\6\0\1\0\1t\1", b"\x90\3\0\1\1"),
    "UNSUBSCRIBE without its flag": (b"\xa0\5\0\1\0\1t", b"\xb0\2\0\1"),
    "packets of brokers": (b"\x20\2\0\0\x90\3\0\1\0\xb0\2\0\1\xd0\0", b""),
    "PUBACK with more": (b"\x40\3\0\1\0", b""),
    "PUBACK of packet id 0": (b"\x40\2\0\0", b""),
    "QoS 1 with packet id 0": (publish("t", b"", 1, packet_id=0), b"\x40\2\0\0"),
    "QoS 2 with packet id 0": (publish("t", b"", 2, packet_id=0), b"\x50\2\0\0"),
    "PUBREL of packet id 0": (b"\x62\2\0\0", b"\x70\2\0\0"),
    "a filter without its QoS": (b"\x82\5\0\1\0\1t", b"\x90\2\0\1"),
    "a filter to leave that is cut off": (b"\xa2\5\0\1\0\2t", b"\xb0\2\0\1"),
    "a filter with NUL": (b"\x82\6\0\1\0\1\0\1", b"\x90\3\0\1\x80"),
    "SUBSCRIBE with packet id 0": (b"\x82\6\0\0\0\1t\0", b"\x90\3\0\0\0"),
    "UNSUBSCRIBE with packet id 0": (b"\xa2\5\0\0\0\1t", b"\xb0\2\0\0"),
    "no filter": (b"\x82\2\0\1\xa2\2\0\2", b"\x90\2\0\1\xb0\2\0\2"),
    "a filter that is cut off": (b"\x82\x0a\0\1\0\1t\0\0\2uv", b"\x90\3\0\1\0"),
    "a QoS above 2": (b"\x82\6\0\1\0\1t\x80", b"\x90\3\0\1\2"),
    "a filter that is not UTF-8": (b"\x82\6\0\1\0\1\xff\1", b"\x90\3\0\1\1"),
    "an invalid filter": (b"\x82\7\0\1\0\2a+\0\xa2\6\0\2\0\2a+", b"\x90\3\0\1\x80\xb0\2\0\2"),
}


async def test_logins_are_answered(tmp_path):
    async with device_with(tmp_path) as device:
        for name, (sent, code) in LOGINS.items():
            raw = RawClient(*await asyncio.open_connection("127.0.0.1", port_of(device)))
            raw.send(sent)
            assert await raw.packet() == (packets.CONNACK, 0, bytes((0, code))), name
            if not code:
                await raw.quiet()
            raw.writer.transport.abort()


@pytest.mark.slow_cases
@pytest.mark.parametrize("clean", [True, False])
async def test_requests_are_answered(tmp_path, clean):
    async with device_with(tmp_path) as device:
        for name, (sent, answer) in REQUESTS.items():
            async with client_at(device, reads=False, client_id=name, clean=clean) as raw:
                raw.send(sent)
                await asyncio.sleep(0.1)
                got = [packet(kind << 4 | flags, body) for kind, flags, body in await raw.rest()]
                assert b"".join(got) == answer, name


async def test_ping_and_disconnect_may_have_a_body(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "will") as watcher:
        async with client_at(device, reads=False, will=("will", b"1", 0, False)) as raw:
            raw.send(b"\xc1\1\0")
            await raw.expect(packets.PINGRESP)
            raw.send(b"\xe0\1\4")
            await raw.closed()
        await asyncio.sleep(1)
        assert watcher.got == []


async def test_websocket_may_send_text_frames(tmp_path):
    async with device_with(tmp_path, text=configured(ws={"type": "ws"})) as device:
        address = f"ws://127.0.0.1:{port_of(device, 'ws')}"
        async with connect(address, subprotocols=["mqtt"], proxy=None) as browser:
            await browser.send(connect_packet("c").decode())
            assert await browser.recv() == b"\x20\2\0\0"
