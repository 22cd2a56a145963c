"""Devices with amqtt's broker inside, and raw clients at that broker."""

import asyncio
import contextlib
import json
from types import SimpleNamespace

import yaml

from flockmq import Device, load_config
from flockmq_agent.fleet.network.embedded_amqtt.part import AmqttPart
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.server.clients.harness import RawClient, connect_packet

ANONYMOUS = "amqtt.plugins.authentication.AnonymousAuthPlugin"
FULL, CRAWL = b"1.5", b"0.2"
ROBOT = {
    "floor": {"pose": "pose"},
    "command": [
        {
            "topic": "speed",
            "input": {"nearest": ["person"]},
            "curve": [[1, 0], [2.5, 1.5]],
            "fallback": 0.2,
            "age_max_ms": 500,
            "safe": "low",
            "watched": False,
        }
    ],
}


def configured(plugins=None, port=0, **listeners):
    listeners["default"] = {"type": "tcp", "bind": f"127.0.0.1:{port}"}
    return yaml.safe_dump({"listeners": listeners, "plugins": plugins or {ANONYMOUS: {}}})


def device_with(folder, name="a", text=None, amqtt=None, **tables):
    (file := folder / f"{name}.yaml").write_text(configured() if text is None else text)
    base = {"device": name, "state": folder / name, "broker": {"port": 0}}
    base["store"] = {"durability": "process"}
    return Device(base | {"amqtt": {"config_file": file, **(amqtt or {})}} | tables)


@contextlib.asynccontextmanager
async def node_with(folder, text=None, amqtt=None):
    """Run a node and amqtt without an agent, which starts sooner than a device and publishes nothing itself."""
    (file := folder / "a.yaml").write_text(configured() if text is None else text)
    config = load_config({"device": "a", "amqtt": {"config_file": file, **(amqtt or {})}})
    node = BrokerNode("a", Store(folder / "a"), port=0, durability=Durability.PROCESS)
    part = AmqttPart(config, node, None)
    await part.open()
    await node.start()
    try:
        yield SimpleNamespace(
            node=node, port=node.port, counters=node.clients.counters, _amqtt=part
        )
    finally:
        await node.stop()
        await part.close()


def port_of(device, listener="default"):
    return device._amqtt.ports[listener]


def at_amqtt(device, listener="default"):
    """Return what `client5` takes for a node."""
    return SimpleNamespace(broker=SimpleNamespace(port=port_of(device, listener)))


def problems_of(device):
    return {each["kind"] for each in device.report()["problems"]}


def publish(topic, payload, qos=0, *, retain=False, packet_id=1):
    payload = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    return packets.publish_frame(qos << 1 | retain, packets.string_field(topic), payload, packet_id)


def scan(*people):
    objects = [{"kind": "person", "x": x, "y": 0} for x in people]
    covers = [[-9, -9], [9, -9], [9, 9], [-9, 9]]
    return publish("local/flockmq/scan/eye", {"objects": objects, "covers": covers})


def pose(device):
    return publish(f"flock/v1/home/sensor/{device}/pose", {"x_m": 0, "y_m": 0, "heading_rad": 0})


class Client(RawClient):
    """Once `reading` runs, it answers the broker, and records topic, payload, QoS and retain flag of messages."""

    def __init__(self, reader, writer):
        super().__init__(reader, writer)
        self.got, self.acknowledged = [], 0

    def payloads(self, topic):
        return [payload for each, payload, *_ in self.got if each == topic]

    async def reading(self):
        with contextlib.suppress(EOFError, ConnectionError):
            while True:
                kind, flags, body = await self.next_packet()
                if kind == packets.PUBLISH:
                    topic, payload, packet_id = packets.parse_publish(flags, body)
                    self.got.append((topic, payload, qos := flags >> 1 & 3, bool(flags & 1)))
                    if qos:
                        answer = packets.PUBACK if qos == 1 else packets.PUBREC
                        self.send(packets.encode_ack(answer, packet_id))
                elif kind in {packets.PUBREC, packets.PUBREL}:
                    self.send(packets.encode_ack(kind + 1, packets.parse_packet_id(body)))
                else:
                    self.acknowledged += 1


@contextlib.asynccontextmanager
async def client_at(
    device, topic_filter=None, qos=2, *, reads=True, port=None, tls=None, **options
):
    client = Client(*await asyncio.open_connection("127.0.0.1", port or port_of(device), ssl=tls))
    task = None
    try:
        client.send(connect_packet(**options))
        client.is_resumed, code = await client.expect(packets.CONNACK)
        if code:
            raise PermissionError(code)
        if topic_filter is not None:
            assert await client.subscribe(topic_filter, qos) == qos
        task = asyncio.create_task(client.reading()) if reads else None
        yield client
    finally:
        client.writer.transport.abort()
        if task is not None:
            task.cancel()


@contextlib.asynccontextmanager
async def repeating(client, make):
    """Send what `make` returns ten times a second."""

    async def repeat():
        while True:
            client.send(make())
            await asyncio.sleep(0.1)

    task = asyncio.create_task(repeat())
    try:
        yield
    finally:
        task.cancel()
