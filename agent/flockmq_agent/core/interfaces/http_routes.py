"""Route registration: lets a part of the device add its endpoints to the HTTP server.

The part's method `routes` (`flockmq_agent/core/parts/base.py`) gets an `HttpRoutes`:

    def routes(self, routes: HttpRoutes) -> None:
        routes.add("GET", "/version", show_version)

    async def show_version(request: web.Request) -> web.Response:
        return web.json_response({"version": VERSION, "reader": client_of(request).name})

Handlers are ordinary aiohttp handlers. When a handler is called, the request has passed all checks and its body has
arrived; `body_of(request)` returns it. A live stream is a `web.StreamResponse` or `web.WebSocketResponse`. Its handler
is cancelled when the client disconnects or loses read access, or when the device stops.
"""

from __future__ import annotations

from collections import defaultdict
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from flockmq_agent.core.interfaces.http_limits import BODY_BYTES_MAX
from flockmq_broker.api.runtime import Histogram
from flockmq_broker.api.security import Right

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from aiohttp import web

    Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]


class RouteAccess(Enum):
    """The right (`flockmq_broker/security/acl/rights.py`) that a client needs to use a route, if any."""

    ANYONE = None
    """Without a login, from any address that can reach the server."""
    READ = Right.READ
    """Every admitted client, including viewers."""
    PUBLISH = Right.OTHER
    """Clients that may publish on some topic. The handler must still check the topic (`HttpClient.may_publish`)."""
    INFER = Right.INFER
    ACT = Right.MANAGE


class RoutePolicy(NamedTuple):
    """The access right and body limit that are checked before a route's handler is called."""

    access: RouteAccess = RouteAccess.READ
    body_bytes_max: int = BODY_BYTES_MAX


_DEFAULT_POLICY: Final = RoutePolicy()
"""The policy for requests that match no route."""


class HttpRoutes:
    """The routes of one server.

    Args:
        app: The application, for parts that need more of aiohttp, such as `on_shutdown`.
    """

    def __init__(self, app: web.Application) -> None:
        self.app = app
        self.durations: defaultdict[str, Histogram] = defaultdict(Histogram)
        """Request durations by path, measured from the end of the headers. Live streams are left out."""
        self._policies: dict[web.AbstractRoute, RoutePolicy] = {}

    def add(
        self,
        method: str,
        path: str,
        handler: Handler,
        *,
        access: RouteAccess | None = None,
        body_bytes_max: int = BODY_BYTES_MAX,
    ) -> None:
        """Add a route.

        Args:
            method: The HTTP method. A GET route also answers HEAD.
            path: May contain `{name}`, for `request.match_info`.
            handler: Returns the response.
            access: The required right. The default is `RouteAccess.READ` for GET, and `RouteAccess.ACT` otherwise.
            body_bytes_max: Maximum size of the body; a longer one is answered with 413.
        """
        if access is None:
            access = RouteAccess.READ if method == "GET" else RouteAccess.ACT
        for name in (method, "HEAD") if method == "GET" else (method,):
            route = self.app.router.add_route(name, path, handler)
            self._policies[route] = RoutePolicy(access, body_bytes_max)

    def rule(self, request: web.Request) -> RoutePolicy:
        """Return the policy of a request's route."""
        return self._policies.get(request.match_info.route, _DEFAULT_POLICY)
