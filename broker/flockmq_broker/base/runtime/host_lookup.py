"""Connects to a host by name, with one name lookup at a time.

The resolver may take many seconds for a machine that is off, and its thread cannot be stopped. So a lookup that
outlasts a connection attempt continues, and serves the next attempt. Each lookup has a daemon thread of its own: the
event loop's pool has only a few threads, which other lookups need, and a process waits for them before it exits. The
number of hosts is assumed to be small. Errors of the resolver are raised to the caller.

A firewall may drop packets to one of a host's addresses, often the IPv6 address. Such an address uses up the whole
attempt, so the next attempt begins with another address.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

SILENT_S: Final = 1.0
"""An address that stayed silent for this long is tried last next time. Attempts that are cancelled sooner were probably
just no longer needed."""


class HostLookup:
    """Resolves and connects to one host and port."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._pending: asyncio.Future[list[Any]] | None = None
        """The lookup that is running, or has finished since the last attempt."""
        self._silent_s: dict[Any, float] = {}
        """By address: when it last failed to answer; 0 if it never has."""

    def __str__(self) -> str:
        return f"{self._host}:{self._port}"

    async def connect(
        self,
        protocol: Callable[[], asyncio.BaseProtocol],
        context: ssl.SSLContext | None = None,
        *,
        named: bool = False,
        on_answer: Callable[[], None] | None = None,
    ) -> asyncio.Transport:
        """Connect to the first of the host's addresses that answers, and return the transport.

        Args:
            protocol: Creates the protocol of the connection.
            context: For TLS; None: plain.
            named: Whether the certificate must name the host. Certificates of devices name the device instead, wherever
                it listens.
            on_answer: Called when the host's kernel has answered, before a TLS handshake.

        Raises:
            OSError: No address answers, or the name does not resolve.
            ValueError: The name is invalid.
        """
        loop = asyncio.get_running_loop()
        resolved = await self._resolve()
        self._silent_s = {
            address_info[4]: self._silent_s.get(address_info[4], 0.0) for address_info in resolved
        }
        addresses = sorted(resolved, key=lambda address_info: self._silent_s[address_info[4]])
        name = None if context is None else self._host if named else ""
        for number, (family, _, _, _, address) in enumerate(addresses, start=1):
            started_s = loop.time()
            try:
                return await _open(family, address, protocol, context, name, on_answer)
            except OSError:
                if number == len(addresses):
                    raise
            except asyncio.CancelledError:
                if loop.time() - started_s >= SILENT_S:
                    self._silent_s[address] = loop.time()
                raise
        raise OSError("the host has no address")

    async def _resolve(self) -> list[Any]:
        with contextlib.suppress(socket.gaierror):  # a numeric address needs no resolver
            # Pass bytes, or Python would load its IDNA tables, which takes 1 ms.
            return _addresses(self._host.encode(), self._port, socket.AI_NUMERICHOST)
        if self._pending is None:
            loop = asyncio.get_running_loop()
            pending = loop.create_future()
            try:
                threading.Thread(
                    target=self._resolve_in_thread, args=(loop, pending), daemon=True
                ).start()
            except RuntimeError as error:
                # No thread is free; the next attempt may get one.
                raise OSError(errno.EAGAIN, str(error)) from None
            # Retrieve the exception, so that asyncio does not log it if no attempt ever uses the result.
            pending.add_done_callback(asyncio.Future.exception)
            self._pending = pending
        pending = self._pending
        await asyncio.wait([pending])
        if self._pending is pending:
            self._pending = None
        return pending.result()

    def _resolve_in_thread(
        self, loop: asyncio.AbstractEventLoop, pending: asyncio.Future[list[Any]]
    ) -> None:
        """Resolve the name; runs in the thread."""
        deliver: Callable[[], object]
        try:
            deliver = partial(pending.set_result, _addresses(self._host, self._port))
        except (OSError, ValueError, OverflowError) as error:
            deliver = partial(pending.set_exception, error)
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(deliver)


def _addresses(host: str | bytes, port: int, flags: int = 0) -> list[Any]:
    return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)


async def _connect(connection: socket.socket, address: Any) -> None:
    """Connect a socket. uvloop's `sock_connect` would first ask the resolver, whose few threads may be busy."""
    try:
        connection.connect(address)
    except BlockingIOError:
        loop = asyncio.get_running_loop()
        answered = asyncio.Event()
        loop.add_writer(connection, answered.set)
        try:
            await answered.wait()
        finally:
            loop.remove_writer(connection)
        error = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error)) from None


async def _open(
    family: int,
    address: Any,
    protocol: Callable[[], asyncio.BaseProtocol],
    context: ssl.SSLContext | None,
    name: str | None,
    on_answer: Callable[[], None] | None,
) -> asyncio.Transport:
    """Connect to one address, and complete the TLS handshake."""
    loop = asyncio.get_running_loop()
    connection = socket.socket(family, socket.SOCK_STREAM)
    connection.setblocking(False)  # noqa: FBT003 - the socket module's own
    try:
        await _connect(connection, address)
        if on_answer is not None:
            on_answer()
        transport, _ = await loop.create_connection(
            protocol, sock=connection, ssl=context, server_hostname=name
        )
    except BaseException:
        connection.close()
        raise
    return transport
