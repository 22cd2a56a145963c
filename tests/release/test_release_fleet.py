"""Release 0.1.0 together with this version: a program, a state folder, and devices in one mesh.

The release is taken from the repository's history, and the tests that need it are skipped where there is none.
"""

import asyncio
import os
import subprocess
import sys
import time
from queue import Queue
from threading import Event

import paho.mqtt.client as mqtt
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

import flockmq
from tests.support.paths import DATA, ROOT
from tests.support.program import device, device_toml, output_of, started
from tests.support.releases import environment
from tests.support.waiting import DEADLINE_S, until

PROGRAM = DATA / "release-0.1.0" / "program.py"
PRINTS = """\
kitchen home/lamp b'on' 1 True
b'"21"'
True True
{} b'on'
True
['crate']
1
(16, 0, 1, 0) ['full-row'] 30000
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """Return an environment in which Python imports release 0.1.0."""
    return environment("0.1.0", tmp_path_factory.mktemp("release"))


@pytest.mark.slow
def test_program_for_the_release_prints_the_same(tmp_path):
    done = subprocess.run(
        [sys.executable, "-P", PROGRAM],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.stdout, done.stderr) == (PRINTS, "")


@pytest.mark.slow
def test_device_of_the_release_joins_the_mesh_and_its_state_is_restored(release, tmp_path):
    command = ["broker", "--name", "old", "--port", "0", "--state", tmp_path / "state"]
    program = [sys.executable, "-P", "-m", "agent.cli", *map(str, command)]

    async def exchange(port):
        near = flockmq.Neighbour("old", "127.0.0.1", port)
        async with (
            flockmq.Node("middle", port=0, neighbours=[near]) as middle,
            flockmq.Node(
                "new", port=0, neighbours=[flockmq.Neighbour("middle", "127.0.0.1", middle.port)]
            ) as new,
        ):
            await new.publish("home/lamp", b"on", qos=1, retained=True)
            client = await asyncio.create_subprocess_exec(
                sys.executable, "-c", CLIENT, str(port), stdout=asyncio.subprocess.PIPE
            )
            stream = new.messages("home/door")
            assert (await anext(stream)).origin == "old"
            received, _ = await client.communicate()
            assert received == b"on\n"

    with started(program, env=release, cwd=tmp_path) as process:
        port = int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
        asyncio.run(exchange(port))
        output_of("pub", "-p", port, "cellar", "x", "-r")  # falls back to MQTT 3.1.1
        assert '"payload":"x"' in output_of("sub", "-p", port, "cellar", "-C", "1", "--json")
        process.kill()
        process.wait()

    async def restore():
        async with flockmq.Node("old", port=0, state=tmp_path / "state") as node:
            return {m.topic: m.payload async for m in _first(node.messages("home/#"), 2)}

    assert asyncio.run(restore()) == {"home/lamp": b"on", "home/door": b"open"}


def paho(port, client_id, *, protocol=mqtt.MQTTv311, clean_start=True, **options):
    """Return a connected client, and the queue of what it receives."""
    client = mqtt.Client(
        mqtt.CallbackAPIVersion.VERSION2, client_id=client_id, protocol=protocol, **options
    )
    received = Queue()
    client.on_message = lambda _, __, message: received.put(message.payload)
    client.connect_timeout = DEADLINE_S
    if protocol == mqtt.MQTTv5:
        client.connect("127.0.0.1", port, clean_start=clean_start)
    else:
        client.connect("127.0.0.1", port)
    client.loop_start()
    return client, received


def subscribe(client, topic_filter):
    done = Event()
    client.on_subscribe = lambda *_: done.set()
    client.subscribe(topic_filter, 1)
    assert done.wait(DEADLINE_S)


def publish(client, topic, payloads):
    for payload in payloads:
        client.publish(topic, payload, qos=1).wait_for_publish(DEADLINE_S)


@pytest.mark.slow
async def test_session_that_the_release_stored_goes_on_in_either_version(release, tmp_path):
    state = tmp_path / "state"
    command = ["broker", "--name", "old", "--port", "0", "--state", str(state)]
    with started(
        [sys.executable, "-P", "-m", "agent.cli", *command], env=release, cwd=tmp_path
    ) as process:
        port = int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
        away, _ = paho(port, "away", clean_session=False)
        subscribe(away, "news")
        away.disconnect()
        away.loop_stop()
        publisher, _ = paho(port, "publisher")
        publish(publisher, "news", ["1", "2"])
        process.kill()
        process.wait()

    def come_back(port):
        old, received = paho(port, "away", clean_session=False)
        assert [received.get(timeout=DEADLINE_S) for _ in range(2)] == [b"1", b"2"]
        old.disconnect()
        old.loop_stop()
        publisher, _ = paho(port, "publisher")
        publish(publisher, "news", ["3"])
        new, received = paho(port, "away", protocol=mqtt.MQTTv5, clean_start=False)
        assert received.get(timeout=DEADLINE_S) == b"3"
        new.disconnect()
        new.loop_stop()

    async with flockmq.Node("old", port=0, state=state) as node:
        await asyncio.to_thread(come_back, node.port)


@pytest.mark.slow
def test_session_that_was_used_under_the_release_does_not_expire(release, tmp_path):
    """This version ran before, and the session was to expire after a second then."""
    state = tmp_path / "state"
    command = ["broker", "--name", "old", "--port", "0", "--state", str(state)]

    async def run(use, after_s=0.0):
        async with flockmq.Node("old", port=0, state=state) as node:
            due_s = time.monotonic() + after_s
            await until(lambda: time.monotonic() > due_s, "the time to return")
            await asyncio.to_thread(use, node.port)

    def use_mqtt5(port):
        expiry = Properties(PacketTypes.CONNECT)
        expiry.SessionExpiryInterval = 1
        new = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id="away", protocol=mqtt.MQTTv5)
        new.connect_timeout = DEADLINE_S
        new.connect("127.0.0.1", port, clean_start=False, properties=expiry)
        new.loop_start()
        subscribe(new, "news")
        new.disconnect()
        new.loop_stop()

    def come_back(port):
        publisher, _ = paho(port, "publisher")
        publish(publisher, "news", ["1"])
        _, received = paho(port, "away", clean_session=False)
        assert received.get(timeout=DEADLINE_S) == b"1"

    asyncio.run(run(use_mqtt5))
    with started(
        [sys.executable, "-P", "-m", "agent.cli", *command], env=release, cwd=tmp_path
    ) as process:
        port = int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
        old, _ = paho(port, "away", clean_session=False)
        subscribe(old, "news")
        old.disconnect()
        old.loop_stop()
    asyncio.run(run(come_back, after_s=1.5))


@pytest.mark.slow
async def test_messages_of_the_release_are_shared_out(release, tmp_path):
    command = ["broker", "--name", "old", "--port", "0", "--state", str(tmp_path / "state")]

    async def story(port):
        near = flockmq.Neighbour("old", "127.0.0.1", port)
        async with flockmq.Node("a", port=0, neighbours=[near]) as a:
            beside = flockmq.Neighbour("a", "127.0.0.1", a.port)
            async with flockmq.Node("b", port=0, neighbours=[beside]) as b:
                await asyncio.to_thread(share, port, a.port, b.port)

    def share(old, a, b):
        publisher, _ = paho(old, "publisher")
        one, shared = paho(a, "one")
        other, _ = paho(b, "other", protocol=mqtt.MQTTv5)
        other.on_message = one.on_message
        for worker in (one, other):
            subscribe(worker, "$share/g/jobs")
        everything, received = paho(b, "everything")
        subscribe(everything, "jobs")
        jobs = [b"%d" % number for number in range(20)]
        publish(publisher, "jobs", jobs)
        assert [received.get(timeout=DEADLINE_S) for _ in jobs] == jobs
        assert sorted(shared.get(timeout=DEADLINE_S) for _ in jobs) == sorted(jobs)

    with started(
        [sys.executable, "-P", "-m", "agent.cli", *command], env=release, cwd=tmp_path
    ) as process:
        port = int(process.stdout.readline().partition("127.0.0.1:")[2].partition(";")[0])
        await story(port)


async def _first(stream, count):
    for _ in range(count):
        yield await anext(stream)


CLIENT = """
import sys, paho.mqtt.client as mqtt
client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
def on_message(client, data, message):
    print(message.payload.decode(), flush=True)
    client.publish("home/door", "open", qos=1, retain=True)
def on_publish(client, data, mid, reason, properties):
    client.disconnect()
client.on_message, client.on_publish = on_message, on_publish
client.connect_timeout = 60
client.connect("127.0.0.1", int(sys.argv[1]))
client.subscribe("home/lamp", 1)
client.loop_forever()
"""


@pytest.mark.slow
def test_device_of_the_release_runs_the_whole_of_a_model_in_stages(release, tmp_path):
    config = device_toml(tmp_path, '[model]\nunsigned = true\noptions = { junction = "j-1-1" }\n')
    with device(config, env=release, cwd=tmp_path) as (_, port, _):
        publish = ("model", "publish", "forecaster-2", "-p", port, "--no-upload", "--wait", "1")
        assert "1 device running it" in output_of(*publish)
