"""A fast publisher waits for a cursor that reads, and not for one that does not; on virtual time."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from flockmq.testing import until
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.storage.delivery_log.back_pressure import (
    POLL_S,
    STALLED_S,
    WAIT_S_MAX,
    PublisherThrottle,
)
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.server.clients.harness import client
from tests.broker.storage.delivery_log.logs import numbered

LOG_BYTES = 2_000_000
COUNT, SIZE = 200, 100_000
"""Twice what a session's queue and the log hold together."""


@contextlib.asynccontextmanager
async def small_node(folder):
    node = BrokerNode(
        "a", Store(folder, log_bytes_max=LOG_BYTES), port=0, durability=Durability.PROCESS
    )
    await node.start()
    try:
        async with client(SimpleNamespace(port=node.port, broker=node), "all") as subscriber:
            await subscriber.subscribe("t", 1)
            yield node, subscriber
    finally:
        await node.stop()


async def as_program(node):
    for number in range(COUNT):
        await node.publish("t", numbered(number, SIZE), qos=1)


async def as_client(node):
    async with client(SimpleNamespace(port=node.port, broker=node), "fast") as raw:
        for number in range(COUNT):
            raw.send(packets.encode_publish("t", numbered(number, SIZE), 1, packet_id=1))
            await raw.expect(packets.PUBACK)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("publish", [as_program, as_client])
@pytest.mark.virtual_time
async def test_slow_subscriber_loses_nothing_to_a_fast_publisher(tmp_path, publish):
    async with small_node(tmp_path) as (node, subscriber):
        publishing = asyncio.create_task(publish(node))
        for number in range(COUNT):
            assert await subscriber.take(1) == [numbered(number, SIZE)]
            await asyncio.sleep(0.1)
        await publishing
        assert node.clients.log.losses == []


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_subscriber_that_never_reads_stops_no_publisher(tmp_path):
    async with small_node(tmp_path) as (node, _):
        log = node.clients.log
        await as_client(node)
        node.publish_nowait("t", b"later", qos=1)
        await node.committed()
        assert not log.throttle.topics
        await until(lambda: log.losses, "a full log")
        assert [(each.name, each.cause) for each in log.losses] == [("all", LossCause.LOG_FULL)]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_publishers_on_other_topics_do_not_wait(tmp_path):
    async with small_node(tmp_path) as (node, _):
        pace, loop = node.clients.log.throttle, asyncio.get_running_loop()
        async with client(SimpleNamespace(port=node.port, broker=node), "lamp") as raw:
            publishing = asyncio.create_task(as_program(node))
            await asyncio.sleep(3)  # at first all wait once, since its queue is full
            await until(lambda: pace.topics, "a wait")
            start_s = loop.time()
            for _ in range(2):
                raw.send(packets.encode_publish("lamp", b"on", 1, packet_id=1))
                await raw.expect(packets.PUBACK)
                await node.publish("lamp", b"off", qos=1)
            assert loop.time() - start_s < WAIT_S_MAX
            publishing.cancel()


class Behind:
    """A cursor with a backlog."""

    waiting_bytes = LOG_BYTES // 2


@pytest.mark.virtual_time
async def test_cursor_that_catches_up_holds_up_nobody_and_one_that_stops_not_for_long():
    pace, cursor = PublisherThrottle(lambda: LOG_BYTES), Behind()
    pace.on_read(cursor, 0)
    cursor.waiting_bytes += 1_000
    pace.on_published([cursor], "t", SIZE)
    assert not pace.topics
    cursor.waiting_bytes += LOG_BYTES // 10
    for _ in range(int(STALLED_S / WAIT_S_MAX)):
        pace.on_published([cursor], "t", SIZE)
        assert pace.topics == {"t"}
        await asyncio.sleep(WAIT_S_MAX + 3 * POLL_S)
        assert not pace.topics
    pace.on_published([cursor], "t", SIZE)
    assert not pace.topics


@pytest.mark.virtual_time
async def test_modest_publisher_does_not_wait_for_what_other_devices_send():
    pace, cursor = PublisherThrottle(lambda: LOG_BYTES), Behind()
    for _ in range(1_000):
        pace.on_read(cursor, 1_000)
        cursor.waiting_bytes += 500
        pace.on_published([cursor], "t", 100)
        assert not pace.topics
    pace.on_published([cursor], "t", SIZE)
    assert pace.topics == {"t"}
