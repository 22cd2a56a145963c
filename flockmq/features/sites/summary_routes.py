"""Serves the summaries of all sites that share the backbone, for Prometheus and for the live page.

GET  /metrics/sites   the summaries as metrics, so that scraping one device covers all sites
POST /page/sites      the summaries as JSON, for the page
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from flockmq.features.http.client import client_of
from flockmq.features.http.metrics.families import gauges
from flockmq.features.http.page.requests import check_read_access
from flockmq_agent.core.interfaces.http_routes import RouteAccess

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from flockmq.features.http.metrics.families import Families
    from flockmq.features.sites.messages import SiteSummary
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes

    Read = Callable[[], Awaitable[Mapping[str, SiteSummary]]]


class _SitesCollector(Collector):
    """Collects metrics from site summaries."""

    def __init__(self, sites: Mapping[str, SiteSummary], now_ms: int) -> None:
        self._sites = sites
        self._now_ms = now_ms

    def collect(self) -> Families:
        """Return the metrics of all sites."""
        sites = self._sites.items()
        present = {name: not summary.is_away(self._now_ms) for name, summary in sites}
        yield gauges(
            "site_there", "1 if the site was heard of in the last minutes", "site", present
        )
        devices = {
            (name, state): n for name, summary in sites for state, n in summary.devices.items()
        }
        yield gauges("site_devices", "Devices of each site, by state", "site state", devices)
        obstacles = {name: summary.obstacles for name, summary in sites}
        yield gauges("site_obstacles", "Obstacles that each site knows", "site", obstacles)
        problems = {name: len(summary.problems) for name, summary in sites}
        yield gauges("site_problems", "Problems that need attention at each site", "site", problems)
        counts = {
            (name, count): n for name, summary in sites for count, n in summary.counts.items()
        }
        yield gauges("site_count", "Totals of each site, by name", "site name", counts)
        running: Counter[tuple[str, str, str]] = Counter()
        for name, summary in sites:
            for model, versions in summary.models.items():
                for version, n in versions.items():
                    running[name, model, version] = n
        yield gauges(
            "site_model_devices",
            "Devices of each site that run a version",
            "site model version",
            running,
        )


class SiteRoutes:
    """The routes that serve site summaries.

    Args:
        read: Returns the newest summary of each site.
        now_ms: Returns the fleet's time.
    """

    def __init__(self, read: Read, now_ms: Callable[[], int]) -> None:
        self._read = read
        self._now_ms = now_ms

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("GET", "/metrics/sites", self._metrics)
        routes.add("POST", "/page/sites", self._list, access=RouteAccess.READ)

    async def _metrics(self, request: web.Request) -> web.Response:
        registry = CollectorRegistry()
        registry.register(_SitesCollector(await self._read(), self._now_ms()))
        encode, content_type = choose_encoder(request.headers.get(hdrs.ACCEPT, ""))
        return web.Response(body=encode(registry), headers={hdrs.CONTENT_TYPE: content_type})

    async def _list(self, request: web.Request) -> web.Response:
        check_read_access(client_of(request))
        now_ms = self._now_ms()
        sites: list[dict[str, Any]] = [
            {"name": name, "away": summary.is_away(now_ms), **msgspec.to_builtins(summary)}
            for name, summary in sorted((await self._read()).items())
        ]
        return web.json_response({"sites": sites})
