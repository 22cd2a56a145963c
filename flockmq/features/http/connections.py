"""HTTP connections: aiohttp's protocol class, extended with the per-client limits that aiohttp lacks.

This module limits the number of connections, the time until a client's first request, and how long a client may leave
responses unread. If there are too many connections, the oldest unauthenticated one is evicted. aiohttp itself limits
how long a connection is idle after its first request. A connection that exceeds a limit is closed and counted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Any, Final, cast

from aiohttp import web
from aiohttp.http_exceptions import ContentEncodingError

from flockmq.features.http.browser_security import RESPONSE_HEADERS, add_headers
from flockmq_agent.core.interfaces.http_limits import (
    CONNECTIONS_MAX,
    HEADERS_MAX,
    IDLE_S,
    LINE_BYTES_MAX,
    REQUEST_S,
    STALLED_S,
    UNREAD_S,
)
from flockmq_broker.api.node import Deadline
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from flockmq.features.http.client import HttpClient

logger = get_logger(__name__)

_FULL: Final = "".join(
    [
        "HTTP/1.1 503 Service Unavailable\r\n",
        *(f"{name}: {value}\r\n" for name, value in RESPONSE_HEADERS.items()),
        "Retry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    ]
).encode()


class HttpConnections:
    """The open connections of one server, and the counters of refused ones.

    Args:
        server: aiohttp's server, which handles the requests.
    """

    def __init__(self, server: web.Server) -> None:
        self._server = server
        self.open: dict[HttpConnection, None] = {}
        """The open connections, oldest first."""
        self.counters: Counter[str] = Counter()
        """Number of refused connections and requests, by reason."""

    def new(self) -> HttpConnection:
        """Return the protocol of a new connection."""
        return HttpConnection(self._server, self)

    def add(self, connection: HttpConnection) -> bool:
        """Add a connection. Return False if the limit is reached and no connection can be evicted."""
        if len(self.open) >= CONNECTIONS_MAX:
            self.counters["too many connections"] += 1
            oldest = next((other for other in self.open if other.client is None), None)
            if oldest is None:
                return False
            oldest.abort()
            self.open.pop(oldest, None)
        self.open[connection] = None
        return True


class HttpConnection(web.RequestHandler):
    """One HTTP connection, with deadlines for the first request and for unread responses."""

    def __init__(self, server: web.Server, connections: HttpConnections) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            keepalive_timeout=IDLE_S,
            access_log=None,  # type: ignore[arg-type]  # as aiohttp's runner passes it
            logger=logger,
            max_line_size=LINE_BYTES_MAX,
            max_field_size=LINE_BYTES_MAX,
            max_headers=HEADERS_MAX,
            lingering_time=UNREAD_S,
        )
        self._connections = connections
        self._deadline: Deadline | None = None
        self.client: HttpClient | None = None
        """The client that was last authenticated on this connection."""
        self.credentials: str | None = None
        """The Authorization header with which `client` was authenticated."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first request, or refuse the connection if there are too many."""
        super().connection_made(transport)
        if not self._connections.add(self):
            cast("asyncio.Transport", transport).write(_FULL)
            self.force_close()
            return
        self._set_deadline(REQUEST_S, "no request")

    def connection_lost(self, exc: BaseException | None) -> None:
        """Forget the connection."""
        self._connections.open.pop(self, None)
        self.on_request()
        super().connection_lost(exc)

    def on_request(self) -> None:
        """Cancel the pending deadline, because a request has arrived."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def pause_writing(self) -> None:
        """Start the deadline by which the client must read its responses."""
        super().pause_writing()
        self._set_deadline(STALLED_S, "answers left unread")

    def resume_writing(self) -> None:
        """Cancel the deadline, because the client has read."""
        super().resume_writing()
        self.on_request()

    def abort(self) -> None:
        """Close the connection at once, and discard unsent data."""
        if self.transport is not None:
            self.transport.abort()

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Respond to a malformed request or a failed handler. Unlike aiohttp, log only the latter."""
        del message
        self.on_request()
        if status < 500:
            self._connections.counters["malformed requests"] += 1
        elif not isinstance(exc, ConnectionError):
            logger.error("a request to %s has failed", request.path, exc_info=exc)
        if request.writer.output_size > 0:
            raise ConnectionError("the answer was already begun")
        if status >= 500:
            text = "the request has failed on the device; see its log\n"
        elif isinstance(exc, ContentEncodingError):
            text = "the Content-Encoding of the request is not supported; use gzip, or none\n"
        else:
            text = "the request is malformed\n"
        response = web.Response(status=status, text=text)
        add_headers(response)
        response.force_close()
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Log an unexpected exception. Unlike aiohttp, only count a body that cannot be decoded."""
        if isinstance(kw.get("exc_info"), web.RequestPayloadError):
            self._connections.counters["malformed requests"] += 1
        else:
            super().log_exception(*args, **kw)

    def _set_deadline(self, delay_s: float, reason: str) -> None:
        self.on_request()
        self._deadline = Deadline(
            asyncio.get_running_loop(), delay_s, lambda: self._close_for(reason)
        )

    def _close_for(self, reason: str) -> None:
        self._connections.counters[reason] += 1
        self.abort()
