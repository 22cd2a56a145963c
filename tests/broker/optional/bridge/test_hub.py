"""Tests links through a hub: real brokers, and a simulated one that misbehaves."""

import asyncio
import contextlib
from random import Random

import pytest

from flockmq_broker.optional.bridge.client import mqtt_client
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.hubs import hub as hubs
from flockmq_broker.optional.bridge.hubs import peers
from flockmq_broker.optional.bridge.hubs.hub import HubAt
from flockmq_broker.server.links import manager as links
from flockmq_broker.server.links.link import Neighbour
from tests.broker.node.fleet import Listener, established, start
from tests.broker.optional.bridge.brokers import (
    KINDS,
    FaultyHub,
    foreign,
    needs_mosquitto,
    needs_nats,
)
from tests.broker.optional.bridge.sampled_commands import drive
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until

KEY = b"k" * 32
OBSTACLE = "flock/v1/home/obstacle/a/box"


def at(hub, key=KEY, peers=()):
    return [HubAt(BrokerAddress("127.0.0.1", hub.port), key, peers)]


@contextlib.asynccontextmanager
async def pair(directory, hub, **options):
    nodes = [await start(name, directory, hubs=at(hub, **options)) for name in "ab"]
    try:
        await until(lambda: linked(*nodes), "a link through the hub")
        yield nodes
    finally:
        for node in nodes:
            await node.stop()


@contextlib.asynccontextmanager
async def faulty_hub(*arguments):
    hub = FaultyHub(*arguments)
    await hub.start()
    try:
        yield hub
    finally:
        await hub.stop()


def linked(one, other):
    return other.device in established(one) and one.device in established(other)


def retained(node, topic):
    return [payload for _, payload, _ in node.ingress.retained_matching(topic)]


def counters(node):
    return node.statistics().hubs[0].counters


async def publish(node, numbers):
    for number in numbers:
        node.publish_nowait("t", b"%d" % number, qos=1)
    await node.committed()


def payloads(count, start=0):
    return [b"%d" % number for number in range(start, start + count)]


@pytest.mark.slow_cases
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("named", [True, False], ids=["named", "announced"])
async def test_devices_exchange_messages_through_a_hub(tmp_path, kind, named):
    peers = ("a", "b") if named else ()
    async with foreign(kind, tmp_path) as hub, pair(tmp_path, hub, peers=peers) as (a, b):
        at_a, at_b = Listener(a), Listener(b)
        await a.publish(OBSTACLE, b'{"ttl_ms":60000}')
        await b.publish("home/mode", b"night", qos=1, retained=True)
        await publish(a, range(200))
        await until(lambda: len(at_b.payloads("t")) >= 200, "all messages")
        assert at_b.payloads("t") == payloads(200)
        await until(lambda: at_b.payloads(OBSTACLE), "the obstacle")
        await until(lambda: retained(a, "home/mode") == [b"night"], "the retained value")
        await a.publish("home/mode", b"", qos=1, retained=True)
        await until(lambda: not retained(b, "home/mode"), "its deletion")
        big = bytes(range(256)) * 1000
        await b.publish("big", big, qos=1)
        await until(lambda: at_a.payloads("big") == [big], "a message larger than a frame")
        (status,) = a.statistics().hubs
        assert status.connected and status.peers == {"b": True}
        assert status.integrity == "tag"


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_no_qos_1_message_is_lost_when_the_hub_restarts(tmp_path, kind):
    async with foreign(kind, tmp_path) as hub, pair(tmp_path, hub) as (a, b):
        received = Listener(b)
        await publish(a, range(50))
        await hub.kill()
        await until(lambda: not established(a) and not established(b), "the end of the links")
        await publish(a, range(50, 100))
        await hub.start()
        await until(lambda: len(received.payloads("t")) >= 100, "the rest")
        assert received.payloads("t") == payloads(100)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_session_of_a_device_that_has_left_the_hub_is_removed(tmp_path):
    async with faulty_hub() as hub:
        a, b = [await start(name, tmp_path, hubs=at(hub)) for name in "ab"]
        await until(lambda: linked(a, b), "a link through the hub")
        await b.stop()
        await until(lambda: not established(a), "the end of the link")
        assert a.statistics().hubs[0].peers == {"b": False}
        await asyncio.sleep(peers.FORGET_S + 2 * hubs.ANNOUNCE_S)
        assert a.statistics().hubs[0].peers == {}
        await a.stop()


@pytest.mark.slow
async def test_devices_with_steady_links_send_no_padding_through_a_hub(tmp_path):
    fleet = FleetIdentities(tmp_path)
    async with faulty_hub() as hub, contextlib.AsyncExitStack() as stack:
        nodes = []
        for name in "ab":
            tls = fleet.tls(name)._replace(steady_kbit_s=200)
            nodes.append(await start(name, tmp_path / "state", hubs=at(hub), tls=tls))
            stack.push_async_callback(nodes[-1].stop)
        await until(lambda: linked(*nodes), "a link through the hub")
        received = Listener(nodes[1])
        await publish(nodes[0], range(3))
        await until(lambda: received.payloads("t") == payloads(3), "all messages")
        assert max(len(payload) for _, payload in hub.seen) < nodes[0].links.pacer.beat_bytes


@pytest.mark.slow
async def test_direct_link_replaces_the_hub_until_it_is_lost(tmp_path):
    async with faulty_hub() as hub, pair(tmp_path, hub) as (a, b):
        received = Listener(b)
        assert not a.links._has_direct("b")
        a.dial(Neighbour("b", "127.0.0.1", b.port))
        await until(lambda: a.links._has_direct("b") and linked(a, b), "the direct link")
        await until(lambda: a.statistics().hubs[0].peers == {"b": False}, "the end of the session")
        passed = len(hub.seen)
        await publish(a, range(20))
        await until(lambda: len(received.payloads("t")) == 20, "all messages")
        assert not [topic for topic, _ in hub.seen[passed:] if topic == "mesh/v1/b/a"]
        a.links.stop_dialling("b")
        await until(lambda: linked(a, b) and not a.links._has_direct("b"), "the hub again")
        await publish(a, range(20, 40))
        await until(lambda: len(received.payloads("t")) >= 40, "the rest")
        assert received.payloads("t") == payloads(40)


@pytest.mark.slow
async def test_more_devices_than_one_may_have_links_are_all_connected(tmp_path, monkeypatch):
    monkeypatch.setattr(peers, "CHOSEN", 1)
    monkeypatch.setattr(hubs, "PEERS_MAX", 4)
    monkeypatch.setattr(links, "LINKS_MAX", 4)

    async with faulty_hub() as hub, contextlib.AsyncExitStack() as stack:
        nodes = {}
        for name in "abcdefgh":
            nodes[name] = await start(name, tmp_path, hubs=at(hub))
            stack.push_async_callback(nodes[name].stop)

        def reached():
            found, todo = set(), ["a"]
            while todo:
                if (name := todo.pop()) not in found:
                    found.add(name)
                    todo += established(nodes[name])
            return found

        await until(lambda: reached() == nodes.keys(), "one graph of all")


@pytest.mark.slow
async def test_devices_at_two_hubs_use_the_same_one(tmp_path):
    async with faulty_hub() as one, faulty_hub() as other:
        nodes = [await start(name, tmp_path, hubs=at(one) + at(other)) for name in "ab"]
        a, b = nodes
        await until(lambda: linked(a, b), "a link")

        def chosen(node):
            return [any(hub.peers.values()) for hub in node.statistics().hubs]

        await until(lambda: chosen(a) == chosen(b) and sum(chosen(a)) == 1, "one session")
        (one if chosen(a)[0] else other).cut()
        received = Listener(b)
        await publish(a, range(10))
        await until(lambda: received.payloads("t") == payloads(10), "the messages")
        for node in nodes:
            await node.stop()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_qos_1_messages_arrive_once_and_in_order_through_a_faulty_hub(tmp_path, seed):
    chance = Random(seed)
    old = []

    def mangle(topic, payload):
        old.append((topic, payload))
        roll = chance.random()
        passed = [] if roll < 0.1 else [(topic, payload)]
        if 0.1 < roll < 0.2:
            passed.append((topic, payload))
        if 0.2 < roll < 0.3:
            passed += chance.choices(old, k=2)
        if 0.3 < roll < 0.35:
            passed.append((topic, payload[: len(payload) // 2]))
        if 0.35 < roll < 0.4:
            passed.append((topic, payload[:-20] + bytes([payload[-20] ^ 1]) + payload[-19:]))
        if 0.4 < roll < 0.45:
            passed.append((topic, chance.randbytes(60)))
        chance.shuffle(passed)
        return passed

    async with faulty_hub(mangle) as hub, pair(tmp_path, hub) as (a, b):
        at_a, at_b = Listener(a), Listener(b)
        for number in range(100):
            await publish(a, [number])
            await publish(b, [number])
            if number == 50:
                hub.cut()
        await until(lambda: len(at_b.payloads("t")) >= 200, "all messages at b")
        await until(lambda: len(at_a.payloads("t")) >= 200, "all messages at a")
        for received in (at_a, at_b):
            for origin in "ab":
                got = [
                    m.payload for m in received.received if m.topic == "t" and m.origin == origin
                ]
                assert got == payloads(100)
        assert counters(a)["refused"] > 0
        assert a.statistics().mesh.counters.get("bad_frames", 0) == 0


@pytest.mark.slow
async def test_forged_frames_are_rejected(tmp_path):
    async with faulty_hub() as hub, pair(tmp_path, hub) as (a, b):
        received = Listener(b)
        genuine = [payload for topic, payload in hub.seen if topic == "mesh/v1/b/a"]
        for topic in ("mesh/v1/b/a", "mesh/v1/b/c", "mesh/v1/c", "mesh/v1/b/B!"):
            hub.publish(topic, b"")
            hub.publish(topic, b"rubbish" * 20)
            hub.publish(topic, genuine[-1])
            hub.publish(topic, genuine[-1][:2] + bytes(len(genuine[-1]) - 2))
        hub.publish("mesh/v1/b/a", bytes(300_000))
        await publish(a, range(3))
        await until(lambda: len(received.payloads("t")) == 3, "the genuine messages")
        assert linked(a, b) and established(b) == {"a"}
        counted = counters(b)
        assert counted["refused"] == 8, "3 of a, 4 announcements of c, and the large one"
        assert counted["of_strangers"] == 8
        assert b.statistics().mesh.counters.get("bad_frames", 0) == 0


@pytest.mark.slow
async def test_hub_that_does_not_read_delays_only_its_own_link(tmp_path):
    async with faulty_hub() as hub, pair(tmp_path, hub) as (a, b):
        c = await start("c", tmp_path, [a])
        await until(lambda: linked(a, c), "a direct neighbour")
        at_b, at_c = Listener(b), Listener(c)
        hub.reads = False
        for number in range(100):
            await a.publish("t", b"%d" % number + bytes(50_000), qos=1)
            assert a._hubs[0].unsent_bytes < 1024 * 1024
        await until(lambda: len(at_c.payloads("t")) == 100, "all messages at the direct neighbour")
        hub.reads = True
        await until(lambda: len(at_b.payloads("t")) >= 100, "all messages through the hub")
        assert [payload.rstrip(b"\0") for payload in at_b.payloads("t")] == payloads(100)
        await c.stop()


async def test_devices_with_different_keys_do_not_link(tmp_path, caplog):
    async with faulty_hub() as hub:
        a = await start("a", tmp_path, hubs=at(hub))
        b = await start("b", tmp_path, hubs=at(hub, b"x" * 32, ("a",)))
        c = await start("c", tmp_path, hubs=at(hub))
        await until(lambda: linked(a, c), "a link between devices with the same key")
        await until(lambda: counters(a).get("refused"), "a rejected envelope")
        assert established(b) == set()
        for node in (a, b, c):
            await node.stop()
    said = [
        each.getMessage() for each in caplog.records if "the same key_file?" in each.getMessage()
    ]
    assert any(each.startswith("a: a message of b at the hub ") for each in said)
    assert not any(each.startswith("a: a message of c ") for each in said)


@needs_nats
async def test_hub_that_rejects_the_login_is_reported(tmp_path):
    extra = 'authorization {{ user: "x", password: "y" }}\n'
    async with foreign("nats", tmp_path, extra) as hub:
        rejected = await start("a", tmp_path, hubs=at(hub))
        await until(
            lambda: "refuses the connection" in rejected.statistics().hubs[0].last_failure,
            "the reason",
        )
        known = BrokerAddress("127.0.0.1", hub.port, "x", b"y")
        b = await start("b", tmp_path, hubs=[HubAt(known, KEY)])
        await until(
            lambda: b.statistics().hubs[0].connected, "a connection with the right password"
        )
        await rejected.stop()
        await b.stop()


@pytest.mark.slow
@needs_mosquitto
async def test_large_messages_pass_a_hub_that_accepts_only_small_packets(tmp_path, monkeypatch):
    monkeypatch.setattr(mqtt_client, "BACKOFF_S_MAX", 0.2)

    async with (
        foreign("mosquitto", tmp_path, "max_packet_size 20000\n") as hub,
        pair(tmp_path, hub) as (a, b),
    ):
        received = Listener(b)
        big = Random(1).randbytes(200_000)
        await a.publish("big", big, qos=1)
        await publish(a, range(10))
        await until(lambda: received.payloads("big") == [big], "the large message")
        await until(lambda: received.payloads("t") == payloads(10), "the others")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_mute_ends_although_a_hub_loses_the_first_word_of_it(tmp_path):
    async with faulty_hub() as hub, pair(tmp_path, hub) as (robot, remote):
        await drive(robot, 40)
        assert remote.demand.muted_topics == 2
        faithful, hub.mangle = hub.mangle, lambda *_: []
        motor = Listener(remote)
        await drive(robot, 1)
        hub.mangle = faithful
        await drive(robot, 11)
        motor.received.clear()
        assert await drive(robot, 20) == motor.payloads("speed")
