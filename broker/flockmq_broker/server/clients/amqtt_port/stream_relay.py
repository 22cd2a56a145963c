"""Relays a connection that an amqtt plugin has accepted itself, such as in a web server, to the device's MQTT server.

The plugin offers only amqtt's stream adapters, which belong to amqtt's thread, whereas the server needs a socket.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from amqtt.mqtt.packet import MQTTFixedHeader

from flockmq_broker.server.limits import READ_BYTES

if TYPE_CHECKING:
    import socket

    from amqtt.adapters import ReaderAdapter, WriterAdapter


async def relay_streams(
    reader: ReaderAdapter, writer: WriterAdapter, server_socket: socket.socket
) -> None:
    """Copy a client's packets to the server, and the server's back, until the connection ends."""
    from_server, to_server = await asyncio.open_connection(sock=server_socket)

    async def pass_requests() -> None:
        with suppress(Exception):  # the streams of a plugin may raise anything at their end
            while (header := await MQTTFixedHeader.from_stream(reader)) is not None:
                size = header.remaining_length
                to_server.write(header.to_bytes() + (await reader.read(size) if size else b""))
                await to_server.drain()
        with suppress(OSError):
            to_server.write_eof()

    requests = asyncio.create_task(pass_requests())
    try:
        with suppress(Exception):
            while data := await from_server.read(READ_BYTES):
                writer.write(data)
                await writer.drain()
            await writer.close()
    finally:
        requests.cancel()
        to_server.close()
