"""Starts third-party brokers on free ports: Mosquitto, nats-server, and simulated ones that are unkind."""

import asyncio
import contextlib
import itertools
import shutil
import socket
import struct
import time
from dataclasses import dataclass

import pytest

from flockmq_broker.mqtt import client_packets, packets, properties, reason_codes
from flockmq_broker.mqtt.topic_aliases import NO_ALIASES
from flockmq_broker.optional.bridge.client.mqtt_client import MQTT5_START
from flockmq_broker.topics.topic_names import topic_matcher
from tests.support.waiting import DEADLINE_S

needs_mosquitto = pytest.mark.skipif(
    not (shutil.which("mosquitto") and shutil.which("mosquitto_sub")),
    reason="mosquitto and mosquitto-clients are not installed",
)
needs_nats = pytest.mark.skipif(
    shutil.which("nats-server") is None, reason="nats-server is not installed"
)
OLD_MOSQUITTO = "mosquitto-3.1.1"
"""A Mosquitto that rejects MQTT 5, as before version 1.6."""
KINDS = [
    pytest.param("mosquitto", marks=needs_mosquitto),
    pytest.param(OLD_MOSQUITTO, marks=[needs_mosquitto, pytest.mark.slow]),
    pytest.param("nats", marks=needs_nats),
]
MOSQUITTOS = KINDS[:2]

NATS = """
server_name: foreign
listen: 127.0.0.1:-1
jetstream {{ store_dir: "{directory}" }}
mqtt {{ listen: "127.0.0.1:{port}", ack_wait: "{ack_wait_s}s" }}
"""
MOSQUITTO = """
listener {port} 127.0.0.1
allow_anonymous true
persistence true
persistence_location {directory}/
"""


RESERVED_MAX = 32
"""More ports than one test needs."""
_reserved = []


def free_port():
    """Return a port for a broker. It stays bound, so the kernel gives it to nobody else, also while that is stopped."""
    if len(_reserved) == RESERVED_MAX:
        _reserved.pop(0).close()
    held = socket.socket()
    _reserved.append(held)
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as brokers do, so both may bind it
    held.bind(("127.0.0.1", 0))
    return held.getsockname()[1]


class Foreign:
    """A Mosquitto or nats-server in a process of its own."""

    def __init__(self, kind, directory, extra="", ack_wait_s=30):
        """`ack_wait_s` is when nats-server repeats a message that was not acknowledged."""
        self.kind = kind
        self.directory = directory / kind
        self.directory.mkdir()
        self.port = self._own_port = free_port()
        text = (NATS if kind == "nats" else MOSQUITTO) + extra
        self._file = self.directory / "broker.conf"
        self._file.write_text(
            text.format(port=self.port, directory=self.directory, ack_wait_s=ack_wait_s)
        )
        self._process = None

    async def start(self):
        if self.kind == "nats":
            command = ["nats-server", "-c", str(self._file)]
        else:
            command = ["mosquitto", "-c", str(self._file)]
        self._process = await asyncio.create_subprocess_exec(
            *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL
        )
        async with asyncio.timeout(DEADLINE_S):
            while True:
                assert self._process.returncode is None, f"{self.kind} did not start"
                try:
                    _, writer = await asyncio.open_connection("127.0.0.1", self._own_port)
                except OSError:
                    await asyncio.sleep(0.02)
                else:
                    writer.close()
                    return

    async def kill(self):
        """Stop the broker as `kill -9` does."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()


@contextlib.asynccontextmanager
async def foreign(kind, directory, extra="", **options):
    broker = Foreign(kind, directory, extra, **options)
    try:
        await broker.start()
        if kind == OLD_MOSQUITTO:
            async with VersionGate(broker) as gate:
                broker.port = gate.port
                yield broker
        else:
            yield broker
    finally:
        await broker.kill()


class Cable:
    """Forwards connections to a broker, and can interrupt them."""

    def __init__(self, broker):
        self._port = broker.port
        self._ends = []
        self._connected = True
        self._silent = []

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_):
        self._ends += self._silent
        self.cut()
        self._server.close()
        await self._server.wait_closed()

    def fall_silent(self):
        """Lose all bytes of the present connections and tell neither end, as a failing Wi-Fi does."""
        self._connected = False
        self._silent += self._ends
        self._ends.clear()

    def cut(self):
        self._connected = False
        for writer in self._ends:
            writer.close()
        self._ends.clear()

    def mend(self):
        self._connected = True

    async def _serve(self, reader, writer):
        try:
            far_reader, far_writer = await self._connect(reader, writer)
        except (OSError, EOFError):
            writer.close()
            return
        self._ends += [writer, far_writer]
        if not self._connected:
            self.cut()
        await asyncio.gather(self._carry(reader, far_writer), self._carry(far_reader, writer))

    async def _connect(self, reader, writer):
        return await asyncio.open_connection("127.0.0.1", self._port)

    async def _carry(self, reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(65_536):
                if writer not in self._silent:
                    writer.write(data)
                    await writer.drain()
        if writer not in self._silent:
            writer.close()


class StartingProxy(Cable):
    """Accepts connections and closes them, as a proxy does whose broker is starting, then forwards them."""

    def __init__(self, broker, closes):
        super().__init__(broker)
        self._closes = closes

    async def _connect(self, reader, writer):
        if self._closes:
            self._closes -= 1
            raise ConnectionRefusedError
        return await super()._connect(reader, writer)


class VersionGate(Cable):
    """Forwards connections to a broker, but answers CONNECT of MQTT 5 with these bytes and closes."""

    def __init__(self, broker, answer=packets.encode_connack(1)):
        super().__init__(broker)
        self.rejected = 0
        self._answer = answer

    async def _connect(self, reader, writer):
        head = await reader.readexactly(12)
        if MQTT5_START in head:
            self.rejected += 1
            writer.write(self._answer)
            raise ConnectionRefusedError
        far_reader, far_writer = await super()._connect(reader, writer)
        far_writer.write(head)
        return far_reader, far_writer


class FaultyHub:
    """A broker for QoS 0 that forwards what `mangle(topic, payload)` returns: a list of topics and payloads."""

    def __init__(self, mangle=lambda topic, payload: [(topic, payload)]):
        self.mangle = mangle
        self.seen = []
        self.connections = 0
        self.reads = True
        self.suback_code = 0
        self._clients = {}
        self._server = None

    async def start(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self):
        self._server.close()
        self.cut()
        await self._server.wait_closed()

    def cut(self):
        """Reset every connection."""
        for writer in list(self._clients):
            linger = struct.pack("ii", 1, 0)
            sock = writer.get_extra_info("socket")
            with contextlib.suppress(OSError):  # the client has closed it meanwhile
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            writer.transport.abort()

    def publish(self, topic, payload):
        """Send a message to all subscribers."""
        for writer, filters in list(self._clients.items()):
            if any(topic_matcher(known)(topic) for known in filters):
                writer.write(packets.encode_publish(topic, payload))

    async def _serve(self, reader, writer):
        self.connections += 1
        filters = self._clients[writer] = []
        parser = packets.PacketParser(1 << 20)
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(65536):
                parser.feed(data)
                for kind, flags, body in parser.packets():
                    self._packet(writer, filters, kind, flags, body)
                while not self.reads:
                    await asyncio.sleep(0.01)
        del self._clients[writer]
        writer.close()

    def _packet(self, writer, filters, kind, flags, body):
        if kind == packets.CONNECT:
            writer.write(packets.encode_connack(0))
        elif kind == packets.SUBSCRIBE:
            at = 2
            while at < len(body):
                length = int.from_bytes(body[at : at + 2], "big")
                filters.append(body[at + 2 : at + 2 + length].decode())
                at += length + 3
            writer.write(packets.encode_suback(1, bytes([self.suback_code]) * len(filters)))
        elif kind == packets.PINGREQ:
            writer.write(packets.PINGRESP_PACKET)
        elif kind == packets.PUBLISH:
            topic, payload, _ = packets.parse_publish(flags, body)
            self.seen.append((topic, payload))
            for passed in self.mangle(topic, payload):
                self.publish(*passed)


DISCARD, HANG_UP = "discard", "hang up"
"""Answers to a message besides a reason code: none at all, and closing the connection without a word."""


@dataclass(frozen=True)
class Disconnect:
    """An answer to a message: DISCONNECT with this reason code."""

    code: int


@dataclass(frozen=True)
class Habits:
    """The limits and peculiarities of a hosted broker."""

    mqtt5: bool = True
    """Without MQTT 5, the broker also knows no bridge bit, and returns a client's own messages."""
    messages_s: float = float("inf")
    over_rate: object = reason_codes.QUOTA_EXCEEDED
    """The answer to messages beyond `messages_s`."""
    filters_max: int = 1 << 16
    """A SUBSCRIBE or UNSUBSCRIBE with more filters ends the connection."""
    subscriptions_max: int = 1 << 16
    wildcards_find_retained: bool = True
    retained_after_s: float = 0.0
    """How long after SUBACK the retained values come."""
    keeps_sessions: bool = False
    queue_max: int = 0
    """How many QoS 1 messages a session queues, of which 20 may be in flight; 0: the broker forwards at QoS 0."""
    ignores_mqtt5: bool = False
    """Whether a CONNECT of MQTT 5 gets no answer, as at amqtt."""
    connack_after_s: float = 0.0
    keep_alive_s: int = 0
    """The keep-alive that it demands."""
    forbidden: tuple = ()
    """The filters that it refuses."""


AWS = Habits(
    messages_s=100,
    over_rate=DISCARD,
    filters_max=8,
    subscriptions_max=50,
    wildcards_find_retained=False,
    retained_after_s=0.05,
)
"""AWS IoT Core, by its page of quotas and its developer guide."""
EMQX = Habits(messages_s=100, keeps_sessions=True)
"""EMQX with `messages_rate`."""
RABBITMQ = Habits(mqtt5=False, wildcards_find_retained=False, keeps_sessions=True)
"""RabbitMQ before version 3.13."""


class SessionQueue:
    """The QoS 1 messages for one session. Beyond its limit, it drops the newest, as Mosquitto does."""

    def __init__(self):
        self.writer = None
        self.waiting = []
        self.in_flight = {}
        self._packet_ids = itertools.count(1)

    def send(self, *, again=False):
        """Fill the in-flight window, after repeating what is in it if `again`."""
        if self.writer is None or self.writer.is_closing():
            return
        for packet_id in self.in_flight if again else ():
            self._write(packet_id, packets.FLAG_DUP)
        while self.waiting and len(self.in_flight) < 20:
            packet_id = next(self._packet_ids)
            self.in_flight[packet_id] = self.waiting.pop(0)
            self._write(packet_id, 0)

    def _write(self, packet_id, flags):
        topic, payload, retained, block = self.in_flight[packet_id]
        flags, field = flags | 2 | retained, packets.string_field(topic)
        self.writer.write(packets.publish_frame(flags, field, payload, packet_id, block))


class HostedBroker:
    """A broker in this process, also on virtual time, that has the habits of a hosted one."""

    def __init__(self, habits):
        self.habits = habits
        self.accepted = []
        """Topic, payload and time of each message that it has accepted."""
        self.retained = {}
        self.refusals = self.pings = 0
        self.connects = []
        self.answer = lambda topic, payload: None
        """Returns an answer that overrides the habits, or None."""
        self.busy_for = set()
        """The client ids whose connections it refuses as "server busy"."""
        self.sessions = {}
        """The subscribed filters, by client id."""
        self.queues = {}
        """The queued messages, by client id, if the habits have a queue."""
        self._connections = {}
        self._second = self._count = 0

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_):
        self._server.close()
        self.cut()
        await self._server.wait_closed()

    def cut(self):
        for writer in self._connections:
            writer.close()

    def shut_out(self, client_id):
        """Close a client's connection, and refuse it until it is removed from `busy_for`."""
        self.busy_for.add(client_id)
        self.queues[client_id].writer.close()

    def payloads(self, topic):
        return [payload for each, payload, _ in self.accepted if each == topic]

    def publish(self, topic, payload, *, retained=False, block=b"", sender=None):
        """Retain a message if asked to, and send it to all subscribers."""
        if retained and payload:
            self.retained[topic] = payload
        elif retained:
            self.retained.pop(topic, None)
        mqtt5, queue_max = self.habits.mqtt5, self.habits.queue_max
        receivers = self._connections.items()
        if queue_max:
            receivers = [(self.queues[name], each) for name, each in self.sessions.items()]
        for receiver, filters in receivers:
            options = [each for name, each in filters.items() if topic_matcher(name)(topic)]
            writer = receiver.writer if queue_max else receiver
            if not options or (mqtt5 and sender and writer is sender):
                continue
            is_retained = bool(retained and options[0] & 0x08)
            if not queue_max:
                self._send(writer, topic, payload, is_retained, block)
            elif len(receiver.waiting) < queue_max:
                encoded = properties.with_length(block) if mqtt5 else b""
                receiver.waiting.append((topic, payload, is_retained, encoded))
                receiver.send()

    def _send(self, writer, topic, payload, retained, block=b""):
        block = properties.with_length(block) if self.habits.mqtt5 else b""
        if not writer.is_closing():
            field = packets.string_field(topic)
            writer.write(packets.publish_frame(retained, field, payload, 0, block))

    async def _serve(self, reader, writer):
        self._connections[writer] = {}
        parser = packets.PacketParser(1 << 20)
        if self.habits.connack_after_s:
            await asyncio.sleep(self.habits.connack_after_s)
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(65536):
                for kind, flags, body in parser.packets(data):
                    if not writer.is_closing():
                        self._packet(writer, kind, flags, body)
        del self._connections[writer]
        writer.close()

    def _packet(self, writer, kind, flags, body):
        if kind == packets.CONNECT:
            self._on_connect(writer, client_packets.parse_connect(body))
        elif kind == packets.PUBLISH:
            self._on_publish(writer, flags, body)
        elif kind == packets.SUBSCRIBE:
            self._on_subscribe(writer, body)
        elif kind == packets.UNSUBSCRIBE:
            names = list(client_packets.read_unsubscribe(body, mqtt5=self.habits.mqtt5))
            for name in names:
                self._connections[writer].pop(name, None)
            if len(names) > self.habits.filters_max:
                writer.close()
        elif kind == packets.PINGREQ:
            self.pings += 1
            writer.write(packets.PINGRESP_PACKET)
        elif kind == packets.PUBACK:
            for queue in self.queues.values():
                if queue.writer is writer:
                    del queue.in_flight[packets.parse_packet_id(body)]
                    queue.send()
        else:
            writer.close()

    def _on_connect(self, writer, connect):
        mqtt5 = self.habits.mqtt5
        self.connects.append(connect)
        if connect.options and self.habits.ignores_mqtt5:
            return
        if not mqtt5 and (connect.options or connect.bridge):
            writer.write(packets.encode_connack(1))
            writer.close()
            return
        if connect.client_id in self.busy_for:
            busy = (reason_codes.SERVER_BUSY, []) if mqtt5 else (3,)
            writer.write(packets.encode_connack(*busy))
            writer.close()
            return
        has_keep = self.habits.keeps_sessions and not connect.clean
        is_present = has_keep and connect.client_id in self.sessions
        if not is_present:
            self.sessions[connect.client_id], self.queues[connect.client_id] = {}, SessionQueue()
        self._connections[writer] = self.sessions[connect.client_id]
        values = [(properties.MAXIMUM_QOS, 1)] if mqtt5 else None
        if self.habits.keep_alive_s:
            values.append((properties.SERVER_KEEP_ALIVE, self.habits.keep_alive_s))
        writer.write(packets.encode_connack(0, values, session_present=is_present))
        self.queues[connect.client_id].writer = writer
        self.queues[connect.client_id].send(again=True)

    def _on_subscribe(self, writer, body):
        habits, subscribed, codes = self.habits, self._connections[writer], []
        wanted = dict(client_packets.read_subscribe(body, mqtt5=habits.mqtt5))
        if len(wanted) > habits.filters_max:
            writer.close()
            return
        for name, options in wanted.items():
            if name not in subscribed and len(subscribed) >= habits.subscriptions_max:
                codes.append(reason_codes.QUOTA_EXCEEDED)
                continue
            if name in habits.forbidden:
                codes.append(reason_codes.NOT_AUTHORIZED if habits.mqtt5 else 0x80)
                continue
            subscribed[name] = options
            codes.append(0)
            loop = asyncio.get_running_loop()
            loop.call_later(habits.retained_after_s, self._send_retained, writer, subscribed, name)
        packet_id = packets.parse_packet_id(body[:2])
        writer.write(packets.encode_suback(packet_id, bytes(codes), mqtt5=habits.mqtt5))

    def _send_retained(self, writer, subscribed, name):
        matches = topic_matcher(name) if self.habits.wildcards_find_retained else name.__eq__
        for topic in filter(matches, self.retained) if name in subscribed else ():
            self._send(writer, topic, self.retained[topic], retained=True)

    def _on_publish(self, writer, flags, body):
        resolve = NO_ALIASES.resolve if self.habits.mqtt5 else None
        topic, payload, packet_id, block = packets.read_publish(flags, body, resolve)
        answer = self.answer(topic, payload) or self._answer_by_rate()
        self.refusals += answer != reason_codes.SUCCESS
        if answer == reason_codes.SUCCESS:
            self.accepted.append((topic, payload, time.monotonic()))
            self.publish(topic, payload, retained=flags & 1, block=block, sender=writer)
        if isinstance(answer, Disconnect):
            writer.write(packets.encode_disconnect(answer.code, ""))
        if isinstance(answer, Disconnect) or answer == HANG_UP:
            writer.close()
        elif packet_id and answer != DISCARD:
            writer.write(packets.encode_ack(packets.PUBACK, packet_id, answer))

    def _answer_by_rate(self):
        if self._second != int(time.monotonic()):
            self._second, self._count = int(time.monotonic()), 0
        self._count += 1
        is_over = self._count > self.habits.messages_s
        return self.habits.over_rate if is_over else reason_codes.SUCCESS
