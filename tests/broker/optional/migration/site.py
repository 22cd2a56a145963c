"""A site on virtual time: whole nodes with links in memory, and MQTT clients of other machines, in memory too."""

import asyncio
import shutil
from itertools import combinations

from flockmq.testing.local_fleet import _copy_consistently
from flockmq.testing.network import Network
from flockmq_broker.mesh.wire.frame import decode_bundle
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.server.clients.client5 import Client5, connect5, subscribe5
from tests.broker.server.clients.harness import connect_packet

HERE, THERE = "192.0.2.1", "192.0.2.7"
LATENCY_S = 0.001


def numbers(first, end, prefix=b""):
    return [b"%s%d" % (prefix, number) for number in range(first, end)]


class Site:
    """Devices, all linked with each other unless `edges` says otherwise."""

    def __init__(self, folder):
        self.folder, self.network = folder, Network()
        self.nodes, self.edges = self.network.nodes, None
        self.clients = []
        self.users = lambda: None
        """Returns the `users` of a device that boots."""
        self._linking = asyncio.create_task(self._link())

    def __getitem__(self, name):
        return self.nodes[name]

    async def boot(self, names, wait_s=1.0):
        for name in names:
            store = Store(self.folder / name)
            node = BrokerNode(
                name, store, port=0, durability=Durability.PROCESS, seed=1, users=self.users()
            )
            await node.start()
            self.nodes[name] = node
        self._connect()
        await asyncio.sleep(wait_s)

    async def kill(self, name, *, is_silent=False):
        """End a device as `kill -9` does, or as a power cut does."""
        node, state, left = self[name], self.folder / name, self.folder / "left"
        self.network.remove(name, is_silent=is_silent)
        _copy_consistently(state, left)
        for client in self.clients:
            if client.device == name:
                client.close()
        node.migration._host.linked.clear()
        await node.stop()
        shutil.rmtree(state)
        left.rename(state)

    async def stop(self, name):
        await self[name].stop()
        self.network.remove(name)

    def cut(self, names):
        self.network.partitions.update(dict.fromkeys(names, 1))

    async def heal(self, wait_s=4.0):
        self.network.partitions.clear()
        await asyncio.sleep(wait_s)

    def delay(self, origin, device):
        """Keep a device from getting another one's stream; unicast still arrives. Returns what ends that."""
        mesh, held = self[device]._mesh, []
        intake, receive = mesh._intake, type(mesh._intake).receive_bundle

        class Slow(type(intake)):
            __slots__ = ()

            def receive_bundle(self, peer, data, *times, **flags):
                if decode_bundle(data)[0].origin == origin:
                    held.append((peer, data, *times))
                else:
                    receive(self, peer, data, *times, **flags)

        def end():
            intake.__class__ = Slow.__base__
            for each in held:
                receive(intake, *each)
            self[device].request_flush()

        intake.__class__ = Slow
        return end

    def keeper_of(self, name):
        return self[name].migration.directory.replica_holder

    def other_than(self, *names):
        return next(name for name in self.nodes if name not in names)

    def holders(self, name="c"):
        return [device for device, node in self.nodes.items() if name in node.clients.sessions]

    def replicas(self):
        """Return by device how many messages its copies have."""
        keepers = {
            name: node.migration.replica_holder.replicas.values()
            for name, node in self.nodes.items()
        }
        return {
            name: [c.waiting for c in replicas] for name, replicas in keepers.items() if replicas
        }

    def sessions(self, name):
        return self[name].statistics().broker.log.movable

    def lost(self, name):
        return [(each.messages, each.cause) for each in self[name].statistics().broker.log.lost]

    async def publish(self, name, payloads, topic="t", *, qos=1, each_s=0.0, **options):
        for number, payload in enumerate(payloads):
            self[name].publish_nowait(topic, payload, qos=qos, **options)
            if each_s or number % 200 == 199:
                await asyncio.sleep(each_s or 0.005)
        await asyncio.sleep(0.02)

    def client(self, name="c", address=THERE, **options):
        self.clients.append(Client(self, name, address, **options))
        return self.clients[-1]

    async def subscribed(self, device, qos=1, topic_filter="t", **options):
        """Return a client that has subscribed, once its session has a copy."""
        client = self.client(**options)
        assert await client.connect(device) is False
        await client.subscribe(topic_filter, qos)
        await asyncio.sleep(0.6)
        return client

    async def close(self):
        self._linking.cancel()
        for client in self.clients:
            client.close()
        for name in list(self.nodes):
            self[name].migration._host.linked.clear()
            await self.stop(name)

    def _connect(self):
        self.network.connect(self.edges or list(combinations(sorted(self.nodes), 2)))

    async def _link(self):
        while True:
            self._connect()
            await asyncio.sleep(0.4)


class Refusal(Exception):
    """A CONNACK with a return code."""


class Client:
    """Keeps its state over connections as MQTT demands. It takes a message at QoS 2 once, until its id is released."""

    def __init__(
        self, site, name, address, *, expiry_s=None, login=(None, None), will=None, will_delay_s=0
    ):
        self._site, self.name, self.address = site, name, address
        self._expiry_s, self._login, self._will = expiry_s, login, will
        self._will_delay_s = will_delay_s
        self.device, self.latency_s = "", LATENCY_S
        self.got, self.packets, self.unreleased, self.answers = [], [], set(), []
        self.ignores = set()
        """The kinds of packets that get no answer."""
        self._wire = None

    async def connect(self, device, *, clean=False):
        """Return whether the session is present."""
        self.close()
        self.device, self._parser = device, packets.PacketParser()
        self._connack = asyncio.get_running_loop().create_future()
        self._wire = _Wire(self, self._site[device].clients._new_connection())
        if self._expiry_s is None:
            username, password = self._login
            options = {"username": username, "password": password, "will": self._will}
            self.send(connect_packet(self.name, clean=clean, **options))
        else:
            values = [(properties.SESSION_EXPIRY, self._expiry_s)]
            will = {
                "will": self._will,
                "will_values": [(properties.WILL_DELAY, self._will_delay_s)],
            }
            self.send(connect5(self.name, clean=clean, values=values, **will))
        present, code = await self._connack
        if code:
            raise Refusal(code)
        return bool(present)

    async def subscribe(self, topic_filter, options, values=()):
        if self._expiry_s is None:
            self.send(packets.encode_subscribe(1, [(topic_filter, options)]))
        else:
            self.send(subscribe5((topic_filter, options), values=values))
        await asyncio.sleep(0.01)

    async def leave(self):
        self.send(b"\xe0\0")
        self.close()
        await asyncio.sleep(0.1)

    def send(self, packet):
        if self._wire is not None:
            self._wire.send(packet)

    def close(self):
        if self._wire is not None:
            self._wire.abort()
        self.vanish()

    def vanish(self):
        """Lose the connection, so that the device does not notice."""
        self._wire, self.device = None, ""

    def on_data(self, wire, data):
        for kind, flags, body in self._parser.packets(data) if wire is self._wire else ():
            if kind == packets.CONNACK:
                self._connack.set_result(body[:2])
            elif kind == packets.PUBLISH:
                self._on_publish(flags, body)
            elif kind == packets.PUBREL and kind not in self.ignores:
                self.unreleased.discard(packet_id := packets.parse_packet_id(body))
                self.send(packets.encode_ack(packets.PUBCOMP, packet_id))
            else:
                self.answers.append(kind)

    def _on_publish(self, flags, body):
        if self._expiry_s is None:
            packet = flags, *packets.parse_publish(flags, body)
        else:
            packet = Client5.parse(self, flags, body)
        self.packets.append(packet)
        payload, packet_id, qos = *packet[2:4], flags >> 1 & 3
        if packet_id not in self.unreleased:
            self.got.append(payload)
        if qos == 2:
            self.unreleased.add(packet_id)
        if qos and packets.PUBLISH not in self.ignores:
            self.send(packets.encode_ack(packets.PUBREC if qos == 2 else packets.PUBACK, packet_id))


class _Wire(asyncio.Transport):
    """A connection, as its device sees it. While its client has it, that pings twice a second."""

    def __init__(self, client, connection):
        super().__init__({"sockname": (HERE, 1883), "peername": (client.address, 50_000)})
        self._client, self._connection = client, connection
        self._loop, self._is_closing, self._is_lost = asyncio.get_running_loop(), False, False
        connection.connection_made(self)
        self._loop.call_later(0.5, self._ping)

    def send(self, data):
        self._loop.call_later(self._client.latency_s, self._receive, data)

    def write(self, data):
        if not self._is_closing:
            self._loop.call_later(self._client.latency_s, self._client.on_data, self, data)

    def abort(self):
        if not self._is_closing:
            self._is_closing = True
            self._loop.call_later(2 * self._client.latency_s, self._lose)

    close = write_eof = abort

    def is_closing(self):
        return self._is_closing

    def can_write_eof(self):
        return True

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None): ...
    def pause_reading(self): ...
    def resume_reading(self): ...

    def _receive(self, data):
        if not self._is_lost:
            self._connection.data_received(data)

    def _lose(self):
        self._is_lost = True
        self._connection.connection_lost(None)
        if self._client._wire is self:
            self._client.vanish()

    def _ping(self):
        if self._client._wire is self and not self._is_closing:
            self.send(packets.PINGREQ_PACKET)
            self._loop.call_later(0.5, self._ping)
