"""`GET /metrics`: the device's statistics in the formats of Prometheus and OpenMetrics.

Everything except the histograms is computed at scrape time, from statistics that exist anyway.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from flockmq.features.http.metrics.agent_metrics import report_metrics, world_metrics
from flockmq.features.http.metrics.families import histograms
from flockmq.features.http.metrics.node_metrics import identity_metrics, node_metrics

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.http.metrics.families import Families
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.runtime import Histogram


class MetricsCollector(Collector):
    """Collects and serves the metrics of one device.

    Args:
        node: The device's node.
        world: The device's world.
        report: Returns the device's report.
        more: Functions that return the metrics of other parts of the device.
    """

    def __init__(
        self,
        node: BrokerNode,
        world: World,
        report: Callable[[], dict[str, Any]],
        *more: Callable[[], Families],
    ) -> None:
        self._node = node
        self._world = world
        self._report = report
        self._more = more
        self._durations: dict[str, Histogram] = {}
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the route."""
        self._durations = routes.durations
        routes.add("GET", "/metrics", self._answer)

    def collect(self) -> Families:
        """Return all metrics except the standard process metrics."""
        yield from node_metrics(self._node.statistics())
        yield from identity_metrics(self._node.clients.admission.trust)
        yield from world_metrics(self._world)
        yield from report_metrics(self._report())
        yield histograms(
            "http_request_seconds",
            "From a request's headers to its answer, without live streams",
            "route",
            self._durations,
        )
        for collect in self._more:
            yield from collect()

    async def _answer(self, request: web.Request) -> web.Response:
        encode, content_type = choose_encoder(request.headers.get(hdrs.ACCEPT, ""))
        text = encode(self._registry)
        return web.Response(body=text, headers={hdrs.CONTENT_TYPE: content_type})
