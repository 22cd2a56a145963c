"""Sessions with backlogs in the log, under random steps and kills, get each message once and in order."""

import asyncio
from functools import partial
from random import Random

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.routing import persistence, subscriptions
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log.retention import LogCompactor
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.topics.topic_names import topic_matcher
from tests.broker.node.children import Child, ended
from tests.broker.node.faithful import Faithful
from tests.broker.node.fleet import start
from tests.broker.server.clients.harness import Nowhere
from tests.support.waiting import until

LIMITS = Limits(inflight_messages_max=4, queue_messages_max=6, copies_max=2)
FILTERS = {"all": "#", "some": "t/+", "rare": "t/0", "other": "u/#"}


class Client(Nowhere):
    """Collects messages at QoS 1. One that comes again with its packet id counts once.

    Like a real client, it acknowledges only the packets of its current connection. After a reconnect, the broker
    resends the unacknowledged ones, but a turn later if its time slice is over.
    """

    def __init__(self):
        self.received, self.unacknowledged, self.to_acknowledge = [], {}, []

    def retained_matching(self, topic_filter):
        return []

    def write_packets(self, frames):
        for frame in frames:
            _, _, packet_id, payload = packets.split_publish(frame)
            if self.unacknowledged.get(packet_id) != payload:
                self.received.append(payload)
            self.unacknowledged[packet_id] = payload
            self.to_acknowledge.append(packet_id)


class Device:
    """A router and its store."""

    def __init__(self, folder):
        self.store = Store(folder, log_bytes_max=16 * 20_000)
        self.store.boot()
        self.router = Router(Client(), "self", LIMITS, log=self.store.log)
        persistence.restore(self.router, self.store.sessions)
        self.upkeep = LogCompactor(self.router.log, self.end_turn, lambda: None, {}.get)

    async def end_turn(self):
        router = self.router
        await asyncio.sleep(0)
        router.writes.prepare()
        self.store.commit(
            None, router.journal.take(partial(persistence.describe_all, router), router.log.take())
        )
        router.writes.flush(TurnResult())

    def acknowledge(self, name, client):
        session = self.router.sessions[name]
        packet_ids, client.to_acknowledge = client.to_acknowledge, []
        if session.output is None:
            self.router.open_session(name, client, clean=False)
            return
        for packet_id in packet_ids:
            session.on_acknowledgement(packets.PUBACK, packet_id)
            del client.unacknowledged[packet_id]
        self.router.writes.touch(session)

    def kill(self):
        self.router.backlogs.close()
        self.store.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2, 3))])
async def test_each_message_comes_once_and_in_order(tmp_path, seed):
    random, device = Random(seed), Device(tmp_path)
    clients = {name: Client() for name in FILTERS}
    expected = {name: [] for name in FILTERS}
    for name, client in clients.items():
        session, _ = device.router.open_session(name, client, clean=False)
        subscriptions.subscribe(device.router, session, FILTERS[name], 1)
    for step in range(600):
        name = random.choice(list(FILTERS))
        for number in range(random.choice([0, 0, 0, 1, 9])):
            topic = random.choice(["t/0", "t/1", "t/2", "u"])
            payload = b"%d.%d" % (step, number) + random.randbytes(50)
            device.router.route(topic, payload, 1)
            for each, topic_filter in FILTERS.items():
                expected[each] += [payload] if topic_matcher(topic_filter)(topic) else []
        session = device.router.sessions[name]
        if random.random() < 0.9:
            device.acknowledge(name, clients[name])
        elif session.output is not None:
            device.router.release_session(session, clients[name])
        await device.end_turn()
        if random.random() < 0.05:
            device.store.checkpoint()
            await device.upkeep.enforce_limits()
        elif random.random() < 0.02:
            device.kill()
            device = Device(tmp_path)
    assert device.router.log.cursors
    while any(each.waiting or each.queued_bytes for each in device.router.sessions.values()):
        for name, client in clients.items():
            device.acknowledge(name, client)
        await device.end_turn()
    device.kill()
    assert {name: client.received for name, client in clients.items()} == expected
    assert not device.router.log.losses


async def journal_bytes(folder, sessions):
    """Return what 200 messages add to the journal while so many sessions are away."""
    node = await start(f"with-{sessions}", folder)
    router = node.clients._router
    for number in range(sessions):
        session, _ = router.open_session(f"client-{number}", output := Nowhere(), clean=False)
        subscriptions.subscribe(router, session, "t", 1)
        router.release_session(session, output)
    await node.publish("t", b"first", qos=1)
    journal = node._commits._store._journals[-1]
    before = journal.size_bytes
    for _ in range(200):
        await node.publish("t", bytes(100), qos=1)
    assert {each.waiting for each in node.clients.sessions.values()} == {201}
    await node.stop()
    return journal.size_bytes - before


@pytest.mark.slow
async def test_hundred_absent_sessions_cost_about_as_much_as_one(tmp_path):
    assert await journal_bytes(tmp_path, 100) < 1.2 * await journal_bytes(tmp_path, 1)


@pytest.mark.slow
async def test_long_backlog_is_there_after_a_restart(tmp_path):
    node, away = await start("a", tmp_path), Faithful("away")
    await away.connect(node.port, ("t", 1))
    await away.disconnect()
    await until(lambda: not node.statistics().broker.connections, "the client to go")
    sent = [b"%d" % number for number in range(11_000)]
    for payload in sent:
        node.publish_nowait("t", payload, qos=1)
    await node.stop()
    node = await start("a", tmp_path)
    (waiting,) = node.statistics().broker.log.waiting
    assert (waiting.name, waiting.messages) == ("away", 11_000)
    await away.connect(node.port)
    await until(lambda: len(away.received) >= len(sent), "the backlog")
    await away.disconnect()
    await node.stop()
    assert away.received == sent


async def test_cursor_of_a_bridge_gets_all_that_matches_with_its_origin(tmp_path):
    other = await start("b", tmp_path)
    node = await start("a", tmp_path, [other])
    cursor = node.clients.log_cursor("hub", ["t/#"], 3600)
    await until(node.clients._router.ingress.has_neighbours, "a link")
    clocks = [node.publish_nowait("t/own", b"1", via=5)]
    node.publish_nowait("u", b"no")
    clocks.append(await other.publish("t/far", b"2", qos=1, retained=True))
    await cursor.wait(cursor.position + 1)
    await other.stop()
    await node.stop()
    node = await start("a", tmp_path)
    found = (await node.clients.log_cursor("hub", ["t/#"], 3600).read(0)).entries
    await node.stop()
    assert [(e.topic, e.payload, e.qos, e.retained, e.origin, e.clock, e.via) for e in found] == [
        ("t/own", b"1", 0, False, "a", clocks[0], 5),
        ("t/far", b"2", 1, True, "b", clocks[1], 0),
    ]


@pytest.mark.long
async def test_kills_while_a_backlog_is_read_repeat_nothing_at_qos_2(tmp_path):
    node, away = await start("a", tmp_path), Faithful("away")
    await away.connect(node.port, ("t", 2))
    await away.disconnect()
    await until(lambda: not node.statistics().broker.connections, "the client to go")
    router = node.clients._router
    router.backlogs.cursor_of(router.sessions["away"])  # as if its queue were full
    sent = [b"%d" % number for number in range(8000)]
    for payload in sent:
        node.publish_nowait("t", payload, qos=2)
    await node.stop()
    device = Child("a", tmp_path / "a")
    async with ended(device):
        for enough in (1, 1500, 4000, len(sent)):
            await device.boot()
            await away.connect(device.port)
            await until(lambda enough=enough: len(away.received) >= enough, "messages")
            await device.kill()
        await away.disconnect()
    assert away.received == sent
