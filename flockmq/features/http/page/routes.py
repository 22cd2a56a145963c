"""Adds the live page to the device's HTTP server.

    GET  /              the page, with its other files below /page/ (`files.py`)
    POST /page/enter    the client's identity and rights, and a ticket for the live feed
    GET  /page/live     the live feed (`live.py`), which requires a ticket
    GET  /page/plan     the floor plan (`plan.py`)
    POST /page/...      queries about topics, and operator actions (`requests.py`)

With `?site=north`, the requests refer to a remote site (`other_sites.py`).

The ticket is needed because Apple's browsers send no password when they open a WebSocket.
"""

from __future__ import annotations

import secrets
import time
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from aiohttp import web

from flockmq.features.http.client import HttpClient, client_of
from flockmq.features.http.connections import HttpConnection
from flockmq.features.http.page.caption import CAPTION_TOPIC
from flockmq.features.http.page.files import PageFiles
from flockmq.features.http.page.fleet_view import FleetView
from flockmq.features.http.page.limits import TICKET_S, TICKETS_MAX
from flockmq.features.http.page.live import LiveFeed
from flockmq.features.http.page.other_sites import ShowsOtherSites, selected_site
from flockmq.features.http.page.queries import SiteQueries
from flockmq.features.http.page.requests import PageRequests, check_read_access
from flockmq.features.http.page.topics import TopicTree
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_broker.api.security import Right

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.history.recent_events import EventJournal
    from flockmq.features.history.recorder import HistoryRecorder
    from flockmq.features.http.page.plan import FloorPlan
    from flockmq.features.http.page.requests import Perform
    from flockmq.features.http.page.rollbacks import RollbackRunner
    from flockmq.models.publishing.operator_identity import OperatorIdentity
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.base import CurrentValues, Drills
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode


class _Ticket(NamedTuple):
    client: HttpClient
    until_s: float
    live: LiveFeed


class LivePage:
    """The live page of one device.

    Args:
        node: The device's node.
        world: The device's world.
        journal: Recent events and latencies.
        recorder: The history of readings; None without `[history]`.
        drills: The fault injections that operators may request.
        operator: Signs model rollbacks from the page; None disables them.
        sites: Has the pages of remote sites; None if the page shows only the device's own site.
        learns: Whether users can teach the device labels.
        plan: The floor plan below the map, if the device has one.
        current: Returns the values that the device makes for a new subscriber, which a rollback reads.
        perform: Applies an operation, or raises its refusal; None on a node without an agent.
    """

    def __init__(
        self,
        node: BrokerNode,
        world: World,
        journal: EventJournal,
        recorder: HistoryRecorder | None = None,
        drills: Drills | None = None,
        operator: OperatorIdentity | None = None,
        sites: ShowsOtherSites | None = None,
        *,
        learns: bool = False,
        plan: FloorPlan | None = None,
        current: Callable[[str], CurrentValues] = lambda _: (),
        perform: Perform | None = None,
    ) -> None:
        self._node = node
        self._world = world
        self._learns = learns
        self._plan = plan
        self._drills = tuple(drills or ())
        self.journal = journal
        self._rollbacks: RollbackRunner | None = None
        if operator is not None:
            from flockmq.features.http.page.rollbacks import RollbackRunner  # noqa: PLC0415 - few devices need it

            self._rollbacks = RollbackRunner(node, operator, self.journal, current)
        self._records = recorder is not None
        recorded = tuple if recorder is None else recorder.paths
        topics = TopicTree(node)
        node.demand.add_subscriber(topics.topic_filters)
        answers = SiteQueries(world.snapshot, topics, recorded, node.clients.writers_of)
        self._other_site = partial(selected_site, world.site, sites)
        self._requests = PageRequests(
            node,
            world,
            answers,
            self._other_site,
            self.journal,
            drills or {},
            self._rollbacks,
            recorder,
            perform,
        )
        caption = partial(node.retained_value, CAPTION_TOPIC)
        new_view = partial(FleetView, caption, topics.live_payload)
        self._live = LiveFeed(
            world,
            node.clock,
            self.journal,
            answers.watch,
            new_view,
        )
        self._tickets: dict[str, _Ticket] = {}

    @property
    def is_open(self) -> bool:
        """Whether a browser shows the page."""
        return self._live.is_watched

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        PageFiles().add_to(routes)
        routes.add("POST", "/page/enter", self._enter, access=RouteAccess.READ)
        routes.add("GET", "/page/live", self._serve_live, access=RouteAccess.ANYONE)
        routes.app.on_shutdown.append(self._live.stop)
        if self._rollbacks is not None:
            routes.app.on_shutdown.append(self._rollbacks.stop)
        if self._plan is not None:
            self._plan.add_to(routes)
        self._requests.add_to(routes)

    async def _enter(self, request: web.Request) -> web.Response:
        client = client_of(request)
        check_read_access(client)
        other = self._other_site(request)
        now_s = time.monotonic()
        for key in [key for key, ticket in self._tickets.items() if ticket.until_s < now_s]:
            del self._tickets[key]
        if len(self._tickets) >= TICKETS_MAX:
            raise web.HTTPServiceUnavailable(
                text="too many dashboards are being opened; try again\n"
            )
        key = secrets.token_urlsafe()
        live = self._live if other is None else other.live
        self._tickets[key] = _Ticket(client, now_s + TICKET_S, live)
        may_act = client.has(Right.MANAGE) and other is None
        return web.json_response(
            {
                "ticket": key,
                "device": self._node.device,
                "site": self._world.site,
                "other": None if other is None else other.name,
                "login": client.login,
                "acts": may_act,
                "secured": client.secured,
                "records": self._records and other is None,
                "learns": self._learns and other is None,
                "plan": await self._plan.placement() if self._plan and other is None else None,
                "drills": self._drills if may_act else (),
                "operates": may_act and client.is_operator,
                "signs": may_act and client.is_operator and self._rollbacks is not None,
            }
        )

    async def _serve_live(self, request: web.Request) -> web.StreamResponse:
        ticket = self._tickets.pop(request.query.get("ticket", ""), None)
        if ticket is None or ticket.until_s < time.monotonic():
            raise web.HTTPForbidden(
                text="the dashboard's access ticket is missing or has expired; reload the dashboard\n"
            )
        connection = request.protocol
        assert isinstance(connection, HttpConnection)
        # Attach the client, so that the connection is closed if the client loses its read access.
        connection.client = ticket.client
        return await ticket.live.serve(request)
