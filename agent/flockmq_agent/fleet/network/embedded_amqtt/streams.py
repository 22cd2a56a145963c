"""Repairs the byte streams of amqtt's listeners, so that they yield exactly what a client has sent."""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from amqtt.adapters import ReaderAdapter
from websockets import ConnectionClosed

from flockmq_broker.api.node import read_rest

if TYPE_CHECKING:
    from websockets.asyncio.server import ServerConnection

__all__ = ["WebSocketReader", "keep_data_on_loss"]

_TLS_RECORD_BYTES: Final = 16_384


class WebSocketReader(ReaderAdapter):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """Reads a WebSocket as a stream. amqtt's reader fills a packet that is cut off with copies of its last frame."""

    def __init__(self, websocket: ServerConnection) -> None:
        self._websocket = websocket
        self._buffer = bytearray()

    async def read(self, n: int = -1) -> bytes:
        """Read `n` bytes, or fewer at the end of the stream."""
        with suppress(ConnectionClosed):
            while len(self._buffer) < n:
                self._buffer += await self._websocket.recv(decode=False)
        data = bytes(self._buffer[:n])
        del self._buffer[:n]
        return data

    def feed_eof(self) -> None:
        """Do nothing, since the stream ends with its transport."""


def keep_data_on_loss(transport: Any) -> None:
    """Make a reset or aborted connection end like a closed one: after all data that has arrived.

    A client that closes with unread messages resets its connection. asyncio then discards what it and the kernel have
    buffered, which may be the client's last messages and its DISCONNECT. asyncio has no public way to the layer below
    TLS; the attributes that are used here are the same in Python 3.11 to 3.14, and `LoopThread` never runs uvloop.
    """
    protocol, tls = transport.get_protocol(), getattr(transport, "_ssl_protocol", None)
    session = transport.get_extra_info("ssl_object")
    if session is not None and tls is None:  # a later Python may differ
        return
    lowest = tls or protocol
    on_lost, plain = lowest.connection_lost, tls._transport if tls else transport  # noqa: SLF001 - see the docstring

    def connection_lost(_: Exception | None) -> None:
        del lowest.connection_lost
        try:
            rest = read_rest(plain)
            if tls is not None:
                tls._incoming.write(rest)  # noqa: SLF001 - see the docstring
                rest = _decrypt_rest(session)
            if rest:
                protocol.data_received(rest)
        finally:
            on_lost(None)

    lowest.connection_lost = connection_lost


def _decrypt_rest(session: ssl.SSLObject) -> bytes:
    records = []
    with suppress(ssl.SSLError):
        while record := session.read(_TLS_RECORD_BYTES):
            records.append(record)
    return b"".join(records)
