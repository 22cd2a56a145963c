"""MQTT over WebSocket: wraps a WebSocket as an asyncio transport, so that `ByteStream` serves it like TCP.

Until the client is admitted, a message may be as long as a CONNECT. Text messages break the protocol (MQTT 3.1.1
section 6) and close the connection, except at amqtt's port.

Assumes: the `websockets` release that amqtt requires. Why not amqtt's adapters: they turn text into packets, and queue
without a limit for a slow browser.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from websockets import Subprotocol
from websockets.asyncio.server import Server, ServerConnection, serve
from websockets.protocol import State

from flockmq_broker.mqtt.limits import CONNECT_BYTES_MAX
from flockmq_broker.server.limits import WEBSOCKET_MESSAGE_BYTES_MAX
from flockmq_broker.server.transport.byte_stream import ByteStream, ConnectionTable
from flockmq_broker.server.transport.proxies import Proxies
from flockmq_broker.server.transport.websocket_connection import (
    WebSocketConnection,
    connection_class,
)

# The library logs a traceback for each failed handshake, so anyone could fill the log.
_quiet = logging.getLogger(f"{__name__}.library")
_quiet.setLevel(logging.CRITICAL)


class WebSocketTransport(asyncio.Transport):
    """Writes to a socket through a WebSocket."""

    def __init__(self, websocket: WebSocketConnection) -> None:
        super().__init__()
        self._websocket = websocket
        self._closing: asyncio.Task[None] | None = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes as one binary message. They may be several packets, or part of one."""
        protocol = self._websocket.protocol
        if protocol.state is State.OPEN and self._closing is None:
            protocol.send_binary(bytes(data))
            self._websocket.send_data()

    def get_write_buffer_size(self) -> int:
        """Return how many bytes were accepted and not sent."""
        return self._websocket.transport.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set when `pause_writing` and `resume_writing` are called."""
        self._websocket.transport.set_write_buffer_limits(high, low)

    def pause_reading(self) -> None:
        """Stop reading from the socket."""
        if not self._websocket.transport.is_closing():
            self._websocket.transport.pause_reading()

    def resume_reading(self) -> None:
        """Continue to read."""
        if not self._websocket.transport.is_closing():
            self._websocket.transport.resume_reading()

    def close(self) -> None:
        """Close once everything written is sent."""
        if self._closing is None:
            self._closing = asyncio.create_task(self._websocket.close())

    def can_write_eof(self) -> bool:
        """Return True."""
        return True

    def write_eof(self) -> None:
        """Close: a WebSocket does so once the peer has answered."""
        self.close()

    def abort(self) -> None:
        """Close at once, without a closing handshake."""
        self._websocket.transport.abort()

    def is_closing(self) -> bool:
        """Return whether this side has closed the connection."""
        return self._closing is not None or self._websocket.transport.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the TCP transport below."""
        return self._websocket.transport.get_extra_info(name, default)


async def listen_for_websockets(
    connections: ConnectionTable,
    proxies: Proxies,
    make_stream: Callable[[], ByteStream],
    address: dict[str, Any],
    *,
    accepts_text: bool = False,
) -> Server:
    """Open a listener. `address` is for `asyncio.loop.create_server`: a host and a port, or a socket.

    Raises:
        OSError: The address cannot be used.
    """

    async def connected(websocket: ServerConnection) -> None:
        connections.upgrades.pop(websocket, None)
        stream = make_stream()
        stream.on_admitted = partial(_allow_long_messages, websocket)
        assert isinstance(websocket, WebSocketConnection)
        stream.served_from_s = websocket.served_from_s
        stream.connection_made(WebSocketTransport(websocket))
        websocket.attach(stream)
        try:
            await websocket.wait_closed()
        finally:
            stream.connection_lost(None)

    listener_connection = connection_class(connections, accepts_text=accepts_text)

    def create_connection(*arguments: Any, **options: Any) -> asyncio.BaseProtocol:
        return proxies.before(listener_connection(*arguments, **options))

    return await serve(
        connected,
        **address,
        subprotocols=[
            Subprotocol("mqtt"),
            Subprotocol("mqttv3.1"),
        ],  # MQTT 3.1 clients use the second name
        compression=None,
        open_timeout=connections.limits.handshake_s,
        close_timeout=connections.limits.handshake_s,
        # No pings: paho's answers break the protocol of WebSocket, and the library would disconnect it. Lost peers are
        # detected by MQTT's keep-alive and by TCP.
        ping_interval=None,
        max_size=CONNECT_BYTES_MAX,
        logger=_quiet,
        create_connection=create_connection,  # type: ignore[arg-type]  # any protocol factory works
    )


def _allow_long_messages(websocket: ServerConnection) -> None:
    websocket.protocol.max_size = WEBSOCKET_MESSAGE_BYTES_MAX
