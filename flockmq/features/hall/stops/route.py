"""Serves `POST /page/stops`: the recorded stops of any device of the site."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from flockmq.features.http.bodies import body_of
from flockmq.features.http.client import client_of
from flockmq.features.http.page.requests import check_read_access
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext


class StopsRoute(Part):
    """Passes the page's queries on to the device that they name."""

    def __init__(self, context: PartContext) -> None:
        self._calls = context.calls

    def routes(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("POST", "/page/stops", self._send, access=RouteAccess.READ)

    async def _send(self, request: web.Request) -> web.Response:
        from flockmq.features.hall.stops.client import fetch_stops  # noqa: PLC0415 - few devices are asked

        check_read_access(client_of(request))
        try:
            answer = await fetch_stops(self._calls, body_of(request))
        except (ValueError, RecursionError) as error:
            raise web.HTTPBadRequest(text=f"the request is malformed: {error}\n") from None
        return web.Response(body=msgspec.json.encode(answer), content_type="application/json")
