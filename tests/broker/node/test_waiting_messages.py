"""A message that has waited for its device is as old as that wait."""

import asyncio
import socket
import time
from types import SimpleNamespace

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_broker.base.errors import Refused
from flockmq_broker.base.runtime.read_delay import STALL_NS, ReadDelay
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mqtt.packets import PUBACK, encode_publish
from tests.broker.node.fleet import chain
from tests.broker.server.clients.harness import client

SCAN, POSE = "local/flockmq/scan/lidar", "flock/v1/home/sensor/a/pose"


def made_at(node, *topics):
    made = {}
    node.subscribe(
        lambda batch: made.update({m.payload: m.published_ns for m in batch}), prefixes=topics
    )
    return made


async def test_scan_behind_a_refused_picture_counts_from_the_refusal(tmp_path):
    async with chain(tmp_path, "a") as (node,), client(SimpleNamespace(broker=node)) as detector:
        made, refused_ns = made_at(node, SCAN), []
        publisher = node.clients.router.publisher
        ingress = publisher._ingress

        def refuse_at_first(topic, *arguments, **options):
            if topic == "picture" and len(refused_ns) < 4:
                refused_ns.append(time.monotonic_ns())
                raise Refused
            return ingress.client_publish(topic, *arguments, **options)

        publisher._ingress = SimpleNamespace(client_publish=refuse_at_first)
        detector.send(encode_publish("picture", b"jpeg", 1, packet_id=1))
        await until(lambda: refused_ns, "the refusal")
        detector.send(encode_publish(SCAN, b"person", 0))
        await detector.expect(PUBACK)
        await until(lambda: made, "the scan")
        assert 0 < made[b"person"] < refused_ns[1]


@pytest.mark.virtual_time
async def test_age_of_a_pose_includes_its_wait_on_all_devices():
    async with LocalFleet("a", "b") as fleet:
        node, since_ns = fleet["a"]._node, time.monotonic_ns() - 800 * MS
        made = [made_at(fleet[name]._node, POSE) for name in "ab"]
        node.ingress.client_publish(POSE, b"old", 0, retained=False, since_ns=since_ns)
        node.ingress.client_publish(POSE, b"new", 0, retained=False)
        await until(lambda: all(len(each) == 2 for each in made), "both poses")
        for each in made:
            assert each[b"old"] <= since_ns < each[b"new"] - 700 * MS


@pytest.mark.virtual_time
async def test_read_pause_adds_to_message_age_until_the_client_has_caught_up():
    delay, (ours, theirs) = ReadDelay(), socket.socketpair()

    def read():
        ours.recv(1)
        delay.before_packets(ours.fileno())
        delay.after_packets(ours.fileno(), has_rest=False)
        return delay.since_ns

    with ours, theirs:
        paused_ns = time.monotonic_ns()
        delay.on_paused()
        await asyncio.sleep(4)
        delay.on_resumed()
        theirs.send(b"1")
        assert read() == paused_ns
        theirs.send(b"23")
        assert read() == paused_ns, "the socket was empty, but the client may have more"
        await asyncio.sleep(2)
        assert read() == paused_ns, "this was in the socket"
        theirs.send(b"4")
        assert read() == 0


def test_data_that_waited_during_a_stall_counts_from_its_arrival():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        theirs = socket.create_connection(listener.getsockname())
        ours, _ = listener.accept()
    with ours, theirs:
        theirs.send(b"scan")
        ours.recv(4)
        arrived_ns, delay = time.monotonic_ns(), ReadDelay()
        time.sleep(2 * STALL_NS / 1e9)  # the stall
        delay.before_packets(ours.fileno())
        assert 0 < delay.since_ns < arrived_ns + STALL_NS
