"""How a part of the device adds its pages and calls to the HTTP server.

Its method `routes` (`flockmq_agent/core/parts/base.py`) gets an `HttpRoutes`:

    def routes(self, routes: HttpRoutes) -> None:
        routes.add("GET", "/version", show_version)

    async def show_version(request: web.Request) -> web.Response:
        return web.json_response({"version": VERSION, "reader": client_of(request).name})

Handlers are those of aiohttp. When one is called, the request has passed all checks, and its body has arrived:
`body_of(request)` returns it. A live stream is a `web.StreamResponse` or `web.WebSocketResponse`; its handler
is cancelled when the client disconnects, may no longer read, or the device stops.
"""

from __future__ import annotations

from collections import defaultdict
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from flockmq_agent.core.interfaces.http_limits import BODY_BYTES_MAX
from flockmq_broker.base.values.histogram import Histogram
from flockmq_broker.security.acl.rights import Right

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from aiohttp import web

    Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]

__all__ = ["HttpRoutes", "RouteAccess", "Rule"]


class RouteAccess(Enum):
    """Who may use a route: whoever has a right (`flockmq_broker/security/acl/rights.py`), or anyone."""

    ANYONE = None
    """Without a login, from any address that can reach the server."""
    READ = Right.READ
    """Whoever is let in, viewers included."""
    PUBLISH = Right.OTHER
    """Whoever may publish anything. The route still has to ask about the topic (`HttpClient.may_publish`)."""
    INFER = Right.INFER
    ACT = Right.MANAGE


class Rule(NamedTuple):
    """What is checked before a route's handler is called."""

    access: RouteAccess = RouteAccess.READ
    body_bytes_max: int = BODY_BYTES_MAX


_OTHER: Final = Rule()
"""Of requests that no route takes."""


class HttpRoutes:
    """The routes of one server.

    Args:
        app: The application, for parts that need more of aiohttp, such as `on_shutdown`.
    """

    def __init__(self, app: web.Application) -> None:
        self.app = app
        self.durations: defaultdict[str, Histogram] = defaultdict(Histogram)
        """How long requests took, from the end of their headers, by path. Live streams are left out."""
        self._rules: dict[web.AbstractRoute, Rule] = {}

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
            method: Such as GET, which also answers HEAD.
            path: May contain `{name}`, for `request.match_info`.
            handler: Returns the response.
            access: Who may use it; by default GET is for all who are let in, and the rest `RouteAccess.ACT`.
            body_bytes_max: The longest body; a longer one is answered with 413.
        """
        if access is None:
            access = RouteAccess.READ if method == "GET" else RouteAccess.ACT
        for name in (method, "HEAD") if method == "GET" else (method,):
            route = self.app.router.add_route(name, path, handler)
            self._rules[route] = Rule(access, body_bytes_max)

    def rule(self, request: web.Request) -> Rule:
        """Return what is checked for a request."""
        return self._rules.get(request.match_info.route, _OTHER)
