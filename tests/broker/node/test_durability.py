"""When a publish is acknowledged: after the disk has synced, or once the kernel has it."""

import asyncio
import io
import threading
import time
from itertools import pairwise

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.commits import SYNC_S, Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.fleet import Listener, established
from tests.support.power import Disk, FullDisk
from tests.support.waiting import DEADLINE_S, until

CONNECT = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01x"
CONNACK = b"\x20\x02\x00\x00"


def publish_packet(packet_id):
    body = b"\x00\x01t" + packet_id.to_bytes(2, "big") + b"payload"
    return bytes([0x32, len(body)]) + body


async def connected(node, name):
    """Connect an MQTT client."""
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    body = CONNECT[2:-3] + len(name).to_bytes(2, "big") + name.encode()
    writer.write(bytes([0x10, len(body)]) + body)
    assert await reader.readexactly(4) == CONNACK
    return reader, writer


class SlowDisk(Store):
    """A store whose syncs take as long as the test decides, and may fail."""

    def __init__(self, directory):
        super().__init__(directory)
        self.free = threading.Event()
        self.free.set()
        self.failing = False
        self.began = 0
        self.is_syncing = False

    def start_sync(self, kernel):
        return False  # so that a thread calls `sync`

    def sync(self):
        self.began += 1
        self.is_syncing = True
        assert self.free.wait(DEADLINE_S)
        self.is_syncing = False
        if self.failing:
            raise StoreFailed("the disk cannot be synced: no such luck")
        super().sync()


async def started(name, store, *, neighbours=(), **options):
    to = [Neighbour(node.device, "127.0.0.1", node.port) for node in neighbours]
    node = BrokerNode(name, store, port=0, neighbours=to, seed=1, **options)
    await node.start()
    return node


async def test_only_acknowledgements_wait_for_the_disk(tmp_path):
    disk = SlowDisk(tmp_path / "a")
    b = await started("b", Store(tmp_path / "b"))
    a = await started("a", disk, neighbours=[b])
    await until(lambda: established(a) == {"b"} and established(b) == {"a"}, "a link")
    here, there = Listener(a), Listener(b)
    disk.free.clear()
    publish = asyncio.ensure_future(a.publish("t", b"x", qos=1))
    reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
    writer.write(CONNECT + publish_packet(7))
    assert await reader.readexactly(4) == CONNACK
    await until(lambda: there.payloads("t") == [b"x", b"payload"], "delivery elsewhere")
    assert here.payloads("t") == [b"x", b"payload"]
    puback = asyncio.ensure_future(reader.readexactly(4))
    await asyncio.sleep(0)
    assert not publish.done()
    assert not puback.done()
    disk.free.set()
    await publish
    assert await asyncio.wait_for(puback, DEADLINE_S) == b"\x40\x02\x00\x07"
    writer.close()
    await a.stop()
    await b.stop()


@pytest.mark.slow
async def test_clients_get_messages_while_all_disks_sync(tmp_path):
    """Each sync of the first device takes 20 ms, and ends only when the subscriber has the messages before it."""

    disks = [SlowDisk(tmp_path / name) for name in "abc"]
    c = await started("c", disks[2])
    b = await started("b", disks[1], neighbours=[c])
    a = await started("a", disks[0], neighbours=[b])
    await until(lambda: established(b) == {"a", "c"}, "the links")
    await until(lambda: not (a.joining or c.joining), "the mesh")
    subscribers = [await connected(node, "reader") for node in (a, c)]
    for reader, writer in subscribers:
        writer.write(b"\x82\x06\x00\x01\x00\x01t\x01")
        assert await reader.readexactly(5) == b"\x90\x03\x00\x01\x01"
    reader, writer = await connected(a, "writer")
    for number in range(1, 6):
        for disk in disks:
            disk.free.clear()
        # The second message is committed during a sync.
        for packet_id in (2 * number, 2 * number + 1):
            writer.write(publish_packet(packet_id))
            for subscriber, acknowledging in subscribers:
                got = await asyncio.wait_for(subscriber.readexactly(14), DEADLINE_S)
                assert got[2:5] + got[7:] == b"\x00\x01tpayload"
                acknowledging.write(b"\x40\x02" + got[5:7])
            await until(lambda: disks[0].is_syncing, "the sync")
        puback = asyncio.ensure_future(reader.readexactly(8))
        await asyncio.sleep(0.02)
        assert not puback.done()
        for disk in disks:
            disk.free.set()
        both = b"".join(b"\x40\x02\x00" + bytes([2 * number + more]) for more in (0, 1))
        assert await asyncio.wait_for(puback, DEADLINE_S) == both
    for _, each in (*subscribers, (reader, writer)):
        each.close()
    for node in (a, b, c):
        await node.stop()


async def test_one_sync_covers_everything_since_the_last_one(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk)
    disk.free.clear()
    publishes = [asyncio.ensure_future(a.publish("t", b"first", qos=1))]
    await until(lambda: disk.began == 1, "the first sync")
    for number in range(50):
        publishes.append(asyncio.ensure_future(a.publish("t", b"%d" % number, qos=1)))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    commits = a.statistics().commits
    disk.free.set()
    await asyncio.gather(*publishes)
    assert commits > 20
    assert disk.began == a.statistics().syncs == 2
    await a.stop()


async def test_with_process_durability_nothing_waits_for_the_disk(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk, durability=Durability.PROCESS)
    disk.free.clear()
    await a.publish("t", b"x", qos=1)
    assert disk.began == 0
    await a.stop()


async def test_own_obstacles_and_counts_are_synced_only_for_somebody_who_waits(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk)
    for topic in ("obstacle/a/1", "count/a/obstacles", "landmark/1"):
        a.publish_nowait(f"flock/v1/home/{topic}", b"{}")
        await a._turn.ended()
    await until(lambda: a._commits.acknowledged == a._commits.turn, "the commit of the tick")
    assert disk.began == 0
    await a.committed()
    assert disk.began == 1
    a.ingress.client_publish("flock/v1/home/obstacle/a/2", b"{}", 1, retained=False)
    await until(lambda: disk.began == 2, "the sync for the client")
    a.publish_nowait("flock/v1/home/count/a/obstacles", b"{}")
    a.publish_nowait("order", b"go", qos=1)
    await until(lambda: disk.began == 3, "the sync for the order in the count's bundle")
    await a.stop()


async def test_messages_that_need_no_disk_are_acknowledged_at_once(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk)
    disk.free.clear()
    await a.publish("t", b"fresh", qos=0)
    await a.publish("local/t", b"stays", qos=1)
    assert disk.began == 0
    disk.free.set()
    await a.stop()


async def test_failed_sync_acknowledges_nothing_until_the_next_one_succeeds(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk)
    disk.failing = True
    with pytest.raises(StoreFailed, match="no such luck"):
        await a.publish("t", b"x", qos=1)
    reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
    writer.write(CONNECT)
    assert await reader.readexactly(4) == CONNACK
    writer.write(publish_packet(7))
    await until(lambda: a.statistics().syncs_failed > 1, "the attempt")
    puback = asyncio.ensure_future(reader.readexactly(4))
    with pytest.raises(StoreFailed, match="no such luck"):
        await a.publish("t", b"x", qos=1)
    assert "no such luck" in a.statistics().last_problem
    assert not puback.done()
    disk.failing = False
    await a.publish("t", b"y", qos=1)
    assert await asyncio.wait_for(puback, DEADLINE_S) == b"\x40\x02\x00\x07"
    writer.close()
    await a.stop()


async def test_sync_without_a_free_thread_is_reported_and_retried(tmp_path, monkeypatch):
    node = await started("a", SlowDisk(tmp_path / "a"))

    def no_thread(thread):
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr("threading.Thread.start", no_thread)
        with pytest.raises(StoreFailed, match="new thread"):
            await node.publish("t", b"x", qos=1)
    await node.publish("t", b"y", qos=1)
    await node.stop()


async def test_stopping_makes_everything_durable_and_releases_waiters(tmp_path):
    disk = SlowDisk(tmp_path)
    a = await started("a", disk)
    disk.free.clear()
    publish = asyncio.ensure_future(a.publish("t", b"x", qos=1))
    await until(lambda: disk.began == 1, "the sync")
    disk.free.set()
    await a.stop()
    await publish


async def test_changes_since_a_start_on_a_full_disk_are_stored_if_it_has_room_at_the_stop(
    tmp_path, monkeypatch
):
    await (await started("a", Store(tmp_path))).stop()
    disk = FullDisk(monkeypatch, tmp_path)
    disk.room = 0
    node = await started("a", Store(tmp_path))
    node.publish_nowait("t", b"value", qos=1, retained=True)
    with pytest.raises(StoreFailed):
        await node.committed()
    disk.room = None
    await node.stop()
    node = await started("a", Store(tmp_path))
    assert node.retained_value("t") == b"value"
    await node.stop()


@pytest.mark.parametrize("durability", Durability)
async def test_acknowledged_messages_survive_a_power_cut_as_configured(
    tmp_path, monkeypatch, durability
):
    disk = Disk(monkeypatch, tmp_path / "a")

    began_s = time.monotonic()
    a = await started("a", Store(tmp_path / "a"), durability=durability)
    disk.snapshot()  # a boot is synced
    acknowledged = []

    async def publisher(lane):
        for number in range(25):
            payload = b"%d %d" % (lane, number)
            await a.publish(f"t{lane}", payload, qos=1)
            acknowledged.append(payload)

    publishers = [asyncio.ensure_future(publisher(lane)) for lane in range(4)]
    await until(lambda: len(acknowledged) > 40, "acknowledgements")
    with disk.cut_power(tmp_path / "after"):
        promised, took_s = list(acknowledged), time.monotonic() - began_s
    again = await started("a", Store(tmp_path / "after"), durability=durability)
    b = await started("b", Store(tmp_path / "b"), neighbours=[again])
    received = Listener(b)
    await until(lambda: established(b) == {"a"} and not b.joining, "a link")
    await again.publish("t", b"last", qos=1)
    await until(lambda: received.payloads("t"), "the last")
    came = [m.payload for m in received.received if m.topic != "t"]
    if durability is Durability.POWER:
        assert set(promised) <= set(came)
        assert all(came.index(one) < came.index(other) for one, other in pairs(promised))
    else:
        # Nothing was synced yet; a kill alone would have lost nothing.
        assert came == [] or took_s > SYNC_S
    await asyncio.gather(*publishers)
    for node in (a, b, again):
        await node.stop()


def pairs(payloads):
    """Pair each payload with the next one of the same lane."""
    lanes = {}
    for payload in payloads:
        lanes.setdefault(payload.split()[0], []).append(payload)
    return [pair for lane in lanes.values() for pair in pairwise(lane)]


@pytest.mark.slow
async def test_losses_past_the_retention_limit_are_reported_and_retained_values_agree(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 20)
    monkeypatch.setattr("flockmq_broker.mesh.repair.repair.GAP_TIMEOUT_MS", 300)

    a = await started("a", Store(tmp_path / "a"))
    b = await started("b", Store(tmp_path / "b"), neighbours=[a])
    await until(lambda: established(b) == {"a"} and not b.joining, "a link")
    await a.publish("gone", b"x", qos=1, retained=True)
    await until(lambda: list(b.ingress.retained_matching("#")), "the retained one")
    await b.stop()
    for number in range(60):
        await a.publish("t", b"%d" % number, qos=1)
        await a.publish("mode", b"%d" % number, qos=1, retained=True)
    await a.publish("gone", b"", qos=1, retained=True)
    for number in range(60, 100):
        await a.publish("t", b"%d" % number, qos=1)
    b = await started("b", Store(tmp_path / "b"), neighbours=[a])
    received = Listener(b)
    await until(lambda: b"99" in received.payloads("t", rebuild=False), "the newest")
    await until(
        lambda: list(b.ingress.retained_matching("#")) == [("mode", b"59", 1)], "the values"
    )
    news = [int(payload) for payload in received.payloads("t", rebuild=False)]
    assert news == list(range(news[0], 100))
    assert news[0] > 0
    await until(lambda: b.statistics().missing["a"].is_exact, "the count")
    report = node_report(b.statistics(), 1.0)
    assert report["missing"]["a"]["messages"] == 60 + 1 + news[0]
    assert not report["counters"]["lost_for_good"]
    shown = io.StringIO()
    render(msgspec.convert(report, DeviceReport), Console(file=shown, width=200))
    text = " ".join(shown.getvalue().split())
    assert "messages of a are missing" in text
    assert f"{60 + 1 + news[0]} that no reachable device has" in text
    await a.stop()
    await b.stop()
