"""The part that serves health, metrics, the live page and the routes of other parts over HTTP."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from flockmq.features.http import installation
from flockmq.features.http.metrics.latencies import LatencyHistograms
from flockmq.features.http.page.plan import FloorPlan
from flockmq.features.http.port import HttpPort
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq.features.http.page.routes import LivePage
    from flockmq.features.http.server import HttpServer
    from flockmq.models.publishing.operator_identity import OperatorIdentity
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.security import Trust

    _Assemble = Callable[..., tuple[HttpServer, LivePage]]


class HttpPart(Part):
    """The HTTP server of a device with `[http]`."""

    def __init__(self, context: PartContext) -> None:
        config = context.config
        assert config.http is not None, "there is [http]"
        self._context = context
        self._has_commands = bool(config.command)
        floor = config.floor
        self._plan = FloorPlan(floor.frame, floor.plan) if floor and floor.plan else None
        self._operator = _operator(config, context.tls.trust if context.tls is not None else None)
        self._latencies = LatencyHistograms(context.node, context.world.site)
        self._port = HttpPort(config.http, config.device, self._load)
        self.page: LivePage | None = None
        """None until the first client connects."""

    async def _load(self) -> HttpServer:
        """Create the server. Raises ImportError."""
        assemble, classes = await asyncio.to_thread(self._import)
        for name, make_part in classes.items():
            self._context.parts.add(name, make_part(self._context))
        server, self.page = assemble(self._context, self._plan, self._operator, self._latencies)
        return server

    def _import(self) -> tuple[_Assemble, dict[str, Callable[..., Part]]]:
        """Import the server and the parts that only have routes. Blocks; raises ImportError."""
        _check_installation()
        from flockmq.features.http.application import assemble  # noqa: PLC0415 - see `port.py`

        classes = {name: load() for name, load in self._context.parts.with_http_server.items()}
        _check_installation()
        return assemble, classes

    @property
    def _is_page_open(self) -> bool:
        return self.page is not None and self.page.is_open

    @property
    def port(self) -> int:
        """The HTTP port; 0 if it could not be opened."""
        return self._port.number

    def reads(self, topic: str) -> bool:
        # A robot's page shows the distant ground from samples, so that opening it cannot overload the robot.
        return self._is_page_open and not self._has_commands and "/tracks/" in topic

    async def start(self) -> None:
        if self._plan is not None:
            await self._plan.read()
        await asyncio.to_thread(installation.remember)
        await self._port.start()

    async def stop(self) -> None:
        await self._port.stop()

    def problems(self) -> Iterable[ProblemFinding]:
        if self._plan is not None:
            yield from self._plan.problems()
        if failure := self._port.failure:
            yield ProblemFinding(
                "http", "the dashboard and metrics cannot be started", failure, "restart the device"
            )

    def report(self, report: dict[str, Any]) -> None:
        report["http"] = replace(self._port.report(), is_page_open=self._is_page_open)


def _check_installation() -> None:
    if not installation.is_unchanged():
        raise ImportError("flockmq's files have changed since the device started")


def _operator(config: Config, trust: Trust | None) -> OperatorIdentity | None:
    """Return the operator identity with which the page signs rollbacks and settings, if one is configured."""
    assert config.http is not None, "there is [http]"
    if not config.http.operator:
        return None
    from flockmq.models.publishing.operator_identity import OperatorIdentity  # noqa: PLC0415 - few devices need it

    assert trust is not None, "device.toml was checked"
    assert config.tls is not None, "device.toml was checked"
    return OperatorIdentity(Path(config.http.operator), Path(config.tls.identity), trust)
