"""The server's side of a WebSocket connection, with limits for handshakes.

The limits cover the number of concurrent handshakes, the size of a request, and the connection rate per address. When
too many handshakes are running, the oldest is dropped. A connection that exceeds a limit is closed and counted. The
`websockets` library itself limits a request to 1 MiB, and does not limit the number of handshakes.

The data of each socket read goes straight to the stream, in one piece. The library would pass each message through a
queue and a task.
"""

import asyncio
from typing import Any, cast

from websockets.asyncio.server import ServerConnection
from websockets.frames import DATA_OPCODES, Frame, Opcode
from websockets.protocol import Event

from flockmq_broker.server.limits import REQUEST_BYTES_MAX
from flockmq_broker.server.transport.byte_stream import ByteStream, ConnectionTable
from flockmq_broker.server.transport.sockets import peer_address, read_rest


class WebSocketConnection(ServerConnection):
    """A connection from its first byte on. The class attributes are set by `connection_class`."""

    connections: ConnectionTable
    accepts_text: bool

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._request_bytes = 0
        self.served_from_s: float | None = None
        """The result of `ConnectionTable.reserve`."""
        self._stream: ByteStream | None = None
        self._received: list[bytes] = []  # data of the current read, or from before `attach`
        self._has_text = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Refuse the connection if there are too many, and drop the oldest handshake if too many are running."""
        connections, handshakes = self.connections, self.connections.upgrades
        transport = cast("asyncio.Transport", transport)
        self.served_from_s = connections.reserve(peer_address(transport))
        if self.served_from_s is None:
            transport.abort()
            return
        if len(handshakes) >= connections.limits.handshakes_max:
            connections.counters.handshakes_dropped += 1
            handshakes.pop(next(iter(handshakes))).abort()
        handshakes[self] = transport
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        """Handle received bytes, and abort a handshake whose request exceeds REQUEST_BYTES_MAX."""
        if self.request is None:
            self._request_bytes += len(data)
            if self._request_bytes > REQUEST_BYTES_MAX:
                self.connections.counters.malformed += 1
                self.transport.abort()
                return
        super().data_received(data)
        self._pass_on()

    def attach(self, stream: ByteStream) -> None:
        """Pass all data to this stream from now on."""
        self._stream = stream
        self._pass_on()

    def process_event(self, event: Event) -> None:
        """Collect data. Packets may be split anywhere, so frames need not be joined to messages."""
        if isinstance(event, Frame) and event.opcode in DATA_OPCODES:
            self._has_text = self._has_text or event.opcode is Opcode.TEXT
            self._received.append(bytes(event.data))
        else:
            super().process_event(event)

    def _pass_on(self) -> None:
        if self._stream is None or not self._received:
            return
        data = b"".join(self._received)
        self._received.clear()
        if self._has_text and not self.accepts_text:
            self._stream.close("a text message")
        else:
            self._stream.data_received(data)

    def pause_writing(self) -> None:
        """Note that the socket is congested."""
        super().pause_writing()
        if self._stream is not None:
            self._stream.pause_writing()

    def resume_writing(self) -> None:
        """Note that the socket has room again."""
        super().resume_writing()
        if self._stream is not None:
            self._stream.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Remove the handshake from the table, and handle the remaining data if a write has failed."""
        self.connections.upgrades.pop(self, None)
        if self.served_from_s is None:
            return
        try:
            is_plain = self.transport.get_extra_info("sslcontext") is None
            if exc is not None and is_plain and (rest := read_rest(self.transport)):
                self.data_received(rest)
        finally:
            super().connection_lost(exc)


def connection_class(
    connections: ConnectionTable, *, accepts_text: bool
) -> type[WebSocketConnection]:
    """Return the connection class for a listener."""
    attributes = {"connections": connections, "accepts_text": accepts_text}
    return type("ListenerConnection", (WebSocketConnection,), attributes)
