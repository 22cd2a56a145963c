"""Hung, slow and flooding clients of amqtt, and plugins that block."""

import asyncio
import logging
import threading
import time
from itertools import pairwise

import pytest
from amqtt.plugins.base import BasePlugin

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.in_process.messages import BUFFER_BYTES, Message, MessageBuffer
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    FULL,
    ROBOT,
    client_at,
    configured,
    device_with,
    pose,
    problems_of,
    publish,
    repeating,
    scan,
)
from tests.support.waiting import DEADLINE_S, until

PICTURE = bytes(200_000)


class Blocker(BasePlugin):
    entered, released = threading.Event(), threading.Event()

    async def on_broker_message_received(self, *, client_id, message):
        if message.topic == "block":
            self.entered.set()
            self.released.wait(DEADLINE_S)


def queued_bytes(device):
    return sum(each.outbox.size_bytes for each in device._amqtt._broker.table.clients.values())


@pytest.mark.virtual_time
async def test_silent_client_is_closed_with_its_will_and_a_pinging_one_stays(tmp_path):
    async with (
        device_with(tmp_path) as device,
        client_at(device, "will", port=device.port) as watcher,
        client_at(device, keep_alive_s=4, will=("will", b"silent", 1, True)),
        client_at(device, keep_alive_s=1, will=("will", b"alive", 1, False)) as alive,
        repeating(alive, lambda: packets.PINGREQ_PACKET),
    ):
        await asyncio.sleep(5.9)
        assert watcher.got == []
        await asyncio.sleep(0.6)
        assert watcher.payloads("will") == [device.node.retained_value("will")] == [b"silent"]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "seconds", [pytest.param(20, marks=pytest.mark.slow), pytest.param(600, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("qos", [0, 1])
async def test_hung_subscriber_takes_bounded_memory_and_delays_no_command(tmp_path, qos, seconds):
    async with (
        device_with(tmp_path, **ROBOT) as device,
        client_at(device, "#", qos, reads=False),
        client_at(device, "speed", reads=False) as motor,
        client_at(device) as eye,
        repeating(eye, lambda: pose("a") + scan() + publish("picture", PICTURE, qos)),
    ):
        while (await motor.publish())[2] != FULL:
            pass
        times_s, most = [time.monotonic()], 0
        while times_s[-1] < times_s[0] + seconds:
            assert (await motor.publish())[2] == FULL
            times_s.append(time.monotonic())
            most = max(most, queued_bytes(device))
        longest_s = max(after - before for before, after in pairwise(times_s))
        assert longest_s < 0.13, "a robot gets ten commands a second, on virtual time"
        assert 0.9 * BUFFER_BYTES < most < 2.6 * BUFFER_BYTES
        assert len(asyncio.all_tasks()) < 200


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("is_own_port", [True, False])
async def test_slow_subscriber_loses_nothing_of_a_burst(tmp_path, is_own_port):
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", reads=False) as slow,
        client_at(device, port=device.port if is_own_port else None) as sender,
    ):
        sender.send(*(publish("t", b"%3d" % n + PICTURE, 1, packet_id=n + 1) for n in range(250)))
        for n in range(250):
            assert int((await slow.take(1))[0][:3]) == n
            await asyncio.sleep(0.05)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_losses_of_a_subscriber_that_does_not_read_are_a_problem(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t", reads=False):
        for _ in range(35):
            await device.publish("t", 5 * PICTURE, qos=1)
        await until(lambda: "amqtt_lost" in problems_of(device), "the problem")


def test_full_buffer_keeps_the_newest_command():
    buffer = MessageBuffer()
    for payload in FULL, b"0":
        buffer.add(Message("speed", payload, 0, is_command=True))
    for _ in range(100):
        buffer.add(Message("picture", PICTURE, 0))
    first, *pictures = iter(buffer.pop, None)
    assert first.payload == b"0"
    assert len(pictures) <= BUFFER_BYTES // len(PICTURE) + 1


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "sent",
    [b"\x30\xff\xff\xff\xff\x00\x01t", publish("a/#", b""), publish("a\0", b""), b"\x30\3\0\1\xff"],
)
async def test_oversized_or_invalid_publish_closes_its_client(tmp_path, sent):
    async with device_with(tmp_path) as device, client_at(device, reads=False) as client:
        client.send(sent)
        assert await client.closed() == []
        await until(lambda: not device._amqtt._broker.sessions, "the end of the session")


@pytest.mark.virtual_time
async def test_log_is_bounded_and_has_no_tracebacks(tmp_path, caplog):
    async with device_with(tmp_path) as device, client_at(device) as client:
        client.send(*(publish(f"${n}", b"") for n in range(1, 200)))
        await asyncio.sleep(1)
    warnings = [each for each in caplog.records if each.levelno >= logging.WARNING]
    assert 0 < len(warnings) <= 21
    assert not any(each.exc_info for each in warnings)


@pytest.mark.slow
async def test_blocking_plugin_does_not_block_the_device_and_ages_waiting_scans(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Blocker": {}})
    async with (
        device_with(tmp_path, text=text, **ROBOT) as device,
        client_at(device, "speed", port=device.port) as motor,
        client_at(device, "last", port=device.port) as watcher,
        client_at(device) as eye,
    ):
        eye.send(publish("block", b""))
        await until(Blocker.entered.is_set, "the plugin")
        for _ in range(5):
            eye.send(pose("a"), scan(), publish("padding", PICTURE))
            await asyncio.sleep(0.05)
        eye.send(publish("last", b""))
        count = len(motor.got)
        await until(lambda: len(motor.got) >= count + 3, "two seconds of commands")
        Blocker.released.set()
        await until(lambda: watcher.got, "the waiting messages")
        count = len(motor.got)
        await until(lambda: len(motor.got) > count, "a command")
        assert FULL not in motor.payloads("speed")
        async with repeating(eye, lambda: pose("a") + scan()):
            await until(lambda: FULL in motor.payloads("speed"), "full speed on fresh scans")
