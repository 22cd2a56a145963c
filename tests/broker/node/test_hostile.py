"""The link to a neighbour that misbehaves is closed, and `flockmq status` says why."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from flockmq.cli.commands.status.report import status
from flockmq.cli.connection.connect import Target
from flockmq_agent.contract.local_topics import NODE_TOPIC
from flockmq_agent.core.reports.builder import node_report
from flockmq_broker.mesh.limits import WORK_MAX, WORK_REQUEST
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import BundleRequest, Hello, Ping, encode_control
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.mqtt import packets
from tests.broker.node.fleet import Listener, chain
from tests.broker.server.clients.harness import RawClient
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


@asynccontextmanager
async def neighbour(node, name="h"):
    """Connect as a neighbour, packet by packet."""
    raw = RawClient(*await asyncio.open_connection("127.0.0.1", node.port))
    try:
        raw.send(packets.encode_connect(f"mesh-{name}", 30))
        await raw.expect(packets.CONNACK)
        raw.send(packets.encode_subscribe(1, [(f"mesh/v1/{name}/{node.device}", 0)]))
        await raw.expect(packets.SUBACK)
        yield raw
    finally:
        raw.writer.close()


def frames(node, *records):
    topic = packets.string_field(f"mesh/v1/{node.device}/h")
    return packets.publish_frames(topic, [frame.encode_frame([record]) for record in records])


async def shown(node, capsys):
    """Return what `flockmq status` prints for a node."""
    report = json.dumps(node_report(node.statistics(), 1.0)).encode()
    await node.publish(NODE_TOPIC, report, retained=True)
    capsys.readouterr()
    await status(Target("127.0.0.1", node.port), as_json=False)
    return capsys.readouterr().out


HELLO = encode_control(Hello(1, "h", 1, 0, 1, True, release=RELEASE))
WANT = encode_control(BundleRequest([("b", 5, 0, 0, 2**31, 1)] * 500))
# Pings use up most of the work budget. Bundle requests take so long that a busy machine renews the budget in between.
PINGS = [encode_control(Ping(0, 0, 0))] * (WORK_MAX // WORK_REQUEST - 10)
ATTACKS = {
    "too many bad frames, the last: record 2 does not decode": [
        HELLO, *[frame.encode_record(frame.PING, b"\x91" * 50_000)] * 8
    ],
    "too many bad frames, the last: too many bundle requests": [
        HELLO, *PINGS, *[WANT] * 40
    ],
    "hello from 'x' with protocol 1, expected 'h' and 1": [
        encode_control(Hello(1, "x", 1, 0, 1, True, release=RELEASE))
    ],
    "silent for 5000 ms": [HELLO],
    "silent for 5000 ms from the start; is it a flockmq device?": [],
}  # fmt: skip


@pytest.mark.slow_cases
@pytest.mark.parametrize("reason", ATTACKS)
async def test_misbehaving_neighbour_is_dropped_and_status_says_why(tmp_path, capsys, reason):
    async with chain(tmp_path, "b") as (node,):
        for number in range(100):
            node.publish_nowait("t", b"%d" % number, qos=1)
            await asyncio.sleep(0)  # so that each has a bundle of its own
        async with neighbour(node) as raw:
            raw.send(frames(node, *ATTACKS[reason]))
            await until(lambda: node.statistics().closed_links, "the end of the link")
            await raw.closed()
        assert not node.statistics().mesh.peers
        text = await shown(node, capsys)
        assert f": link to h closed: {reason}" in text


@pytest.mark.slow
async def test_messages_of_a_good_neighbour_arrive_while_another_is_dropped(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        received = Listener(b)
        for number in range(30):
            async with neighbour(b) as raw:
                raw.send(
                    frames(
                        b,
                        HELLO,
                        *[frame.encode_record(frame.BUNDLE_REQUEST, b"\x91" * 9_000)] * 9,
                    )
                )
                await a.publish("t", b"%d" % number, qos=1)
                await raw.closed()
        await until(lambda: len(received.payloads("t")) >= 30, "all")
        assert received.payloads("t") == [b"%d" % number for number in range(30)]
        assert b.statistics().mesh.counters["links_closed"] == 30
