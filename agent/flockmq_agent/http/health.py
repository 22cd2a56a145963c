"""`GET /healthz`: whether the device does its work, for load balancers, Docker and Kubernetes.

200 means that clients may be sent to this device. 503 names the reason, such as a full disk. The answer comes from the
same list of problems as everything else (`flockmq_agent/core/problems/`). No login is needed, so it names no other
device, and of problems that clients need not care about only the kind; `flockmq status` says more.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from aiohttp import web

from flockmq_agent.contract.payloads.problem import FAILING
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.http.metrics.families import gauge, gauges

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.contract.payloads.problem import Problem
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.http.metrics.families import Families

__all__ = ["HealthCheck"]


class HealthCheck:
    """The health of one device.

    Args:
        device: Its name.
        problems: Returns all problems that it knows of, the worst first.
    """

    def __init__(self, device: str, problems: Callable[[], tuple[Problem, ...]]) -> None:
        self._device = device
        self._problems = problems

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("GET", "/healthz", self._answer, access=RouteAccess.ANYONE)

    def collect(self) -> Families:
        """Return the same as metrics."""
        yield gauge(
            "healthy", "1 if /healthz answers 200, 0 if it names a problem", not self._failing()
        )
        counted = Counter((each.device, each.kind, each.level) for each in self._problems())
        about = "What needs a person anywhere in the fleet, as `flockmq status` lists it"
        yield gauges("problems", about, "device kind level", counted)

    def _failing(self) -> list[str]:
        """Return what keeps the device from its work."""
        return [
            each.what
            for each in self._problems()
            if each.level == FAILING and each.device == self._device
        ]

    async def _answer(self, request: web.Request) -> web.Response:
        del request
        failing, problems = self._failing(), self._problems()
        body: dict[str, Any] = {"status": "failing" if failing else "ok"}
        if failing:
            body["problems"] = failing
        own = [each for each in problems if each.device == self._device]
        if silent := [each.about for each in own if each.kind == "sensor"]:
            body["silent_sensors"] = silent
        if problems:
            body["kinds"] = list(dict.fromkeys(each.kind for each in problems))
        return web.json_response(body, status=503 if failing else 200)
