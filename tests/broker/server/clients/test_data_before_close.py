"""Whatever a client sent before it closed is handled, also if a write to it fails or it has to wait meanwhile."""

import asyncio
import contextlib
import fcntl
import select
import socket
import ssl
import struct
import termios
from contextlib import asynccontextmanager
from functools import partial

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.lost_transport import LostTransport
from flockmq_broker.server.transport.sockets import has_closed, peer_address
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.clients import UPGRADE
from tests.broker.server.clients.harness import client, connect_packet, running
from tests.support.waiting import DEADLINE_S, until

WILL = ("pump/status", b"offline", 1, True)
TRANSPORTS = ["tcp", "tls", "websocket"]
KERNEL_BYTES = 200_000
"""What the device's system receives for a connection before the device reads it."""
FEW_PACKETS_S = 1e-6
"""A time slice of few packets."""


class Pump:
    """A client with a will, on a blocking socket."""

    def __init__(self, node, fleet, transport):
        ports = {"tcp": node.broker.port, "websocket": node.broker.websocket_port}
        port = ports.get(transport, node.broker.link_port)
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S)
        if transport == "tls":
            context = client_context(fleet, "pump", Role.OPERATOR)
            self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        self.is_websocket = transport == "websocket"
        if self.is_websocket:
            self.socket.sendall(UPGRADE + b"\r\n")
            self.read_until(b"\r\n\r\n")

    def read_until(self, end):
        data = b""
        while not data.endswith(end):
            data += self.socket.recv(1024)

    def connect(self):
        self.send(connect_packet("pump", will=WILL))
        self.read_until(packets.encode_connack(0))

    def send(self, data):
        """Send bytes; by WebSocket as one frame, masked with zeros."""
        if self.is_websocket:
            data = struct.pack("!BBQL", 0x82, 0x80 | 127, len(data), 0) + data
        self.socket.sendall(data)

    async def say_goodbye(self, messages):
        """Publish so many messages, and disconnect. Returns once the device's system has everything.

        If the client closed earlier, its own system would drop the rest because of an unread acknowledgement.
        """
        packet = packets.encode_publish
        words = [
            packet(topic, payload, qos, packet_id=packet_id)
            for packet_id, (topic, payload, qos, _) in enumerate(last_words(messages), 1)
        ]
        await asyncio.to_thread(self.send, b"".join((*words, packets.DISCONNECT_PACKET)))
        unacknowledged = partial(fcntl.ioctl, self.socket, termios.TIOCOUTQ, bytes(4))
        await until(lambda: not any(unacknowledged()), "the arrival of everything")


def last_words(messages):
    """Return what the client publishes at the end."""
    return [("pump/last", b"%0100d" % number, 1, False) for number in range(messages)]


@asynccontextmanager
async def device(tmp_path, transport):
    """Run a device. Yields it, and a function that opens a connection to it."""
    fleet, pumps = FleetIdentities(tmp_path), []

    async def open_connection():
        pumps.append(await asyncio.to_thread(Pump, node, fleet, transport))
        return pumps[-1]

    async with running(tls=fleet.tls("self"), websocket=True) as node:
        for listener in node.broker.listeners.open.values():
            for listening in listener.sockets:  # accepted ones inherit it
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, KERNEL_BYTES)
        try:
            yield node, open_connection
        finally:
            for pump in pumps:
                pump.socket.close()


async def ended(node):
    await until(lambda: not node.broker._connections.open, "the end of the connection")
    assert not node.broker._router.sessions


@pytest.fixture
def slices(monkeypatch):
    """Return a function that sets how long clients may work in a turn."""
    return lambda node, slice_s: monkeypatch.setattr(
        node.broker._connections.slices, "_slice_s", slice_s
    )


async def lose_while_writing(node, pump, slices, messages):
    """Let the client publish and close before anything is handled, and fail to write to it.

    It leaves a message unread, so its system resets the connection.
    """

    def write():
        node.broker.route("busy", b"1", 0)
        node.flush()

    await asyncio.to_thread(pump.connect)
    pump.send(packets.encode_subscribe(1, [("busy", 0)]))
    await asyncio.to_thread(pump.read_until, packets.encode_suback(1, b"\0"))
    slices(node, 0.0)  # used up at its start
    await pump.say_goodbye(messages)
    write()
    await until(lambda: select.select([pump.socket], [], [], 0)[0], "an unread message")
    pump.socket.close()
    write()


@pytest.mark.slow
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("messages", [1, 1500])
async def test_goodbye_counts_if_a_write_fails_before_it_is_read(
    tmp_path, slices, transport, messages
) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        await lose_while_writing(node, await open_connection(), slices, messages)
        node.refuse = 3  # as if the mesh was full
        slices(node, FEW_PACKETS_S)
        await ended(node)
        assert node.published == last_words(messages)


@pytest.mark.slow
@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_device_stops_while_a_lost_client_waits(tmp_path, slices, transport) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        await lose_while_writing(node, await open_connection(), slices, 1500)
        (stream,) = node.broker._connections.open
        await until(lambda: isinstance(stream._transport, LostTransport), "the loss")
        await node.broker.shutdown()
        await ended(node)
        assert WILL not in node.published


@pytest.mark.slow
@pytest.mark.parametrize("reason_sent", [False, True])
async def test_lost_client_that_waits_can_be_disconnected(tmp_path, slices, reason_sent) -> None:
    async with device(tmp_path, "tcp") as (node, open_connection):
        pump = await open_connection()
        address = pump.socket.getsockname()
        await lose_while_writing(node, pump, slices, 1500)
        (stream,) = node.broker._connections.open
        await until(lambda: isinstance(stream._transport, LostTransport), "the loss")
        assert peer_address(stream._transport) == address[0]
        assert stream._transport.get_extra_info("socket") is None, (
            "its descriptor may be in use again"
        )
        if reason_sent:
            stream.close("a test", reason_sent=True)
        else:
            stream.drop("a test")
        slices(node, FEW_PACKETS_S)
        await ended(node)


@pytest.mark.slow
@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_client_is_released_if_its_last_words_cannot_be_handled(
    tmp_path, slices, monkeypatch, transport
) -> None:
    def fail_later(node, slice_s):
        slices(node, slice_s)
        (stream,) = node.broker._connections.open
        receive = stream.data_received

        def fail_once_paused(data):
            if stream._is_paused:
                raise RuntimeError("a defect")
            receive(data)

        monkeypatch.setattr(stream, "data_received", fail_once_paused)

    async with device(tmp_path, transport) as (node, open_connection):
        await lose_while_writing(node, await open_connection(), fail_later, 1500)
        slices(node, FEW_PACKETS_S)
        await ended(node)


def close(pump):
    pump.socket.close()


def close_one_side(pump):
    socket.socket.shutdown(pump.socket, socket.SHUT_WR)  # that of TLS would also stop decrypting


def close_tls_first(pump):
    pump.socket.setblocking(False)
    with contextlib.suppress(ssl.SSLError):  # no answer yet
        pump.socket.unwrap()
    pump.socket.close()


ENDS = [
    *((transport, end) for transport in TRANSPORTS for end in (close, close_one_side)),
    ("tls", close_tls_first),
]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("transport", "end"), ENDS)
async def test_client_may_close_before_its_messages_are_handled(
    tmp_path, slices, transport, end
) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        pump = await open_connection()
        await asyncio.to_thread(pump.connect)
        slices(node, FEW_PACKETS_S)
        await pump.say_goodbye(1500)
        end(pump)
        await ended(node)
        assert node.published == last_words(1500)


@pytest.mark.slow_cases
@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_client_that_has_closed_its_side_gets_all_acknowledgements(
    tmp_path, slices, transport
) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        pump = await open_connection()
        await asyncio.to_thread(pump.connect)
        slices(node, FEW_PACKETS_S)
        words = [packets.encode_publish("pump/last", b"", 1, packet_id=7)] * 1000
        pump.send(b"".join(words))
        close_one_side(pump)
        received = b""
        # At the end, OpenSSL writes an alert to the closed side, whose failure Python 3.13 reports.
        with contextlib.suppress(BrokenPipeError):
            while data := await asyncio.to_thread(pump.socket.recv, 65_536):
                received += data
        assert received.count(packets.encode_ack(packets.PUBACK, 7)) == 1000


@pytest.mark.slow_cases
@pytest.mark.parametrize(("transport", "end"), ENDS)
async def test_client_may_close_before_it_is_admitted(
    tmp_path, monkeypatch, transport, end
) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        authenticator, closed = node.broker._authenticator, asyncio.Event()
        admit = authenticator.admit

        async def admit_later(*arguments):
            await closed.wait()
            return await admit(*arguments)

        monkeypatch.setattr(authenticator, "admit", admit_later)
        pump = await open_connection()
        pump.send(connect_packet("pump", will=WILL))
        await pump.say_goodbye(300)
        end(pump)
        connections = node.broker._connections.open
        await until(
            lambda: any(has_closed(stream._transport) for stream in connections),
            "the news that it closed",
        )
        closed.set()
        await ended(node)
        assert node.published == last_words(300)


@pytest.mark.slow
@pytest.mark.parametrize(("transport", "end"), ENDS)
async def test_client_may_close_while_the_node_is_full(tmp_path, transport, end) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        pump = await open_connection()
        await asyncio.to_thread(pump.connect)
        node.refuse = 3
        await pump.say_goodbye(300)
        end(pump)
        await ended(node)
        assert node.published == last_words(300)


@pytest.mark.slow
@pytest.mark.parametrize("transport", TRANSPORTS)
async def test_client_may_return_before_its_messages_are_handled(
    tmp_path, slices, transport
) -> None:
    async with device(tmp_path, transport) as (node, open_connection):
        pump = await open_connection()
        await asyncio.to_thread(pump.connect)
        again = await open_connection()
        slices(node, 0.0)
        await pump.say_goodbye(1500)
        pump.socket.close()
        slices(node, FEW_PACKETS_S)
        await asyncio.to_thread(again.connect)
        assert node.published == last_words(1500)
        await again.say_goodbye(1)
        again.socket.close()
        await ended(node)
        assert node.published == last_words(1500) + last_words(1)


async def test_client_may_return_although_its_former_connection_takes_nothing() -> None:
    limits = Limits(refused_stall_s=0.05)
    async with running(limits=limits) as node, client(node, "pump") as before:
        before.send(packets.encode_subscribe(1, [("busy", 0)]))
        await before.expect(packets.SUBACK)
        before.writer.transport.pause_reading()
        (stream,) = node.broker._connections.open
        while not stream.unsent_bytes:
            node.broker.route("busy", bytes(100_000), 0)
            node.flush()
        before.writer.write_eof()
        await until(lambda: has_closed(stream._transport), "the news that it closed")
        async with client(node, "pump") as again:
            await again.quiet()
