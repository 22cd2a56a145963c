"""Hung, slow and flooding clients of amqtt, and plugins that block."""

import asyncio
import logging
import threading
import time
from collections import Counter
from itertools import pairwise
from typing import ClassVar

import pytest
from amqtt.plugins.base import BasePlugin, BaseTopicPlugin

from flockmq_broker.mqtt import packets
from flockmq_broker.server.limits import Limits
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    FULL,
    ROBOT,
    client_at,
    configured,
    device_with,
    pose,
    publish,
    repeating,
    scan,
)
from tests.agent.fleet.stop_signal.robots import with_permit
from tests.support.waiting import DEADLINE_S, until

PICTURE = bytes(200_000)


class Blocker(BasePlugin):
    entered, released = threading.Event(), threading.Event()
    seen: ClassVar = Counter()

    async def on_broker_message_received(self, *, client_id, message):
        self.seen[message.topic] += 1
        if message.topic == "block":
            self.entered.set()
            self.released.wait(DEADLINE_S)


class Failing(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        raise OSError(topic)


def queued_bytes(device):
    sessions = device.node.clients.sessions.values()
    return sum(each.queued_bytes + each._qos0_queue.size_bytes for each in sessions)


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


@pytest.mark.long
@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "seconds", [pytest.param(20, marks=pytest.mark.slow), pytest.param(600, marks=pytest.mark.long)]
)
@pytest.mark.parametrize("qos", [0, 1])
async def test_hung_subscriber_takes_bounded_memory_and_delays_no_command(tmp_path, qos, seconds):
    async with (
        with_permit(device_with(tmp_path, **ROBOT)) as device,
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
        assert 0.9 * Limits().qos0_queue_bytes_max < most < 1.5 * Limits().queue_bytes_max
        assert len(asyncio.all_tasks()) < 200


@pytest.mark.long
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
async def test_subscriber_that_is_far_behind_loses_nothing_and_delays_nobody(tmp_path):
    async with (
        device_with(tmp_path) as device,
        client_at(device, "picture", reads=False) as recorder,
        client_at(device, "obstacle") as robot,
    ):
        for n in range(35):
            await device.publish("picture", b"%2d" % n + 5 * PICTURE, qos=1)
        await device.publish("obstacle", b"1", qos=1)
        await until(lambda: robot.got, "the obstacle", 0.1)
        assert [int(each[:2]) for each in await recorder.take(35)] == list(range(35))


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
    text = configured({ANONYMOUS: {}, f"{__name__}.Failing": {}})
    async with device_with(tmp_path, text=text) as device, client_at(device) as client:
        client.send(*(publish(f"fails/{n}", b"") for n in range(1, 200)))
        await asyncio.sleep(1)
    warnings = [each for each in caplog.records if each.levelno >= logging.WARNING]
    assert 0 < len(warnings) <= 21
    assert not any(each.exc_info for each in warnings)


@pytest.mark.slow
async def test_blocking_plugin_stalls_nobody_until_its_queue_is_full_and_misses_nothing(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Blocker": {}})
    async with (
        with_permit(device_with(tmp_path, text=text, **ROBOT)) as device,
        client_at(device, "speed") as motor,
        client_at(device, "fleet") as watcher,
        client_at(device) as eye,
    ):
        eye.send(publish("block", b""))
        await until(Blocker.entered.is_set, "the plugin")
        async with repeating(eye, lambda: pose("a") + scan()):
            await until(lambda: FULL in motor.payloads("speed"), "full speed")
        eye.send(*(publish("picture", PICTURE, 1, packet_id=n + 1) for n in range(60)))
        await until(lambda: device._amqtt._broker.events.is_behind, "the full queue")
        for _ in range(10):
            await device.publish("fleet", b"", qos=1)
        await until(lambda: len(watcher.got) == 10, "the fleet's messages")
        assert eye.acknowledged < 60
        Blocker.released.set()
        await until(lambda: (Blocker.seen["picture"], Blocker.seen["fleet"]) == (60, 10), "all")


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_guarded", [True, False])
async def test_guarded_port_has_the_limits_of_flockmqs_own(tmp_path, is_guarded):
    async with (
        device_with(tmp_path, amqtt={"guarded": is_guarded}) as device,
        client_at(device, reads=False) as sender,
    ):
        sender.send(publish("t", bytes(2_000_000), 1, retain=True))
        await sender.expect(packets.PUBACK)
        assert ("t" in device.node.clients.router.topic_bridge.values) != is_guarded
        assert (device._amqtt._port._listeners.connections.limits == Limits()) == is_guarded


@pytest.mark.virtual_time
async def test_unguarded_port_has_room_for_the_longest_packet_while_it_arrives(tmp_path):
    async with device_with(tmp_path, amqtt={"guarded": False}) as device:
        limits = device._amqtt._port._listeners.connections.limits
        assert limits.incomplete_bytes_max > limits.message_bytes_max >= 256 << 20
