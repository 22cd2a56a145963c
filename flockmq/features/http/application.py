"""Assembles the HTTP server. This module imports aiohttp, so it is loaded only for the first client (`port.py`)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from flockmq.features.history.part import HistoryPart
from flockmq.features.http.health import HealthCheck
from flockmq.features.http.metrics.endpoint import MetricsCollector
from flockmq.features.http.page.other_sites import ShowsOtherSites
from flockmq.features.http.page.routes import LivePage
from flockmq.features.http.page.saving import SaveRoute
from flockmq.features.http.server import HttpServer
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.fleet.status.part import StatusPart
from flockmq_agent.operations.part import OperationsPart

if TYPE_CHECKING:
    from flockmq.features.http.metrics.latencies import LatencyHistograms
    from flockmq.features.http.page.plan import FloorPlan
    from flockmq.models.publishing.operator_identity import OperatorIdentity
    from flockmq_agent.core.parts.context import PartContext


def assemble(
    context: PartContext,
    plan: FloorPlan | None,
    operator: OperatorIdentity | None,
    latencies: LatencyHistograms,
) -> tuple[HttpServer, LivePage]:
    """Return the server of a device, and its page."""
    config, node, world = context.config, context.node, context.world
    assert config.http is not None, "there is [http]"
    reports = context.parts.require(StatusPart)
    history = context.parts.require(HistoryPart)
    needs_login = node.clients.has_access_control or not is_loopback(config.http.host)
    health = HealthCheck(config.device, lambda: reports.device_problems.now, is_private=needs_login)
    page = LivePage(
        node,
        world,
        history.journal,
        history.recorder,
        context.parts.drills(),
        operator,
        context.parts.find(ShowsOtherSites),
        learns=config.learning is not None,
        plan=plan,
        current=context.parts.current,
        perform=partial(context.parts.require(OperationsPart).perform, is_strict=True),
    )
    routes = [
        health.add_to,
        MetricsCollector(node, world, reports.collect, latencies.collect, health.collect).add_to,
        page.add_to,
        SaveRoute(context, operator, history.journal).add_to,
        context.parts.routes,
    ]
    return HttpServer(config.http, node, routes), page
