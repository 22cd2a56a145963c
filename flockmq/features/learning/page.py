"""Live page routes for teaching labels to the device's model.

POST /page/labels   all labels, and the label of the newest result
POST /page/teach    label the last few seconds, or forget a label; operators and programs of this device only
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from aiohttp import web

from flockmq.features.http.bodies import body_of
from flockmq.features.http.client import client_of
from flockmq.features.http.page.requests import check_read_access
from flockmq.features.learning.part import LearningPart
from flockmq.features.learning.requests import read_request
from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext


class LabelRoutes(Part):
    """The routes that list and teach labels."""

    def __init__(self, context: PartContext) -> None:
        learner = context.parts.require(LearningPart).learner
        assert learner is not None, "there is [learn]"
        self._learner = learner

    def routes(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("POST", "/page/labels", self._list, access=RouteAccess.READ)
        routes.add("POST", "/page/teach", self._teach)

    async def _list(self, request: web.Request) -> web.Response:
        check_read_access(client_of(request))
        return web.json_response(self._learner.report())

    async def _teach(self, request: web.Request) -> web.Response:
        client = client_of(request)
        try:
            asked = read_request(body_of(request))
            if asked.forget:
                done = await self._learner.forget(asked.label)
            else:
                done = await self._learner.teach(asked.label, asked.seconds, client.name)
        except ValueError as error:
            raise web.HTTPBadRequest(text=f"the request is malformed: {error}\n") from None
        except NotTaught as error:
            raise web.HTTPConflict(text=f"{error}\n") from None
        return web.json_response(done._asdict())
