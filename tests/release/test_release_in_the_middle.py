"""A device of the last release between new ones: it passes on everything, large messages included."""

import asyncio
import os

import paho.mqtt.client as mqtt
import pytest

from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.server.transport.padding import ConstantRatePacer
from tests.broker.node.fleet import Listener, established, start
from tests.broker.server.links.histories import OBSTACLE, ROCK
from tests.support.releases import LAST, environment, old_broker
from tests.support.waiting import DEADLINE_S, until

LARGE = os.urandom(600_000) + bytes(448_576)
COUNT = 300
HOURLY = "flock/v1/town/hourly/a/visitors", b'{"from_ms": 1789999200000, "count": 7, "noise": 10.0}'
SETTING = (
    "flock/v1/town/setting/speed",
    b'{"manifest":{"site":"town","name":"speed","counter":3,"made_ms":0,"value":5}}',
)


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return environment(LAST, tmp_path_factory.mktemp("release"))


class Old:
    """What other tests know of a node: its name and port."""

    device = "old"

    def __init__(self, port):
        self.port = port


class Client:
    """A client of the old device that subscribes to everything."""

    def __init__(self, port):
        self.received = []
        self._client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
        self._client.on_message = self._on_message
        self._client.connect_timeout = DEADLINE_S
        self._client.connect("127.0.0.1", port)
        self._client.subscribe("#", 1)
        self._client.loop_start()

    def _on_message(self, _client, _data, message):
        if not message.topic.startswith("local/"):
            self.received.append((message.topic, message.payload))

    async def close(self):
        self._client.disconnect()
        await asyncio.to_thread(self._client.loop_stop)  # the nodes must answer pings meanwhile


@pytest.mark.long
async def test_nothing_is_lost_through_a_device_of_the_release(release, tmp_path):
    async def story(old):
        client = Client(old.port)
        nodes = [await start(name, tmp_path, [old]) for name in "ab"]
        a, b = nodes
        lost = []
        for node in nodes:
            await until(lambda node=node: "old" in established(node), "a link")
            node.watch_links(lambda peer, up: up or lost.append(peer))
        received = Listener(b)
        await a.publish("r", b"old", qos=1, retained=True)
        for number in range(COUNT):
            await a.publish("small", b"%d" % number, qos=1)
            if number % 100 == 50:
                await a.publish("large", LARGE[number:], qos=number // 100)
        await a.publish("r", LARGE, qos=1, retained=True)
        await a.publish(*HOURLY)
        await a.publish(*SETTING)
        await a.publish("end", b"", qos=1)
        await until(lambda: received.payloads("end"), "the last message")
        await until(lambda: len(received.payloads("large")) == 3, "all large messages")
        small = [b"%d" % number for number in range(COUNT)]
        assert received.payloads("small") == small
        assert received.payloads("large") == [LARGE[50:], LARGE[150:], LARGE[250:]]
        assert received.payloads("r") == [b"old", LARGE]

        last_ones = {HOURLY, SETTING, ("end", b"")}
        await until(lambda: last_ones <= {*client.received}, "the last messages at the old device")
        assert [payload for topic, payload in client.received if topic == "small"] == small
        others = [each for each in client.received if each[0] not in {"small", "large"}]
        others.sort(key=lambda each: each[0])  # a value that comes by comparing maps may overtake
        assert others == [("end", b""), HOURLY, SETTING, ("r", b"old"), ("r", LARGE)]
        large = [payload for topic, payload in client.received if topic == "large"]
        assert large == received.payloads("large")
        await client.close()

        nodes.append(await start("c", tmp_path, [old]))
        await until(lambda: nodes[-1].retained_value("r") == LARGE, "the value at a newcomer")
        for topic, value in (HOURLY, SETTING):
            await until(lambda t=topic, v=value: nodes[-1].retained_value(t) == v, topic)
        earlier = SETTING[1].replace(b'"counter":3', b'"counter":2')
        await nodes[-1].publish(SETTING[0], earlier)
        await nodes[-1].publish("last", b"", qos=1)
        await until(lambda: received.payloads("last"), "what came after the earlier setting")
        assert {node.retained_value(SETTING[0]) for node in nodes} == {SETTING[1]}
        assert not lost
        assert not any(node.statistics().closed_links for node in nodes)
        for node in nodes:
            await node.stop()

    with old_broker(release, tmp_path / "state") as (_, port):
        await story(Old(port))


@pytest.mark.slow
def test_state_with_a_large_value_serves_the_release_and_is_whole_afterwards(release, tmp_path):
    values = {"r": LARGE, "small": b"x"}

    async def save():
        node = await start("old", tmp_path)
        for topic, payload in values.items():
            await node.publish(topic, payload, qos=1, retained=True)
        await node.stop()

    async def meet(old):
        b = await start("b", tmp_path, [old])
        await until(lambda: b.retained_value("small") == b"x", "the other value")
        await until(lambda: b.retained_value("r") == LARGE, "the large one")
        assert not b.statistics().closed_links
        await b.stop()

    async def restore():
        node = await start("old", tmp_path)
        assert {topic: node.retained_value(topic) for topic in values} == values
        await node.stop()

    asyncio.run(save())
    with old_broker(release, tmp_path / "old") as (_, port):
        asyncio.run(meet(Old(port)))
    asyncio.run(restore())


@pytest.mark.long
async def test_obstacles_cross_the_release_between_two_deflated_links(release, tmp_path):
    with old_broker(release, tmp_path / "old") as (_, port):
        b, c = [await start(name, tmp_path, [Old(port)]) for name in "bc"]
        a, d = await start("a", tmp_path, [b]), await start("d", tmp_path, [c])
        nodes, received, lost = (a, b, c, d), Listener(d), []
        try:
            await until(lambda: [len(established(each)) for each in nodes] == [1, 2, 2, 1], "links")
            await until(
                lambda: not any(each.statistics().mesh.joining for each in nodes), "a fleet"
            )
            for node in nodes:
                node.watch_links(lambda peer, up: up or lost.append(peer))
            for count in range(1, 41):  # more than the bad frames that would close the link
                await a.publish(OBSTACLE, ROCK)
                await until(lambda n=count: received.payloads(OBSTACLE) == [ROCK] * n, "an event")
            assert lost == []
            from_a, to_old = b.statistics().mesh.peers
            assert from_a.bytes_in >= 0.7 * to_old.bytes_out, "both links are deflated"
        finally:
            for node in nodes:
                await node.stop()


@pytest.mark.slow
async def test_release_skips_the_padding_of_steady_links(release, tmp_path):
    async def story(old):
        client, lost = Client(old.port), []
        a, b = [await start(name, tmp_path) for name in "ab"]
        a.links.pacer = ConstantRatePacer(200)
        received = Listener(b)
        for node in (a, b):
            node.watch_links(lambda peer, up: up or lost.append(peer))
            node.dial(Neighbour("old", "127.0.0.1", old.port))
            await until(lambda node=node: "old" in established(node), "a link")
        for number in range(9):  # more beats than the bad frames that would close the link
            await a.publish("t", b"%d" % number, qos=1)
            await until(lambda wanted=b"%d" % number: wanted in received.payloads("t"), "a message")
        await until(lambda: ("t", b"8") in client.received, "the last message at the old device")
        await client.close()
        assert lost == []
        assert [payload for topic, payload in client.received if topic == "t"] == received.payloads(
            "t"
        )
        for node in (a, b):
            await node.stop()

    with old_broker(release, tmp_path / "old") as (_, port):
        await story(Old(port))
