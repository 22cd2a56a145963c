"""TCP, TLS and WebSocket treat clients alike: when they stop reading, and when the broker disconnects them."""

import asyncio
import re
import socket
from contextlib import asynccontextmanager

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.limits import Limits
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.clients import UPGRADE
from tests.broker.server.clients.harness import connect_packet, running
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.parametrize("transport", ["tcp", "tls", "websocket"])

MESSAGES = 100
PAYLOAD = bytes(20_000)
"""All messages together are several times as much as the buffers between the broker and a client take."""
BINARY_FRAME, CLOSE_FRAME = b"\x82", b"\x88"


class Client:
    """A client that looks for packets in the bytes that it receives, and so needs to decode no WebSocket frames."""

    def __init__(self, reader, writer, transport):
        self.reader, self.writer = reader, writer
        self.is_websocket = transport == "websocket"

    def send(self, packet):
        """Send a short packet; by WebSocket as one frame, masked with zeros."""
        head = BINARY_FRAME + bytes([0x80 | len(packet)]) + bytes(4) if self.is_websocket else b""
        self.writer.write(head + packet)

    async def read_until(self, end):
        data = bytearray()
        async with asyncio.timeout(DEADLINE_S):
            while end not in data:
                data += (more := await self.reader.read(1 << 20))
                assert more, "the broker has closed the connection"
        return data


@asynccontextmanager
async def connection(tmp_path, transport):
    """Run a broker whose sockets have small send buffers. Yields its node, and a client that has sent nothing."""
    fleet = FleetIdentities(tmp_path)
    async with running(tls=fleet.tls("self"), websocket=True) as node:
        broker, context = node.broker, None
        for listener in broker.listeners.open.values():
            for listening in listener.sockets:  # accepted ones inherit it
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32_768)
        if transport == "tls":
            context = client_context(fleet, "desk", Role.OPERATOR)
            context.check_hostname = False
        ports = {"tcp": broker.port, "tls": broker.link_port, "websocket": broker.websocket_port}
        reader, writer = await asyncio.open_connection("127.0.0.1", ports[transport], ssl=context)
        try:
            if transport == "websocket":
                writer.write(UPGRADE + b"\r\n")
                await reader.readuntil(b"\r\n\r\n")
            yield node, Client(reader, writer, transport)
        finally:
            writer.transport.abort()


@pytest.mark.slow
async def test_newest_messages_wait_in_the_session_until_the_client_reads_again(
    tmp_path, transport
):
    async with connection(tmp_path, transport) as (node, client):
        client.send(connect_packet("desk") + packets.encode_subscribe(1, [("t", 0)]))
        await client.read_until(packets.encode_suback(1, b"\0"))
        (stream,) = node.broker._connections.open
        for number in range(MESSAGES):  # the client shares this loop, so it reads nothing meanwhile
            node.broker.route("t", PAYLOAD + b"<%d>" % number, 0)
            node.flush()
        assert Limits().unsent_bytes_low < stream.unsent_bytes < 2 * Limits().unsent_bytes_high
        received = await client.read_until(b"<%d>" % (MESSAGES - 1))
        numbers = [int(each) for each in re.findall(rb"<(\d+)>", received)]
        assert numbers == sorted(set(numbers))


@pytest.mark.slow_cases
async def test_client_reads_why_it_is_disconnected(tmp_path, transport):
    async with connection(tmp_path, transport) as (_, client):
        client.send(packets.encode_connect("desk", 0, mqtt5=True) * 2)
        received = await client.read_until(bytes([packets.DISCONNECT << 4]))
        assert received.rpartition(bytes([packets.DISCONNECT << 4]))[2][1] == PROTOCOL_ERROR
        if client.is_websocket and CLOSE_FRAME not in received:
            await client.read_until(CLOSE_FRAME)
        elif transport == "tcp":
            assert await client.reader.read() == b""
