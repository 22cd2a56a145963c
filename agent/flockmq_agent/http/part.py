"""The part that serves health, metrics, the live page and the routes of other parts over HTTP."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.parts.base import Part
from flockmq_agent.fleet.history.part import HistoryPart
from flockmq_agent.fleet.status.part import StatusPart
from flockmq_agent.http.health import HealthCheck
from flockmq_agent.http.metrics.endpoint import MetricsCollector
from flockmq_agent.http.page.other_sites import ShowsOtherSites
from flockmq_agent.http.page.plan import FloorPlan
from flockmq_agent.http.page.routes import LivePage
from flockmq_agent.http.page.saving import SaveRoute
from flockmq_agent.http.server import HttpServer

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.inference.models.publishing.operator_identity import OperatorIdentity
    from flockmq_broker.api.security import Trust


class HttpPart(Part):
    """The HTTP server of a device with `[http]`."""

    def __init__(self, context: PartContext) -> None:
        config, node, world = context.config, context.node, context.world
        assert config.http is not None, "there is [http]"
        reports = context.parts.require(StatusPart)
        history = context.parts.require(HistoryPart)
        sites = context.parts.find(ShowsOtherSites)
        needs_login = context.node.clients.has_access_control or not is_loopback(config.http.host)
        health = HealthCheck(
            config.device, lambda: reports.device_problems.now, is_private=needs_login
        )
        self._has_commands = bool(config.command)
        floor = config.floor
        self._plan = FloorPlan(floor.frame, floor.plan) if floor and floor.plan else None
        operator = _operator(config, context.tls.trust if context.tls is not None else None)
        self.page = LivePage(
            node,
            world,
            history.journal,
            history.recorder,
            context.parts.drills(),
            operator,
            sites,
            learns=config.learning is not None,
            plan=self._plan,
            current=context.parts.current,
        )
        routes = [
            health.add_to,
            MetricsCollector(node, world, reports.collect, health.collect).add_to,
            self.page.add_to,
            SaveRoute(context, operator, history.journal).add_to,
            context.parts.routes,
        ]
        self._server = HttpServer(config.http, node, routes)

    @property
    def port(self) -> int:
        """The HTTP port; 0 if it could not be opened."""
        return self._server.port

    def reads(self, topic: str) -> bool:
        # A robot's page shows the distant ground from samples, so that opening it cannot overload the robot.
        return self.page.is_open and not self._has_commands and "/tracks/" in topic

    async def start(self) -> None:
        if self._plan is not None:
            await self._plan.read()
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop()

    def problems(self) -> Iterable[ProblemFinding]:
        return self._plan.problems() if self._plan else ()

    def report(self, report: dict[str, Any]) -> None:
        report["http"] = replace(self._server.report(), is_page_open=self.page.is_open)


def _operator(config: Config, trust: Trust | None) -> OperatorIdentity | None:
    """Return the operator identity with which the page signs rollbacks and settings, if one is configured."""
    assert config.http is not None, "there is [http]"
    if not config.http.operator:
        return None
    from flockmq_agent.inference.models.publishing.operator_identity import OperatorIdentity  # noqa: PLC0415 - few devices need it

    assert trust is not None, "device.toml was checked"
    assert config.tls is not None, "device.toml was checked"
    return OperatorIdentity(Path(config.http.operator), Path(config.tls.identity), trust)
