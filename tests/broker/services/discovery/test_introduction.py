"""Asking a device at an address for its name, and what may answer instead."""

import asyncio
import contextlib
import json
import time

import pytest

from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.mqtt import packets
from flockmq_broker.services.discovery.introduction import (
    ANSWER_BYTES_MAX,
    DEVICE_TOPIC,
    IntroductionError,
    identify_device,
    introduction,
)
from tests.broker.node.fleet import start
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.ports import closed_port
from tests.support.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Wait for what a busy machine answers late."""
    monkeypatch.setattr("flockmq_broker.services.discovery.introduction.ASK_TIMEOUT_S", DEADLINE_S)


def shown(node, text):
    node.publish_nowait(DEVICE_TOPIC, text, retained=True)


async def asked(tmp_path, text, site="town"):
    node = await start("b", tmp_path)
    try:
        shown(node, text)
        return await identify_device(HostLookup("127.0.0.1", node.port), site)
    finally:
        await node.stop()


async def test_device_answers_with_its_name_and_round_trip(tmp_path):
    began_s = time.monotonic()
    answer = await asked(tmp_path, json.dumps(introduction("b", "town")).encode())
    assert answer.introduction.device == "b"
    assert 0 < answer.rtt_ms < (time.monotonic() - began_s) * 1000


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (introduction("b", "elsewhere"), "belongs to site elsewhere"),
        (introduction("b", "town") | {"protocol": PROTOCOL + 1}, f"protocol {PROTOCOL + 1}"),
        (introduction("B 1", "town"), "matching regex"),
        ({}, "missing required field"),
        ([], "Expected `object`"),
    ],
)
async def test_unsuitable_device_is_reported_with_the_reason(tmp_path, text, reason):
    with pytest.raises(IntroductionError, match=reason):
        await asked(tmp_path, json.dumps(text).encode())


async def test_broker_that_is_not_a_device_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.services.discovery.introduction.ASK_TIMEOUT_S", 0.2)

    node = await start("b", tmp_path)
    with pytest.raises(IntroductionError, match="no flockmq device answers"):
        await identify_device(HostLookup("127.0.0.1", node.port), "town")
    await node.stop()


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"\xff" * 100,
        packets.encode_connack(5),
        packets.encode_connack(0) + packets.PINGRESP_PACKET * ANSWER_BYTES_MAX,
        packets.encode_connack(0) + packets.encode_publish("x", b"[" * 2000),
        packets.encode_connack(0) + packets.encode_publish("x", b'{"more":' + b"[" * 2000),
        packets.encode_connack(0) + b"\x30\xff\xff\xff\x7f",
    ],
)
async def test_wrong_answers_are_rejected_quickly(answer):
    async def listen(reader, writer):
        with contextlib.suppress(ConnectionError):
            await reader.read(100)
            writer.write(answer)
            await writer.drain()
            if answer:
                await reader.read()
        writer.close()

    server = await asyncio.start_server(listen, "127.0.0.1", 0)
    with pytest.raises(IntroductionError, match=r"^(?!no flockmq device answers)"):
        await identify_device(HostLookup(*server.sockets[0].getsockname()), "town")
    server.close()


@pytest.mark.slow
async def test_silent_server_with_tls_does_not_delay_the_result(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.services.discovery.introduction.ASK_TIMEOUT_S", 0.5)
    fleet = FleetIdentities(tmp_path)

    silent = []

    def listen(reader, writer):
        writer.transport.pause_reading()
        silent.append(writer)

    server = await asyncio.start_server(listen, "127.0.0.1", 0, ssl=fleet.trust("silent").server)
    port = server.sockets[0].getsockname()[1]
    async with asyncio.timeout(20):  # closing politely would take 30 s
        with pytest.raises(IntroductionError, match="no flockmq device answers"):
            await identify_device(HostLookup("127.0.0.1", port), "town", fleet.trust("a"))
    for writer in silent:
        writer.transport.abort()
    server.close()


@pytest.mark.parametrize("host", ["127.0.0.1", "x..local", "b.example\0", "256.256.256.256"])
async def test_unreachable_host_is_reported_in_one_sentence(no_names, host):
    with closed_port() as port, pytest.raises(IntroductionError, match=r".+"):
        await identify_device(HostLookup(host, port), "town")
