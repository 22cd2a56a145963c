"""Nodes with real sockets, stores and MQTT clients."""

import asyncio
import contextlib
import os
import shutil
from contextlib import closing
from itertools import permutations

import pytest

from flockmq_broker.base.errors import PublishForbidden, Refused
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.clients import lines, mosquitto_pub, mosquitto_sub, needs_mosquitto
from tests.broker.node.fleet import Listener, chain, established, start
from tests.broker.optional.bridge.brokers import free_port
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.ports import closed_port
from tests.support.power import FullDisk
from tests.support.waiting import DEADLINE_S, until


@needs_mosquitto
async def test_clients_of_other_devices_receive_any_topic(tmp_path):
    async with chain(tmp_path) as (a, _, c), mosquitto_sub(c, "-t", "home/#", "-q", "1") as out:
        await mosquitto_pub(a.port, "-t", "home/lamp", "-m", "on", "-q", "1")
        await mosquitto_pub(a.port, "-t", "home/bell", "-m", "ding", "-q", "0")
        assert await lines(out, 2) == [b"home/lamp on", b"home/bell ding"]


@needs_mosquitto
async def test_retained_values_and_deletions_reach_late_subscribers_elsewhere(tmp_path):
    async with chain(tmp_path) as (a, _, c):
        await mosquitto_pub(a.port, "-t", "home/mode", "-m", "night", "-q", "1", "-r")
        await until(lambda: list(c.ingress.retained_matching("home/#")), "retained")
        async with mosquitto_sub(c, "-t", "home/#", "-q", "1") as out:
            assert await lines(out, 1) == [b"home/mode night"]
        await mosquitto_pub(a.port, "-t", "home/mode", "-n", "-q", "1", "-r")
        await until(lambda: not list(c.ingress.retained_matching("home/#")), "deleted")


@needs_mosquitto
async def test_local_topics_stay_on_their_device(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        received = Listener(b)
        async with mosquitto_sub(a, "-t", "local/#") as out:
            await mosquitto_pub(a.port, "-t", "local/x", "-m", "mine", "-q", "1")
            await mosquitto_pub(a.port, "-t", "home/x", "-m", "ours", "-q", "1")
            assert await lines(out, 1) == [b"local/x mine"]
        await until(lambda: received.payloads("home/x"), "the shared one")
        assert received.payloads("local/x") == []


async def test_message_is_on_disk_when_publish_returns(tmp_path):
    node = await start("a", tmp_path)
    await node.publish("t", b"kept", qos=1)
    copy = tmp_path / "copy" / "a"
    shutil.copytree(tmp_path / "a", copy)  # what a kill -9 would leave behind
    await node.stop()
    again = await start("a", tmp_path / "copy")
    received = Listener(again)
    b = await start("b", tmp_path, [again])
    news = Listener(b)
    await until(lambda: news.payloads("t"), "the message")
    assert news.payloads("t") == [b"kept"]
    assert received.payloads("t", rebuild=False) == []
    await b.stop()
    await again.stop()


async def test_two_devices_that_dial_each_other_keep_one_link(tmp_path):
    a = await start("a", tmp_path)
    b = await start("b", tmp_path, [a])
    a.dial(Neighbour("b", "127.0.0.1", b.port))
    await until(lambda: established(a) == {"b"} and established(b) == {"a"}, "a link")
    received = Listener(b)
    for number in range(20):
        await a.publish("t", b"%d" % number, qos=1)
    await until(lambda: len(received.payloads("t")) >= 20, "all")
    assert received.payloads("t") == [b"%d" % number for number in range(20)]
    await b.stop()
    await a.stop()


@pytest.mark.slow
async def test_devices_that_all_dial_each_other_keep_one_link_per_pair(tmp_path):
    nodes = [await start(name, tmp_path) for name in "abcd"]
    for one, other in permutations(nodes, 2):
        one.dial(Neighbour(other.device, "127.0.0.1", other.port))
    everybody = {node.device for node in nodes}

    def settled():
        one_each = sum(node.statistics().broker.connections for node in nodes) == 6
        return one_each and all(established(n) == everybody - {n.device} for n in nodes)

    await until(settled, "one link for each pair")
    down = []
    for node in nodes:
        node.watch_links(lambda peer, up, node=node: down.append((node.device, peer, up)))
    received = [Listener(node) for node in nodes]
    for node in nodes:
        await node.publish("t", node.device.encode(), qos=1)
    await until(lambda: all(len(h.payloads("t")) == 4 for h in received), "all")
    assert down == []
    assert settled()
    for node in nodes:
        await node.stop()


async def test_only_the_device_that_dialled_a_link_closes_it(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        a.links.stop_dialling("b")
        assert established(a) == {"b"}
        b.links.stop_dialling("a")
        await until(lambda: not established(a) and not established(b), "no link")
        assert b.statistics().dial_failures == {}
        a.dial(Neighbour("b", "127.0.0.1", b.port))
        await until(lambda: established(b) == {"a"}, "a link that the other dialled")


async def test_neighbours_address_may_change_while_linked(tmp_path):
    a = await start("a", tmp_path)
    b = await start("b", tmp_path, [a])
    await until(lambda: established(b) == {"a"}, "a link")
    with closed_port() as port:
        b.dial(Neighbour("a", "127.0.0.1", port))
        assert established(b) == {"a"}
        await a.stop()
        await until(lambda: "a" in b.statistics().dial_failures, "a failure")
    again = await start("a", tmp_path)
    b.dial(Neighbour("a", "127.0.0.1", again.port))
    await until(lambda: established(b) == {"a"}, "a link")
    await b.stop()
    await again.stop()


async def test_neighbour_that_starts_later_is_linked(tmp_path):
    a = await start("a", tmp_path)
    port = free_port()
    a.dial(Neighbour("b", "127.0.0.1", port))
    await until(lambda: "b" in a.statistics().dial_failures, "a failure to be reported")
    b = await start("b", tmp_path, port=port)
    await until(lambda: established(a) == {"b"}, "a link")
    assert a.statistics().dial_failures == {}
    await b.stop()
    await a.stop()


@pytest.mark.slow
async def test_messages_published_while_the_radio_is_silent_arrive_later(tmp_path):
    async with chain(tmp_path) as (a, b, c):
        received = Listener(a)
        c.fault_switch.silence({"b"})
        b.fault_switch.silence({"c"})
        await until(lambda: established(b) == {"a"} and not established(c), "the cut")
        for number in range(10):
            await c.publish("t", b"%d" % number, qos=1)
        await a.publish("t", b"here", qos=1)
        assert received.payloads("t") == [b"here"]
        b.fault_switch.restore()
        c.fault_switch.restore()
        await until(lambda: len(received.payloads("t")) == 11, "the rest")
        assert received.payloads("t") == [b"here"] + [b"%d" % number for number in range(10)]


async def test_bad_frame_is_counted_and_the_next_one_accepted(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        received = Listener(b)
        a.links._links["b"].pipe.send([b"\x01rubbish", b"", b"\x01" * 100])
        await a.publish("t", b"fine", qos=1)
        await until(lambda: received.payloads("t"), "the good one")
        statistics = b.statistics()
        assert statistics.mesh.counters["bad_frames"] == 3
        assert "bad frame from a" in statistics.last_problem


async def test_oversized_publish_is_refused_with_the_reason(tmp_path):
    node = await start("a", tmp_path)
    with pytest.raises(Refused, match="split it into several messages"):
        node.publish_nowait("t", bytes(1_100_000), qos=1)
    await node.stop()


@pytest.mark.parametrize(
    ("topic", "reason"),
    [
        ("flock/v1/town/model/forecast", "accepts only what an operator"),
        ("flock/v1/town/status/b", "a may not publish this on flock/v1/town/status/b"),
    ],
)
async def test_publish_that_every_device_would_refuse_raises_with_the_reason(
    tmp_path, topic, reason
):
    tls = FleetIdentities(tmp_path).tls("a")
    tls = tls._replace(seals=tls.trust.seals(TagStrength.MAC))
    node = await start("a", tmp_path, tls=tls)
    with pytest.raises(PublishForbidden, match=reason):
        node.publish_nowait(topic, b"{}")
    await node.stop()


async def test_subscriber_that_fails_does_not_stop_the_mesh(tmp_path, caplog):
    node = await start("a", tmp_path)
    node.subscribe(lambda batch: 1 / 0)
    received = Listener(node)
    await node.publish("t", b"x", qos=1)
    assert received.payloads("t") == [b"x"]
    await node.stop()
    assert "a subscriber failed" in caplog.text


async def test_unstored_changes_are_stored_when_the_disk_is_back(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path / "b")

    async with chain(tmp_path, "ab") as (a, b):
        disk.room = 0
        received = Listener(b)
        await a.publish("t", b"x", qos=1)
        await until(lambda: received.payloads("t"), "the delivery")
        assert b.statistics().commits_failed >= 1
        disk.room = None
        await b.publish("other", b"y", qos=1)
    with closing(Store(tmp_path / "b")) as store:
        assert "a" in {origin for origin, _ in store.boot().passed}


async def test_nothing_is_acknowledged_before_the_disk_has_room(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path)

    node = await start("a", tmp_path)
    disk.room = 100_000
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port)
    writer.write(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01x")
    assert await reader.readexactly(4) == b"\x20\x02\x00\x00"
    payload = os.urandom(200_000)
    body = b"\x00\x01t\x00\x07" + payload
    length = len(body)
    head = bytes([0x32, length & 127 | 128, length >> 7 & 127 | 128, length >> 14])
    writer.write(head + body)
    await until(lambda: node.statistics().commits_failed, "a commit that fails")
    puback = asyncio.ensure_future(reader.readexactly(4))
    await asyncio.sleep(0)
    assert not puback.done()
    disk.room = None
    assert await asyncio.wait_for(puback, DEADLINE_S) == b"\x40\x02\x00\x07"
    writer.close()
    with contextlib.suppress(ConnectionError):
        await writer.wait_closed()
    await node.stop()
