"""The servers of a device for programs and browsers: one for HTTP, and one for gRPC if device.toml has `grpc_port`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flockmq.agent.config.addresses import is_loopback
from flockmq.agent.errors import ConfigError
from flockmq.agent.http.health import HealthCheck
from flockmq.agent.http.metrics.metrics import Metrics
from flockmq.agent.http.page.page import Page
from flockmq.agent.http.page.pictures import PictureRoutes
from flockmq.agent.http.server import HttpServer
from flockmq.agent.http.sites import SiteRoutes

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.agent.config.config import Config, HttpConfig
    from flockmq.agent.history.device_history import DeviceHistory
    from flockmq.agent.learn.learner import Learner
    from flockmq.agent.models.publishing.operator_identity import OperatorIdentity
    from flockmq.agent.observer import Observer
    from flockmq.agent.open_inference.grpc_server import GrpcServer
    from flockmq.agent.open_inference.service import OpenInference
    from flockmq.agent.payloads.problem import Problem
    from flockmq.agent.pictures.device_pictures import DevicePictures
    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.shared_inference.runner import Runner
    from flockmq.agent.sites.device_sites import DeviceSites
    from flockmq.agent.world.world import World
    from flockmq.broker.identity.trust import Trust
    from flockmq.broker.node import Node

__all__ = ["DeviceServers"]


class DeviceServers:
    """The servers of one device.

    Args:
        config: The device's configuration, with `[http]`.
        publisher: Its publisher.
        world: Its world.
        history: What it remembers.
        pictures: The pictures of its cameras; None: none may be shown.
        sites: What it knows of other sites.
        report: Returns the report for `flockmq status`.
        problems: Returns all problems that it knows of, the worst first.
        runner: Runs requests to infer; None if the device does not share inference.
        trust: Its identity; None if it has none.
        observer: May offer drills on the device's page.
        learner: Learns labels; None without `[learn]`.

    Raises:
        ConfigError: gRPC is wanted, but not installed.
    """

    def __init__(
        self,
        config: Config,
        publisher: Publisher,
        world: World,
        history: DeviceHistory,
        pictures: DevicePictures | None,
        sites: DeviceSites,
        report: Callable[[], dict[str, Any]],
        problems: Callable[[], tuple[Problem, ...]],
        runner: Runner | None,
        trust: Trust | None,
        observer: Observer | None = None,
        learner: Learner | None = None,
    ) -> None:
        assert config.http is not None, "there is [http]"
        node = publisher.node
        health = HealthCheck(config.device, problems)
        operator = _operator(config, trust)
        self.page = Page(
            node,
            world,
            history.journal,
            history.recorder,
            observer,
            operator,
            sites,
            learns=learner is not None,
        )
        parts = [
            health.add_to,
            Metrics(node, world, report, health.collect).add_to,
            self.page.add_to,
            PictureRoutes(node, config.site, pictures, config.http.names).add_to,
            SiteRoutes(sites.summaries, publisher.now_ms).add_to,
        ]
        if learner is not None:
            from flockmq.agent.http.page.labels import LabelRoutes  # noqa: PLC0415 - few devices need it

            parts.append(LabelRoutes(learner).add_to)
        self._grpc: GrpcServer | None = None
        self._inference: OpenInference | None = None
        if runner is not None:
            from flockmq.agent.open_inference.http_routes import InferenceRoutes  # noqa: PLC0415 - only devices that share need it
            from flockmq.agent.open_inference.service import OpenInference  # noqa: PLC0415 - as above

            self._inference = service = OpenInference(publisher, runner)
            parts.append(InferenceRoutes(service).add_to)
            self._grpc = _grpc_server(config, config.http, service, node, trust)
        self._http = HttpServer(config.http, node, parts)

    @property
    def port(self) -> int:
        """The port for HTTP; 0 if it is taken."""
        return self._http.port

    @property
    def grpc_port(self) -> int:
        """The port for gRPC; 0 if there is none."""
        return self._grpc.port if self._grpc is not None else 0

    async def start(self) -> None:
        """Listen."""
        await self._http.start()
        if self._grpc is not None:
            await self._grpc.start()

    async def stop(self) -> None:
        """Close everything. Harmless if the servers were not started."""
        await self._http.stop()
        if self._grpc is not None:
            await self._grpc.stop()

    def report(self) -> dict[str, Any]:
        """Return the state for `flockmq status`."""
        report = self._http.report()
        refused = self._inference.refused if self._inference is not None else {}
        report["refused_requests"] = {reason.name.lower(): n for reason, n in refused.items()}
        if self._grpc is not None:
            report["problem"] = report["problem"] or self._grpc.problem
        return report


def _operator(config: Config, trust: Trust | None) -> OperatorIdentity | None:
    """Return the operator with whose identity the page rolls models back, if there is one."""
    assert config.http is not None, "there is [http]"
    if not config.http.operator:
        return None
    from flockmq.agent.models.publishing.operator_identity import OperatorIdentity  # noqa: PLC0415 - few devices need it

    assert trust is not None, "device.toml was checked"
    assert config.tls is not None, "device.toml was checked"
    return OperatorIdentity(Path(config.http.operator), Path(config.tls.identity), trust)


def _grpc_server(
    config: Config, http: HttpConfig, service: OpenInference, node: Node, trust: Trust | None
) -> GrpcServer | None:
    """Return the gRPC server, if one is wanted.

    Raises:
        ConfigError: grpcio is not installed.
    """
    if http.grpc_port is None:
        return None
    # Or gRPC logs each process that the device starts.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "False")
    try:
        from flockmq.agent.open_inference.grpc_access import MemberAccess, ProgramAccess  # noqa: PLC0415 - takes 24 MB
        from flockmq.agent.open_inference.grpc_server import GrpcServer  # noqa: PLC0415 - as above
    except ImportError as error:
        raise ConfigError(
            f"grpc_port in [http] needs gRPC, which is not installed ({error}); pip install 'flockmq[grpc]'"
        ) from None
    if is_loopback(http.host):
        return GrpcServer(service, http.host, http.grpc_port, ProgramAccess(node))
    assert trust is not None, "device.toml was checked"
    assert config.tls is not None, "device.toml was checked"
    access = MemberAccess(Path(config.tls.identity), trust)
    return GrpcServer(service, http.host, http.grpc_port, access)
