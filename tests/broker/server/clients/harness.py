"""A fake node, raw MQTT clients, and functions that wait for conditions."""

import asyncio
import shutil
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress

import pytest

from flockmq_broker.base.errors import Refused
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mqtt import packets
from flockmq_broker.security.trust import TlsAt
from flockmq_broker.security.users.users_file import UsersAt
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.ingress import Pipe, TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.topic_names import topic_matcher
from tests.support.waiting import DEADLINE_S

WIDE = Limits(inflight_messages_min=Limits().inflight_messages_max)
"""For clients that read many messages without acknowledging them."""


class NoWills:
    """What a node knows about wills that is alone."""

    def __init__(self) -> None:
        self.watched_topics = Counter()

    def published(self, topic_hash) -> int:
        return 0

    def has(self, topic, payload, number) -> bool:
        return False


class FakeNode:
    """Routes what clients publish straight back, and flushes at the end of the turn."""

    def __init__(self) -> None:
        self.broker: EmbeddedBroker | None = None
        self.retained: dict[str, tuple[bytes, int]] = {}
        self.properties: dict[str, bytes] = {}
        self.published: list[tuple[str, bytes, int, bool]] = []
        self.links: list[tuple[str, Pipe]] = []
        self.detached: list[tuple[str, Pipe]] = []
        self.frames: deque[tuple[str, bytes]] = deque()
        self.refuse = 0  # number of publishes to refuse
        self.hold = False  # do not flush until `flush` is called
        self.committed = True
        self.changed = asyncio.Event()
        self._scheduled = False
        self.known_wills = NoWills()

    def client_publish(self, topic, payload, qos, *, retained, properties=b"", **_) -> int:
        self.changed.set()
        if self.refuse:
            self.refuse -= 1
            raise Refused
        self.published.append((topic, payload, qos, retained))
        if retained:
            if payload:
                self.retained[topic] = (payload, qos)
                self.properties[topic] = properties
            else:
                self.retained.pop(topic, None)
        self.broker.route(topic, payload, qos, retained=retained, properties=properties)
        return 0

    def retained_matching(self, topic_filter) -> Iterator[tuple[str, bytes, int]]:
        matches = topic_matcher(topic_filter)
        for topic, (payload, qos) in self.retained.items():
            if matches(topic):
                yield topic, payload, qos

    def retained_properties(self, topic) -> bytes:
        return self.properties.get(topic, b"")

    def is_exclusive(self, topic) -> bool:
        return False

    def defer_initial(self, topic_filter, then) -> bool:
        return False

    def is_leased(self, topic) -> bool:
        return False

    def retained_entry(self, topic) -> RetainedEntry | None:
        return (
            RetainedEntry(0, 0, "self", *self.retained[topic]) if topic in self.retained else None
        )

    def retained_count(self) -> int:
        return len(self.retained)

    def link_attached(self, peer, pipe) -> None:
        self.links.append((peer, pipe))
        self.changed.set()

    def link_frame(self, peer, pipe, frame) -> None:
        assert (peer, pipe) in self.links
        self.frames.append((peer, frame))
        self.changed.set()

    def link_detached(self, peer, pipe) -> None:
        self.links.remove((peer, pipe))
        self.detached.append((peer, pipe))
        self.changed.set()

    def send_wills(self, peer, message) -> bool:
        return True

    def receive_wills(self, callback) -> None: ...

    def boot_of(self, peer) -> int:
        return 1

    def clock(self) -> int:
        return time.time_ns() // 1_000_000 << 16

    def has_neighbours(self) -> bool:
        return bool(self.links)

    def review_interest(self) -> None: ...
    def report_agent_end(self, heartbeat_topic) -> None: ...
    def report_client_end(self, client_id, *, has_failed) -> None: ...
    def report_agent_subscriptions(self, heartbeat_topic, filters) -> None: ...
    def report_early_expiry(self, correction) -> None: ...

    def request_flush(self) -> None:
        self.changed.set()
        if not self._scheduled and not self.hold:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        self._scheduled = False
        self.broker.flush(TurnResult(self.committed))

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until something that the broker reports makes a condition true."""
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                self.changed.clear()
                await self.changed.wait()


class Nowhere:
    """Accepts every call, as a node or a connection."""

    lagging = is_command = False

    def __init__(self) -> None:
        self.known_wills = NoWills()

    def client_publish(self, *_, **__) -> int:
        return 0

    def retained_matching(self, topic_filter):
        return [(f"r/{number}", b"r", number % 3) for number in range(9)]

    def retained_properties(self, topic) -> bytes:
        return b""

    def is_exclusive(self, topic) -> bool:
        return False

    def defer_initial(self, topic_filter, then) -> bool:
        return False

    def is_leased(self, topic) -> bool:
        return False

    def clock(self) -> int:
        return 1 << 16

    def has_neighbours(self) -> bool: ...
    def review_interest(self) -> None: ...
    def report_agent_end(self, heartbeat_topic) -> None: ...
    def report_client_end(self, client_id, *, has_failed) -> None: ...
    def report_agent_subscriptions(self, heartbeat_topic, filters) -> None: ...
    def report_early_expiry(self, correction) -> None: ...
    def request_flush(self) -> None: ...
    def write_packets(self, packets) -> None: ...
    def drop(self, reason, code=0) -> None: ...
    def set_lagging(self, *, lagging) -> None: ...
    def on_taken_over(self) -> None: ...


@asynccontextmanager
async def running(
    *,
    limits: Limits | None = None,
    websocket: bool = False,
    tls: TlsAt | None = None,
    users: UsersAt | None = None,
    plugins: dict[str, dict[str, object]] | None = None,
    **options: object,
) -> AsyncIterator[FakeNode]:
    node = FakeNode()
    port = 0 if websocket else None
    node.broker = EmbeddedBroker(
        node,
        node,
        "self",
        port=0,
        websocket_port=port,
        tls=tls,
        users=users,
        plugins=plugins,
        limits=limits,
        **options,
    )
    await node.broker.start()
    try:
        yield node
    finally:
        node.hold = False
        await node.broker.shutdown()


class RawClient:
    """A client that sends exactly the bytes given, and parses what it receives."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.parser = packets.PacketParser()

    def send(self, *parts: bytes) -> None:
        self.writer.write(b"".join(parts))

    async def packet(self) -> tuple[int, int, bytes]:
        """Return the next packet, which must come soon; EOFError when the broker has closed."""
        async with asyncio.timeout(DEADLINE_S):
            return await self.next_packet()

    async def next_packet(self) -> tuple[int, int, bytes]:
        """Return the next packet, whenever it comes; EOFError when the broker has closed."""
        while True:
            for packet in self.parser.packets():
                return packet
            data = await self.reader.read(65_536)
            if not data:
                raise EOFError
            self.parser.feed(data)

    async def expect(self, kind: int, body: bytes | None = None) -> bytes:
        got, flags, got_body = await self.packet()
        assert got == kind, (got, flags, got_body)
        if body is not None:
            assert got_body == body
        return got_body

    async def publish(self) -> tuple[int, str, bytes, int]:
        """Return the flags, topic, payload and packet id of the next packet, a PUBLISH."""
        kind, flags, body = await self.packet()
        assert kind == packets.PUBLISH, (kind, flags, body)
        return flags, *packets.parse_publish(flags, body)

    async def take(self, count: int) -> list[bytes]:
        """Return the payloads of the next messages, and acknowledge those at QoS 1."""
        payloads = []
        for _ in range(count):
            _, _, payload, packet_id, *_ = await self.publish()
            payloads.append(payload)
            if packet_id:
                self.send(packets.encode_ack(packets.PUBACK, packet_id))
        return payloads

    async def closed(self) -> list[tuple[int, int, bytes]]:
        """Wait for the broker to close; returns what came before."""
        found = []
        try:
            while True:
                found.append(await self.packet())
        except (EOFError, ConnectionError):
            return found

    async def quiet(self) -> None:
        """Check that nothing else arrives: the next packet is the answer to a ping."""
        self.send(packets.PINGREQ_PACKET)
        await self.expect(packets.PINGRESP)

    async def rest(self) -> list[tuple[int, int, bytes]]:
        """Return all packets that arrive before the answers to two pings.

        The first answer may overtake messages of the same turn; the second does not.
        """
        found = []
        for _ in range(2):
            self.send(packets.PINGREQ_PACKET)
            while (packet := await self.packet())[0] != packets.PINGRESP:
                found.append(packet)
        return found

    async def messages(self) -> list[tuple[int, str, bytes]]:
        """Return flags, topic and payload of the messages in `rest`."""
        return [
            (flags, *packets.parse_publish(flags, body)[:2])
            for kind, flags, body in await self.rest()
            if kind == packets.PUBLISH
        ]

    async def subscribe(self, topic_filter: str, qos: int = 0) -> int:
        self.send(packets.encode_subscribe(1, [(topic_filter, qos)]))
        return (await self.expect(packets.SUBACK))[2]


def connect_packet(
    client_id: str = "",
    *,
    clean: bool = True,
    keep_alive_s: int = 0,
    will: tuple[str, bytes, int, bool] | None = None,
    level: int = 4,
    username: str | None = None,
    password: bytes | None = None,
) -> bytes:
    flags = 2 * clean | (username is not None) << 7 | (password is not None) << 6
    payload = packets.string_field(client_id)
    if will is not None:
        topic, message, qos, retained = will
        flags |= 4 | qos << 3 | retained << 5
        payload += packets.string_field(topic) + len(message).to_bytes(2, "big") + message
    payload += b"" if username is None else packets.string_field(username)
    payload += b"" if password is None else len(password).to_bytes(2, "big") + password
    protocol = packets.string_field("MQIsdp" if level & 0x7F == 3 else "MQTT")
    body = protocol + bytes((level, flags)) + keep_alive_s.to_bytes(2, "big") + payload
    assert len(body) < 128
    return bytes((0x10, len(body))) + body


@asynccontextmanager
async def socket_to(node: FakeNode, address: str = "127.0.0.1") -> AsyncIterator[RawClient]:
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", node.broker.port, local_addr=(address, 0)
    )
    try:
        yield RawClient(reader, writer)
    finally:
        writer.transport.abort()
        with suppress(ConnectionError):
            await writer.wait_closed()


@asynccontextmanager
async def client(
    node: FakeNode, client_id: str = "", **options: object
) -> AsyncIterator[RawClient]:
    """Connect a client. Its `present` is the session-present flag."""
    async with socket_to(node) as raw:
        raw.send(connect_packet(client_id, **options))
        body = await raw.expect(packets.CONNACK)
        assert body[1] == 0
        raw.present = bool(body[0])
        yield raw


def program(name: str) -> str:
    """Return where a program is. Without it the test is skipped, so that `make test` needs no package of the system."""
    path = shutil.which(name)
    if path is None:
        pytest.skip("mosquitto-clients is not installed")
    return path
