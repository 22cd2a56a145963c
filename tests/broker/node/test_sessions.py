"""Persistent MQTT sessions survive a stop or a kill of their device at any moment."""

import asyncio
import errno
from random import Random

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.children import Child, ended
from tests.broker.node.clients import lines, mosquitto_sub, needs_mosquitto, session
from tests.broker.node.faithful import Faithful
from tests.broker.node.fleet import Listener, chain, start
from tests.support.waiting import until


async def subscribe(raw, topic_filter, qos):
    """Subscribe; a persistent session may get messages before the SUBACK, which waits for the disk."""
    raw.send(packets.encode_subscribe(1, [(topic_filter, qos)]))
    early = []
    while (packet := await raw.packet())[0] != packets.SUBACK:
        early.append(packet)
    return early


async def gone(node):
    await until(lambda: not node.statistics().broker.connections, "the client to go")


@pytest.mark.long
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
async def test_kills_lose_no_message_and_repeat_none_of_qos_2(tmp_path, qos, seed):
    random = Random(seed)

    device = Child("a", tmp_path / "a")
    pub, sub, away = Faithful("pub"), Faithful("sub"), Faithful("away")
    async with ended(device):
        await device.boot()
        await away.connect(device.port, ("t", qos))
        await away.disconnect()
        await sub.connect(device.port, ("t", qos))
        await pub.connect(device.port)
        for _ in range(5):
            writing = asyncio.ensure_future(pub.publish(100_000, qos))
            enough = pub.acknowledged + random.randrange(20, 200)
            await until(lambda enough=enough: pub.acknowledged >= enough, "acknowledgements")
            await device.kill()
            await writing
            await device.boot()
            for one in (sub, pub):
                await one.connect(device.port)
        await until(lambda: pub.settled, "what was under way when it was killed")
        await away.connect(device.port)
        everything = {b"%d" % number for number in range(pub.published + 1)}
        for one in (sub, away):
            await until(lambda one=one: everything <= set(one.received), "all of it")
            assert all(one.resumed[1:])
        if qos == 2:
            for one in (sub, away):
                assert [int(payload) for payload in one.received] == sorted(map(int, everything))
        for one in (pub, sub, away):
            await one.disconnect()


@pytest.mark.long
async def test_device_killed_inside_its_turns_sends_each_message_of_qos_2_once(tmp_path):
    other = await start("b", tmp_path)
    here, device, pub = Listener(other), Child("a", tmp_path / "a"), Faithful("pub")
    async with ended(device):
        await device.boot(other)
        await pub.connect(device.port)
        for _ in range(4):
            arrived = len(here.payloads("t"))
            writing = asyncio.ensure_future(pub.publish(100_000, 2))
            await until(lambda some=arrived: len(here.payloads("t")) > some, "messages")
            await device.kill(in_turn=True)
            await writing
            await device.boot(other)
            await pub.connect(device.port)
        await until(lambda: pub.settled, "what was under way when it was killed")
        everything = [b"%d" % number for number in range(pub.published + 1)]
        await until(lambda: everything[-1] in here.payloads("t", rebuild=False), "all of it")
        assert here.payloads("t", rebuild=False) == everything
        await pub.disconnect()
    await other.stop()


async def test_session_is_restored_after_a_stop(tmp_path):
    node = await start("a", tmp_path)
    async with session(node, present=False) as sub:
        for topic_filter, qos in (("t/#", 2), ("gone", 1), ("u", 0)):
            await subscribe(sub, topic_filter, qos)
        sub.send(b"\xa2\x08\0\2\0\4gone")
        await sub.expect(packets.UNSUBACK)
        for number, qos in ((1, 1), (2, 2), (3, 2)):
            await node.publish("t/x", b"flying %d" % number, qos=qos)
        flying = [await sub.publish() for _ in range(3)]
        sub.send(packets.encode_ack(packets.PUBREC, flying[1][3]))
        await sub.expect(packets.PUBREL)
        sub.send(packets.encode_publish("other", b"x", 2, packet_id=77))
        await sub.expect(packets.PUBREC)
    await gone(node)
    for number in range(10):
        await node.publish("t/q", b"%d" % number, qos=1)
    await node.stop()

    node = await start("a", tmp_path)
    received = []
    node.subscribe(received.extend)
    async with session(node, present=True) as sub:
        found = await sub.rest()
        assert found[0] == (packets.PUBREL, 2, flying[1][3].to_bytes(2, "big"))
        messages = [
            (flags, *packets.parse_publish(flags, body))
            for kind, flags, body in found
            if kind == packets.PUBLISH
        ]
        assert messages[:2] == [(flags | 8, *rest) for flags, *rest in (flying[0], flying[2])]
        assert [entry[2] for entry in messages[2:]] == [b"%d" % n for n in range(10)]
        sub.send(packets.encode_publish("other", b"x", 2, packet_id=77, duplicate=True))
        await sub.expect(packets.PUBREC)
        await node.publish("u", b"fresh")
        await node.publish("gone", b"no", qos=1)
        assert [(flags, topic) for flags, topic, _ in await sub.messages()] == [(0, "u")]
        # It had been published before the restart.
        assert not [m for m in received if m.topic == "other" and not m.rebuild]
    await node.stop()


async def test_clean_session_leaves_nothing_on_disk(tmp_path):
    node = await start("a", tmp_path)
    for clean in (False, True):
        async with session(node, clean=clean, present=False) as sub:
            await subscribe(sub, "t", 1)
            await node.publish("t", b"x", qos=1)
            await sub.publish()
        await gone(node)
    await node.stop()
    store = Store(tmp_path / "a")
    store.boot()
    assert list(store.sessions) == []
    store.close()


@pytest.mark.slow
async def test_retained_messages_not_yet_sent_arrive_after_a_restart(tmp_path):
    node = await start("a", tmp_path)
    for number in range(2000):  # more than the window holds
        node.publish_nowait(f"r/{number}", b"x", qos=1, retained=True)
    await node.committed()
    async with session(node, present=False) as sub:
        await subscribe(sub, "r/#", 1)  # and none is acknowledged
        await node.committed()
        node.clients._router.release_session = lambda *_: None  # as if it were killed now
    await node.stop()

    node = await start("a", tmp_path)
    async with session(node, present=True) as sub:
        topics = set()
        while len(topics) < 2000:
            flags, topic, _, packet_id = await sub.publish()
            assert flags & 1
            topics.add(topic)
            sub.send(packets.encode_ack(packets.PUBACK, packet_id))
    await node.stop()


def full(record):
    raise OSError(errno.ENOSPC, "No space left on device")


async def test_disk_that_fails_for_a_while_loses_no_message_of_a_session(tmp_path, monkeypatch):
    node = await start("a", tmp_path)
    async with session(node, present=False) as sub:
        await subscribe(sub, "t", 1)
    await gone(node)

    journal = node._commits._store._journals[-1]
    monkeypatch.setattr(journal, "append", full)
    node.publish_nowait("t", b"1", qos=1)
    await until(lambda: node.statistics().commits_failed, "a commit that fails")
    monkeypatch.undo()
    await node.publish("t", b"2", qos=1)
    await node.stop()

    node = await start("a", tmp_path)
    async with session(node, present=True) as sub:
        assert [payload for _, _, payload in await sub.messages()] == [b"1", b"2"]
    await node.stop()


@pytest.mark.slow
async def test_full_disk_ends_no_connection_and_repeats_no_message_of_qos_2(tmp_path, monkeypatch):
    async with chain(tmp_path, "ab") as (a, b):
        there, pub = Listener(b), Faithful("pub")
        await pub.connect(a.port)
        monkeypatch.setattr(a._commits._store._journals[-1], "append", full)
        writing = asyncio.ensure_future(pub.publish(50, 2))
        await until(lambda: a.statistics().commits_failed > 2, "commits that fail")
        assert pub.acknowledged == -1
        monkeypatch.undo()
        await writing
        await until(lambda: pub.settled, "the acknowledgements")
        await until(lambda: b"49" in there.payloads("t"), "the last one at the neighbour")
        assert there.payloads("t") == [b"%d" % number for number in range(50)]
        await pub.disconnect()


@pytest.mark.long
@needs_mosquitto
async def test_connected_subscriber_gets_the_whole_backlog_after_a_partition(tmp_path):
    async with chain(tmp_path, "ab") as (a, b), mosquitto_sub(b, "-q", "1", "-t", "t") as out:
        a.fault_switch.silence(["b"])
        b.fault_switch.silence(["a"])
        for number in range(30_000):
            a.publish_nowait("t", b"%d" % number, qos=1)
            if number % 100 == 0:
                await asyncio.sleep(0)
        await a.committed()
        a.fault_switch.restore()
        b.fault_switch.restore()
        assert await lines(out, 30_000) == [b"t %d" % number for number in range(30_000)]
