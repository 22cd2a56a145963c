"""TLS handshakes of accepted connections and dialled links, set up so that a peer's final data is not lost.

If a client closes with unread messages, its kernel resets the connection. The next write fails, but the data that the
client sent before, such as DISCONNECT, can still be read from the socket. asyncio's TLS protocol reports the end only
once the socket is closed. So a wrapper protocol sits in front of the TLS protocol, and feeds it the remaining data
first.

If a client closes before the application has read everything, uvloop's TLS protocol would drop the rest. So the wrapper
delays the end of the stream until everything is read.

Assumes: asyncio's loop or uvloop's. On failure: the connection is closed, and the caller gets the reason.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from typing import Final, cast

from flockmq_broker.server.limits import READ_BYTES
from flockmq_broker.server.transport.byte_stream import ByteStream
from flockmq_broker.server.transport.handshake_thread import ThreadedHandshake
from flockmq_broker.server.transport.proxies import Peer, with_peer
from flockmq_broker.server.transport.sockets import read_rest

_UNREAD_S: Final = 0.005
"""Polling interval while waiting for the application to read everything. The value is an estimate."""


class _EarlyData(asyncio.Protocol):
    """Buffers the data that arrives before the real protocol is installed."""

    __slots__ = ("_data",)

    def __init__(self) -> None:
        self._data = b""

    def data_received(self, data: bytes) -> None:
        self._data += data

    def take(self) -> bytes:
        """Return the buffered data and clear it, since uvloop keeps this object as long as the connection."""
        data, self._data = self._data, b""
        return data


class _TlsWrapper(asyncio.BufferedProtocol):
    """Wraps a TLS protocol, and feeds it the early bytes and the bytes that are left after a failed write.

    The TLS protocol reads all other data directly. The end of the stream is passed on once the application has read
    everything.
    """

    __slots__ = ("_buffer", "_tls", "_transport", "buffer_updated", "handshake", "secured")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._tls: asyncio.BufferedProtocol = self
        self.handshake = ThreadedHandshake(transport)
        self.secured: asyncio.Transport | None = None  # set after the handshake

    def begin(self, early: bytes) -> None:
        """Insert this wrapper in front of the transport's TLS protocol."""
        self._tls = cast("asyncio.BufferedProtocol", self._transport.get_protocol())
        self.buffer_updated = self._tls.buffer_updated  # type: ignore[method-assign]  # saves a call per read
        # The TLS protocol would read 256 KiB at once. Its own buffer and OpenSSL's would then both keep that size until
        # the connection closes, and no limit counts them.
        self._buffer = memoryview(self._tls.get_buffer(READ_BYTES))[:READ_BYTES]
        self._transport.set_protocol(self)
        self._feed(early)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - asyncio defines the signature
        return self._buffer

    def _feed(self, data: bytes) -> None:
        while data:
            size = min(READ_BYTES, len(data))
            self._buffer[:size] = data[:size]
            self._tls.buffer_updated(size)
            data = data[size:]

    def eof_received(self) -> bool:
        self.handshake.has_eof = True
        asyncio.get_running_loop().call_soon(self._end)
        return True

    def _end(self) -> None:
        if self._transport.is_closing():
            return
        if self._has_unread():
            asyncio.get_running_loop().call_later(_UNREAD_S, self._end)
            return
        self._tls.eof_received()
        self._transport.close()

    def _has_unread(self) -> bool:
        secured = self.secured
        if secured is None:
            return not self.handshake.waits_for_peer
        if secured.is_closing():
            return False
        encrypted_bytes: int = secured.get_read_buffer_size()  # type: ignore[attr-defined]  # TLS only
        decrypted_bytes: int = secured.get_extra_info("ssl_object").pending()
        return not secured.is_reading() or encrypted_bytes + decrypted_bytes > 0

    def pause_writing(self) -> None:
        self._tls.pause_writing()

    def resume_writing(self) -> None:
        self._tls.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self.handshake.abandon()
        try:
            if exc is not None:
                self._feed(read_rest(self._transport))
                self._pass_on_unread()
        finally:
            self._tls.connection_lost(exc)

    def _pass_on_unread(self) -> None:
        """Pass the unread data to the application, since the TLS protocol would drop it."""
        secured = self.secured
        # Only a close by the application counts. In recent Pythons, asyncio's `is_closing` also reports the loss.
        if secured is None or getattr(secured, "_closed", secured.is_closing()):
            return
        protocol = cast("asyncio.Protocol", secured.get_protocol())
        with contextlib.suppress(ssl.SSLError):  # nothing is left
            while data := secured.get_extra_info("ssl_object").read(READ_BYTES):
                protocol.data_received(data)


async def server_handshake(
    connection: socket.socket,
    context: ssl.SSLContext,
    timeout_s: float,
    make_protocol: Callable[[str | None], asyncio.Protocol | ByteStream],
    peer: Peer | None = None,
) -> None:
    """Perform the server's side of a TLS handshake. The connection is closed if the handshake fails.

    Args:
        connection: The accepted socket, which belongs to the loop from now on.
        context: Configures TLS.
        timeout_s: How long the handshake may take.
        make_protocol: Creates the protocol of the connection after its handshake, given the agreed ALPN name.
        peer: The client that a proxy has named; None without a proxy.

    Raises:
        OSError: The handshake has failed.
    """
    loop = asyncio.get_running_loop()
    transport, early = await loop.connect_accepted_socket(_EarlyData, connection)
    await _secure(
        transport, early.take(), context, timeout_s, make_protocol, server_side=True, peer=peer
    )


async def client_handshake(
    transport: asyncio.Transport, context: ssl.SSLContext, protocol: asyncio.Protocol
) -> asyncio.Transport:
    """Secure a connection that was just dialled, and give it to a protocol. No host name is checked.

    Raises:
        OSError: The handshake has failed, and the connection is closed.
    """
    return await _secure(transport, b"", context, None, lambda _: protocol, server_side=False)


async def _secure(
    transport: asyncio.Transport,
    early: bytes,
    context: ssl.SSLContext,
    timeout_s: float | None,
    make_protocol: Callable[[str | None], asyncio.Protocol | ByteStream],
    *,
    server_side: bool,
    peer: Peer | None = None,
) -> asyncio.Transport:
    loop = asyncio.get_running_loop()
    if transport.is_closing():
        raise ConnectionResetError
    try:
        wrapper = _TlsWrapper(transport)
        # Runs after `start_tls` has installed the TLS protocol, and before that protocol receives data.
        loop.call_soon(wrapper.begin, early)
        first = _EarlyData()
        secured = await wrapper.handshake.run(first, context, timeout_s, server_side=server_side)
        wrapper.secured = secured
        protocol = make_protocol(secured.get_extra_info("ssl_object").selected_alpn_protocol())
        secured.set_protocol(protocol)
        protocol.connection_made(with_peer(secured, peer))
        if data := first.take():  # asyncio's loop may have read data already
            protocol.data_received(data)
    except BaseException:
        transport.abort()
        raise
    return secured
