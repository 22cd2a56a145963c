"""`GET /healthz`: the health check for load balancers, Docker and Kubernetes.

Status 200 means that clients may be sent to this device. Status 503 comes with the reason, such as a full disk. The
response is derived from the common problem list (`flockmq_agent/core/problems/`). No login is needed, so it names no
other device, and gives only the kind of problems that do not affect clients. `flockmq status` has the details.
Where other requests need a login, it gives nothing but the status and its reason.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from aiohttp import web

from flockmq.features.http.metrics.families import gauge, gauges
from flockmq_agent.contract.payloads.problem import FAILING
from flockmq_agent.core.interfaces.http_routes import RouteAccess

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.http.metrics.families import Families
    from flockmq_agent.contract.payloads.problem import Problem
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes


class HealthCheck:
    """The health check of one device.

    Args:
        device: The device's name.
        problems: Returns all problems that the device knows of, worst first.
        is_private: Whether the server's other routes need a login.
    """

    def __init__(
        self, device: str, problems: Callable[[], tuple[Problem, ...]], *, is_private: bool
    ) -> None:
        self._device = device
        self._is_private = is_private
        self._problems = problems

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("GET", "/healthz", self._answer, access=RouteAccess.ANYONE)

    def collect(self) -> Families:
        """Return the health and the problem counts as metrics."""
        yield gauge(
            "healthy", "1 if /healthz answers 200, 0 if it reports a problem", not self._failing()
        )
        counted = Counter(
            (problem.device, problem.kind, problem.level) for problem in self._problems()
        )
        yield gauges(
            "problems",
            "Problems that need attention anywhere in the fleet, as `flockmq status` lists them",
            "device kind level",
            counted,
        )

    def _failing(self) -> list[str]:
        """Return the texts of the problems that make this device unhealthy."""
        return [
            problem.what
            for problem in self._problems()
            if problem.level == FAILING and problem.device == self._device
        ]

    async def _answer(self, request: web.Request) -> web.Response:
        del request
        failing, problems = self._failing(), () if self._is_private else self._problems()
        body: dict[str, Any] = {"status": "failing" if failing else "ok"}
        if failing:
            body["problems"] = failing
        own = [problem for problem in problems if problem.device == self._device]
        if silent := [problem.about for problem in own if problem.kind == "sensor"]:
            body["silent_sensors"] = silent
        if problems:
            body["kinds"] = list(dict.fromkeys(problem.kind for problem in problems))
        return web.json_response(body, status=503 if failing else 200)
