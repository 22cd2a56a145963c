"""The device's single HTTP server, to which parts of the device add their routes (`interfaces/http_routes.py`).

This module authenticates clients and checks where requests come from. On loopback the server speaks plain HTTP, and
admits every client that may use the device's plain MQTT port. On other addresses it uses TLS with the device's
certificate, and a client needs a certificate of the fleet, or the name and password of one of the device's users.

The node must be started first. `port.py` opens the port.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, Protocol

from aiohttp import hdrs, web

from flockmq.features.http.bodies import BodyReader
from flockmq.features.http.browser_security import BrowserRules, add_headers
from flockmq.features.http.client import CLIENT, HttpClient, name_and_password
from flockmq.features.http.connections import HttpConnection, HttpConnections
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.interfaces.http_limits import CHECK_S, STOP_S
from flockmq_agent.core.interfaces.http_routes import HttpRoutes
from flockmq_broker.api.mqtt import REFUSED_UNAVAILABLE
from flockmq_broker.api.security import ClientRefusedError, TlsListener

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Awaitable, Callable, Iterable

    from flockmq_agent.core.config.device_config import HttpConfig
    from flockmq_broker.api.node import BrokerNode

_LOGIN: Final = {hdrs.WWW_AUTHENTICATE: 'Basic realm="flockmq", charset="UTF-8"'}


class _HttpListener(Protocol):
    """A listening server: asyncio's `Server` or a `TlsListener`."""

    def close(self) -> None: ...


class HttpServer:
    """The HTTP server of one device.

    Args:
        config: `[http]` of device.toml.
        node: The device's node, which authenticates clients.
        routes: Functions that add routes; they are called at the start.
    """

    def __init__(
        self, config: HttpConfig, node: BrokerNode, routes: Iterable[Callable[[HttpRoutes], None]]
    ) -> None:
        self._config = config
        self._node = node
        self._admission = node.clients.admission
        self._tls: ssl.SSLContext | None = None
        if not is_loopback(config.host):
            assert self._admission.trust is not None, "device.toml was checked"
            self._tls = self._admission.trust.server_for_browsers()
        self._browser_rules = BrowserRules(node.device, config.host, config.names)
        self._bodies = BodyReader()
        app = web.Application(middlewares=[self._handle])
        app.on_response_prepare.append(_on_response)
        self._routes = HttpRoutes(app)
        self._route_adders = list(routes)
        self._runner = web.AppRunner(
            app, access_log=None, handler_cancellation=True, shutdown_timeout=STOP_S
        )
        self.connections: HttpConnections | None = None
        self._listeners: list[_HttpListener] = []

    # Start and stop.

    async def serve(self, sockets: Iterable[socket.socket]) -> None:
        """Serve at listening sockets until cancelled. Periodically disconnect clients that have lost their access."""
        while self._route_adders:
            self._route_adders.pop(0)(self._routes)
        await self._runner.setup()
        assert self._runner.server is not None
        connections = self.connections = HttpConnections(self._runner.server)
        loop, trust = asyncio.get_running_loop(), self._admission.trust
        for sock in sockets:
            if self._tls is not None and trust is not None:
                listener = TlsListener(
                    trust, self._tls, self._admission.connections, connections.new
                )
                listener.serve(sock)
                self._listeners.append(listener)
            else:
                self._listeners.append(await loop.create_server(connections.new, sock=sock))
        while True:
            await asyncio.sleep(CHECK_S)
            for connection in list(connections.open):
                client = connection.client
                if client is not None and not self._admission.is_valid(client.admitted):
                    connection.abort()

    async def stop(self) -> None:
        """Close everything. Cancel `serve` first."""
        for listener in self._listeners:
            listener.close()
        await self._runner.cleanup()

    # Requests.

    @web.middleware
    async def _handle(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Check a request, read its body, and call its handler."""
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        connection.on_request()
        self._browser_rules.check(request, self._certified_names())
        rule = self._routes.rule(request)
        if rule.access.value is not None:
            client = await self._admit(request, connection)
            if not client.has(rule.access.value):
                raise web.HTTPForbidden(text=f"{client.limit}\n")
            request[CLIENT] = client
        started_s = time.monotonic()
        reserved = await self._bodies.read(request, rule.body_bytes_max)
        try:
            response = await handler(request)
        finally:
            self._bodies.release(reserved)
        resource = request.match_info.route.resource
        if (
            resource is not None and not response.prepared
        ):  # streams are not timed: they last until the client leaves
            self._routes.durations[resource.canonical].add(time.monotonic() - started_s)
        return response

    def _certified_names(self) -> Iterable[str]:
        """Return the host names in the device's certificate, if the server presents it."""
        trust = self._admission.trust
        return trust.host_names if self._tls is not None and trust is not None else ()

    async def _admit(self, request: web.Request, connection: HttpConnection) -> HttpClient:
        """Authenticate the sender of a request. The result is cached per connection.

        Raises:
            web.HTTPException: The client is not admitted.
        """
        credentials = request.headers.get(hdrs.AUTHORIZATION)
        known_client = connection.client
        if (
            known_client is not None
            and connection.credentials == credentials
            and self._admission.is_valid(known_client.admitted)
        ):
            return known_client
        name, password = name_and_password(credentials, self._admission.users)
        if connection.transport is None:
            raise web.HTTPBadRequest  # the client has disconnected
        if name is None and self._admission.needs_password(connection.transport):
            raise _challenge()  # no refused login: a browser sends a password only when it is asked
        try:
            admitted = await self._admission.admit(name, password, connection.transport)
        except ClientRefusedError as refusal:
            raise self._refusal(refusal, request) from None
        connection.credentials = credentials
        secured = self._admission.trust is not None
        has_key = bool(self._config.operator) and self._admission.users is None
        connection.client = HttpClient(admitted, self._node.device, secured, has_key)
        return connection.client

    def _refusal(self, refusal: ClientRefusedError, request: web.Request) -> web.HTTPException:
        if refusal.code == REFUSED_UNAVAILABLE:
            return web.HTTPTooManyRequests(
                text="passwords cannot be checked now; try again later\n",
                headers={hdrs.RETRY_AFTER: "10"},
            )
        if self._tls is not None and self._admission.logins is None:
            return web.HTTPForbidden(text="a valid certificate of the fleet is required\n")
        has_login = hdrs.AUTHORIZATION in request.headers or request.get_extra_info("peercert")
        if has_login and hdrs.ORIGIN in request.headers:
            # After a challenge, the browser would hold an open page's request until it times out.
            return web.HTTPForbidden(text="the password or the certificate is no longer valid\n")
        return _challenge()


def _challenge() -> web.HTTPException:
    return web.HTTPUnauthorized(text="a user's name and password are required\n", headers=_LOGIN)


async def _on_response(request: web.Request, response: web.StreamResponse) -> None:
    del request
    add_headers(response)
