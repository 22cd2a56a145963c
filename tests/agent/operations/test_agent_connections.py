"""A device tells an agent's end from a client that connects for each heartbeat, with real clients."""

import asyncio
import shutil
import socket
import subprocess
from contextlib import suppress

import aiomqtt
import paho.mqtt.client
import paho.mqtt.publish
import pytest

import flockmq
from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_agent.operations.agents import LocalAgents
from tests.support.program import output_of
from tests.support.waiting import until

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
HEARTBEAT, GOODBYE = (f"local/flockmq/agent/driver/{verb}" for verb in ("heartbeat", "goodbye"))


async def aiomqtt_raises(port, *, subscribes=True, heartbeats=1, says_goodbye=False):
    """aiomqtt sends DISCONNECT although an exception ends the program."""
    with suppress(ZeroDivisionError):
        async with aiomqtt.Client(HOST, port) as client:
            if subscribes:
                await client.subscribe("results")
            for _ in range(heartbeats):
                await client.publish(HEARTBEAT, "60", qos=1)
            if says_goodbye:
                await client.publish(GOODBYE, qos=1)
            raise ZeroDivisionError


def paho_is_killed(port, will=""):
    client = paho.mqtt.client.Client(paho.mqtt.client.CallbackAPIVersion.VERSION2)
    if will:
        client.will_set(will, "offline")
    client.connect(HOST, port)
    message = client.publish(HEARTBEAT, "60", qos=1)
    while not message.is_published():
        client.loop()
    client.socket().shutdown(socket.SHUT_RDWR)
    client.socket().close()


def paho_connects_for_each_step(port):
    paho.mqtt.publish.multiple([(HEARTBEAT, "60", 1), ("pose", "1", 1)], HOST, port)


def mosquitto_pub(port):
    if not shutil.which("mosquitto_pub"):
        pytest.skip("needs mosquitto_pub")
    subprocess.run(
        ["mosquitto_pub", "-h", HOST, "-p", str(port), "-t", HEARTBEAT, "-m", "60"], check=True
    )


def flockmq_pub(port):
    output_of("pub", "-p", port, HEARTBEAT, "60")


def program_raises(port):
    with suppress(ZeroDivisionError), flockmq.connect(f"{HOST}:{port}") as fleet:
        fleet.heartbeat("driver", timeout_s=60)
        raise ZeroDivisionError


def in_thread(life, **options):
    return lambda port: asyncio.to_thread(life, port, **options)


LIVES = {
    "aiomqtt": (aiomqtt_raises, True),
    "only publishes": (lambda port: aiomqtt_raises(port, subscribes=False, heartbeats=2), True),
    "paho": (in_thread(paho_is_killed), True),
    "paho with a will": (in_thread(paho_is_killed, will="state"), True),
    "flockmq.connect": (in_thread(program_raises), True),
    "goodbye": (lambda port: aiomqtt_raises(port, says_goodbye=True), False),
    "goodbye as will": (in_thread(paho_is_killed, will=GOODBYE), False),
    "paho for each step": (in_thread(paho_connects_for_each_step), False),
    "mosquitto_pub": (in_thread(mosquitto_pub), False),
    "flockmq pub": (in_thread(flockmq_pub), False),
}


@pytest.mark.long_cases
@pytest.mark.parametrize(("life", "is_crash"), LIVES.values(), ids=LIVES)
async def test_only_an_agent_that_ends_without_a_goodbye_crashes(tmp_path, life, is_crash):
    (path := tmp_path / "device.toml").write_text('device = "a"\n[broker]\nport = 0\n')
    async with Device(load(path)) as device:

        def problems():
            return [each.what for each in device._parts.require(LocalAgents).problems()]

        for _ in range(6):
            await life(device.node.port)
        if is_crash:
            await until(lambda: problems() == ["the agent driver keeps crashing"], "the problem")
        else:
            async with aiomqtt.Client(HOST, device.node.port):  # earlier connections have ended
                assert problems() == []


async def subscriber_raises(port, topic_filter, *, subscribes_first):
    with suppress(ZeroDivisionError):
        async with aiomqtt.Client(HOST, port, protocol=aiomqtt.ProtocolVersion.V5) as client:
            steps = [client.publish(HEARTBEAT, "60", qos=1), client.subscribe(topic_filter)]
            for step in reversed(steps) if subscribes_first else steps:
                await step
            await client.unsubscribe(topic_filter)
            raise ZeroDivisionError


async def two_connections_raise(port, topic_filter):
    with suppress(ZeroDivisionError):
        async with aiomqtt.Client(HOST, port) as reader:
            await reader.subscribe(topic_filter)
            await aiomqtt_raises(port, subscribes=False, heartbeats=2)
            raise ZeroDivisionError


def reading_program_raises(port, read):
    with suppress(ZeroDivisionError), flockmq.connect(f"{HOST}:{port}") as fleet:
        read(fleet)
        fleet.heartbeat("driver", timeout_s=60)
        raise ZeroDivisionError


def subscriber(topic_filter, *, subscribes_first=True):
    return lambda port: subscriber_raises(port, topic_filter, subscribes_first=subscribes_first)


def program(read):
    return in_thread(reading_program_raises, read=read)


RESULTS = "flock/v1/home/inference/a/drive"
READERS = {
    "results": (subscriber(RESULTS), True),
    "results, after the heartbeat": (subscriber(RESULTS, subscribes_first=False), True),
    "work queue": (subscriber(f"$share/drivers/{RESULTS}"), True),
    "the device's name": (subscriber("local/flockmq/device"), False),
    "another work queue": (subscriber("$share/loggers/jobs/#"), False),
    "results on a second connection": (lambda port: two_connections_raise(port, RESULTS), True),
    "jobs on a second connection": (lambda port: two_connections_raise(port, "jobs/#"), False),
    "program with readings": (program(lambda fleet: fleet.readings), False),
    "program with changed counts": (program(lambda fleet: fleet.changes("count").close()), False),
    "program with changed results": (program(lambda fleet: fleet.changes("result").close()), True),
    "program with all changes": (program(lambda fleet: fleet.changes().close()), True),
    "program with results": (program(lambda fleet: fleet.messages(RESULTS).close()), True),
    "program with the world": (program(lambda fleet: fleet.snapshot()), True),
    "program with jobs": (program(lambda fleet: fleet.messages("jobs/#").close()), False),
}


@pytest.mark.long_cases
@pytest.mark.parametrize(("life", "is_blamed"), READERS.values(), ids=READERS)
async def test_only_a_reader_of_the_model_fails_its_version(tmp_path, life, is_blamed):
    (path := tmp_path / "device.toml").write_text('device = "a"\n[broker]\nport = 0\n')
    async with Device(load(path)) as device:
        agents = device._parts.require(LocalAgents)
        await life(device.node.port)
        judge = agents.watch_living("drive")
        for _ in range(4):
            await life(device.node.port)
        await until(lambda: list(agents.problems()), "the crashes")
        await until(lambda: bool(judge(0).failure) == is_blamed, "the verdict")
        assert not judge(0).is_open
