"""A WebSocket client is sent no pings: paho answers them in a way that ends the connection."""

import asyncio

import pytest

from tests.broker.server.clients.clients import UPGRADE
from tests.broker.server.clients.harness import connect_packet, running

BINARY_FRAME = b"\x82"
UNMASKED = bytes(4)


@pytest.mark.virtual_time
async def test_silent_client_is_sent_nothing_for_an_hour() -> None:
    async with running(websocket=True) as node:
        port = node.broker.websocket_port
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(UPGRADE + b"\r\n")
        await reader.readuntil(b"\r\n\r\n")
        connect = connect_packet("quiet")
        writer.write(BINARY_FRAME + bytes([0x80 | len(connect)]) + UNMASKED + connect)
        assert await reader.readexactly(6) == BINARY_FRAME + b"\x04\x20\x02\x00\x00"
        await asyncio.sleep(3600)
        writer.write(BINARY_FRAME + b"\x82" + UNMASKED + b"\xc0\x00")
        assert await reader.readexactly(4) == BINARY_FRAME + b"\x02\xd0\x00"
        writer.transport.abort()
