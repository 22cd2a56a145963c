"""Clients in common use for tests, and a WebSocket client like a browser's."""

import asyncio
import contextlib
from asyncio.subprocess import PIPE

import websockets
from websockets.asyncio.client import connect as websocket_connect

from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.harness import FakeNode, program
from tests.support.waiting import DEADLINE_S

UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: mqtt\r\n"
)
"""Opens a WebSocket, once an empty line follows."""


async def run(name: str, node: FakeNode, *arguments: str) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        program(name), "-h", "127.0.0.1", "-p", str(node.broker.port), *arguments, stdout=PIPE
    )


async def line(stream: asyncio.StreamReader) -> str:
    async with asyncio.timeout(DEADLINE_S):
        return (await stream.readline()).decode().rstrip("\n")


@contextlib.asynccontextmanager
async def browser(node: FakeNode):
    async with websocket_connect(
        f"ws://127.0.0.1:{node.broker.websocket_port}",
        subprotocols=[websockets.Subprotocol("mqtt")],
        max_size=None,
        open_timeout=DEADLINE_S,
    ) as websocket:
        assert websocket.subprotocol == "mqtt"
        yield websocket


class Browser:
    """Sends and receives packets over a WebSocket."""

    def __init__(self, websocket: websockets.asyncio.client.ClientConnection) -> None:
        self.websocket = websocket
        self.parser = packets.PacketParser()

    async def packet(self) -> tuple[int, int, bytes]:
        async with asyncio.timeout(DEADLINE_S):
            while (packet := next(self.parser.packets(), None)) is None:
                self.parser.feed(await self.websocket.recv())
            return packet


@contextlib.asynccontextmanager
async def by_tls(node: FakeNode, fleet: FleetIdentities, name: str, role: Role):
    secured = client_context(fleet, name, role)
    reader, writer = await asyncio.open_connection("localhost", node.broker.link_port, ssl=secured)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
