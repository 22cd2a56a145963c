"""Runs the computing steps of TLS handshakes in a thread, so that a new link does not pause the event loop.

A step signs or verifies certificates, which takes up to 10 ms with OpenSSL 3.0, and OpenSSL releases the GIL meanwhile.
The event loop's TLS protocol has no hook for this. So it gets an `SSLObject` whose `do_handshake` only asks for a step,
and claims to need more data. After the step the protocol is woken, asks again, and gets the step's outcome.

The socket is not read during a step, so only the thread touches OpenSSL's buffers.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
from typing import TYPE_CHECKING, Any, Final, cast

from flockmq_broker.base.runtime.worker_thread import worker_thread

if TYPE_CHECKING:
    from collections.abc import Callable

_THREAD: Final = "flockmq-handshakes"
"""One thread, so that handshakes never take more than one core. The loop's own pool may be waiting for a disk."""


class _ContextProxy:
    """Stands in for an `SSLContext` in one call of `start_tls`, and reports the `SSLObject` that is made from it."""

    __class__ = ssl.SSLContext  # type: ignore[assignment]  # `start_tls` checks the type

    def __init__(
        self, context: ssl.SSLContext, on_created: Callable[[ssl.SSLObject], None]
    ) -> None:
        self._context, self._on_created = context, on_created

    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, **options: Any
    ) -> ssl.SSLObject:
        connection = self._context.wrap_bio(incoming, outgoing, **options)
        self._on_created(connection)
        return connection


class ThreadedHandshake:
    """The handshake of one connection.

    Args:
        transport: The connection, without TLS.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._connection: ssl.SSLObject | None = None
        self._is_asked = asyncio.Event()
        self._has_outcome = False
        self._errors: list[OSError] = []
        """The last step's error, if any. It is raised without being named, since a variable or a future would form a
        reference cycle with its traceback. That would keep the TLS buffers until the next full collection."""
        self._in_step = threading.Lock()
        self._is_complete = False
        self.has_eof = False
        """Whether the peer has closed its end, so that the socket must not be read again."""

    @property
    def waits_for_peer(self) -> bool:
        """Whether the handshake needs more data than has arrived."""
        return not (self._is_asked.is_set() or self._is_complete)

    async def run(
        self,
        protocol: asyncio.Protocol,
        context: ssl.SSLContext,
        timeout_s: float | None,
        *,
        server_side: bool,
    ) -> asyncio.Transport:
        """Do what `loop.start_tls` does, and return the secured transport."""
        loop = asyncio.get_running_loop()
        proxy = cast("ssl.SSLContext", _ContextProxy(context, self._take_over))
        steps = loop.create_task(self._take_steps())
        try:
            secured = await loop.start_tls(
                self._transport,
                protocol,
                proxy,
                server_side=server_side,
                ssl_handshake_timeout=timeout_s,
            )
        finally:
            steps.cancel()
        assert secured is not None, "the handshake has succeeded"
        return secured

    def _take_over(self, connection: ssl.SSLObject) -> None:
        self._connection = connection
        connection.do_handshake = self._take_outcome  # type: ignore[method-assign]  # the module's docstring says why

    def _take_outcome(self) -> None:
        """Return or raise as the last step did, or else ask for a step."""
        if not self._has_outcome:
            self._is_asked.set()
            raise ssl.SSLWantReadError
        self._has_outcome = False
        if self._errors:
            raise self._errors.pop()
        self._is_complete = True

    def abandon(self) -> None:
        """Take no more steps, and wait for the end of one that is running."""
        with self._in_step:
            self._connection = None

    async def _take_steps(self) -> None:
        loop, transport = asyncio.get_running_loop(), self._transport
        while not self._is_complete:
            await self._is_asked.wait()
            if transport.is_closing():
                return
            transport.pause_reading()
            await loop.run_in_executor(worker_thread(_THREAD), self._step)
            if transport.is_closing():
                return
            if not self.has_eof:
                transport.resume_reading()
            self._has_outcome = True
            self._is_asked.clear()
            tls = cast("asyncio.BufferedProtocol", transport.get_protocol())
            tls.get_buffer(1)
            tls.buffer_updated(0)

    def _step(self) -> None:
        with self._in_step:
            if self._connection is not None:
                try:
                    ssl.SSLObject.do_handshake(self._connection)
                except OSError as error:
                    self._errors.append(error.with_traceback(None))
