"""Which receivers get another device's message before its commit."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_broker.mqtt import packets
from tests.broker.node.clients import session
from tests.broker.node.fleet import chain
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

OBSTACLE = "flock/v1/home/obstacle/a/person"
TRACKED = b'{"ttl_ms":2000,"tracked":true}'


@pytest.fixture
async def pair(tmp_path):
    """Two neighbours. `steps` has the commits of `b`, and its deliveries to a world and a program."""
    async with chain(tmp_path) as (a, b, _):
        await asyncio.sleep(3.3)
        steps, commit = [], b._commits.commit
        b.subscribe(lambda _: steps.append("world"), waits_for_disk=False)
        b.subscribe(lambda _: steps.append("program"))
        b._commits.commit = lambda *what, **how: steps.append("commit") or commit(*what, **how)
        yield SimpleNamespace(a=a, b=b, steps=steps)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("topic", "options", "clean", "order"),
    [
        ("order", {"qos": 1}, True, "client world commit program"),
        ("order", {"qos": 1}, False, "world commit client program"),
        (OBSTACLE, {}, True, "client world commit program"),
        (OBSTACLE, {}, False, "world commit client program"),
        ("order", {"qos": 2}, True, "commit client world program"),
        ("order", {"qos": 1, "retained": True}, True, "commit client world program"),
    ],
)
async def test_only_clean_sessions_and_the_world_precede_the_commit(
    pair, topic, options, clean, order
):
    async with session(pair.b, clean=clean, present=0) as client:
        client.send(packets.encode_subscribe(1, [(topic, 2)]))
        await asyncio.sleep(0.21)
        transport = pair.b.clients.sessions["s"].output._transport
        transport.write = lambda _: pair.steps.append("client")
        pair.steps.clear()
        pair.a.publish_nowait(topic, TRACKED, **options)
        await asyncio.sleep(0.005)
        assert pair.steps[:4] == order.split()


async def test_answer_of_the_world_at_qos_2_is_stored_before_it_is_sent(pair):
    def answer(_):
        pair.b.publish_nowait("answer", b"1", qos=2)

    pair.b.subscribe(answer, prefixes=("order",), waits_for_disk=False)
    pair.a.subscribe((answers := []).extend, prefixes=("answer",))
    send_frames = pair.b.links.send_frames
    pair.b.links.send_frames = lambda now_ns: pair.steps.append("send") or send_frames(now_ns)
    pair.a.publish_nowait("order", b"1", qos=1)
    await asyncio.sleep(0.005)
    assert pair.steps[:4] == ["send", "world", "commit", "send"]
    assert len(answers) == 1


async def test_program_gets_no_command_ahead_of_an_earlier_message_on_its_topic(pair):
    pair.b.subscribe((got := []).extend, prefixes=("speed",))
    pair.a.publish_nowait("speed", b"1", qos=1)
    pair.a.send_now()
    pair.a.leased_topics.publish("speed", b"0", 500, b"0")
    pair.a.send_now()
    await until(lambda: len(got) == 2, "both messages")
    assert [each.payload for each in got] == [b"1", b"0"]


async def test_task_that_the_world_wakes_can_wait_for_the_commit(pair):
    woken = asyncio.Event()
    pair.b.subscribe(lambda _: woken.set(), waits_for_disk=False)
    pair.a.publish_nowait(OBSTACLE, TRACKED)
    await woken.wait()
    assert pair.steps == ["world"]
    await pair.b.wait_while_stalled()
    assert pair.steps == ["world", "commit", "program"]
