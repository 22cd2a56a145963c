"""Serves `POST /page/release`, with which an operator releases a robot of the site."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from flockmq.features.hall.release.part import ReleasePart
from flockmq.features.http.client import client_of
from flockmq.features.http.page.requests import check_operator, read_query
from flockmq_agent.core.parts.base import Part
from flockmq_broker.api.topics import Id  # noqa: TC001 - msgspec reads the annotations

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext


class _ReleaseRequest(msgspec.Struct, forbid_unknown_fields=True):
    device: Id


class ReleaseRoute(Part):
    """Passes the page's requests on to the robot that they name."""

    def __init__(self, context: PartContext) -> None:
        self._releases, self._site = context.parts.require(ReleasePart), context.config.site

    def routes(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("POST", "/page/release", self._release)

    async def _release(self, request: web.Request) -> web.Response:
        client, ask = client_of(request), read_query(request, _ReleaseRequest)
        check_operator(client)
        if request.query.get("site", "") not in {"", self._site}:
            raise web.HTTPNotFound(
                text="a robot can only be released from the dashboard of a device in its own site\n"
            )
        answer = await self._releases.request(
            ask.device, client.admitted.described("somebody on the dashboard")
        )
        if answer.problem:
            raise web.HTTPConflict(text=f"{answer.problem}\n")
        if answer.forgotten or answer.keeps_pose:
            return web.json_response({"text": answer.text})
        if answer.kept:
            return web.json_response({"kept": answer.kept_text})
        return web.Response(status=204)
