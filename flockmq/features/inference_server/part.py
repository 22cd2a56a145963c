"""The part that serves the Open Inference Protocol: over HTTP, and over gRPC if `grpc_port` is set."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq.features.inference_server.http_routes import InferenceRoutes
from flockmq.features.inference_server.service import OpenInference
from flockmq.features.offloading.part import OffloadingPart
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.parts.base import Part

if TYPE_CHECKING:
    from flockmq.features.inference_server.grpc_server import GrpcServer
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.reports.fields import HttpStatus


class KServePart(Part):
    """The Open Inference Protocol endpoints of a device that has `[http]` and takes part in offloading.

    Raises:
        ConfigError: gRPC is configured, but not installed.
    """

    def __init__(self, context: PartContext) -> None:
        shared = context.parts.require(OffloadingPart).shared_inference
        self._service = OpenInference(context.local_device, shared.runner)
        self._grpc = _grpc_server(context, self._service)

    @property
    def grpc_port(self) -> int:
        """The port for gRPC; 0 if there is none."""
        return self._grpc.port if self._grpc is not None else 0

    async def start(self) -> None:
        if self._grpc is not None:
            await self._grpc.start()

    async def stop(self) -> None:
        if self._grpc is not None:
            await self._grpc.stop()

    def report(self, report: dict[str, Any]) -> None:
        http: HttpStatus = report["http"]
        report["http"] = msgspec.structs.replace(
            http,
            refused_requests={why.name.lower(): n for why, n in self._service.refused.items()},
            problem=http.problem or (self._grpc.problem if self._grpc is not None else ""),
        )

    def routes(self, routes: HttpRoutes) -> None:
        InferenceRoutes(self._service).add_to(routes)


def _grpc_server(context: PartContext, service: OpenInference) -> GrpcServer | None:
    """Return the gRPC server; None if it is not configured.

    Raises:
        ConfigError: grpcio is not installed.
    """
    config, http = context.config, context.config.http
    if http is None or http.grpc_port is None:
        return None
    # Without this setting, gRPC logs a line for each process that the device starts.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "False")
    try:
        from flockmq.features.inference_server.grpc_access import MemberAccess, ProgramAccess  # noqa: PLC0415 - gRPC takes 24 MB
        from flockmq.features.inference_server.grpc_server import GrpcServer  # noqa: PLC0415 - gRPC takes 24 MB
    except ImportError as error:
        raise ConfigError(
            f"grpc_port in [http] needs gRPC, which is not installed ({error}); pip install grpcio protobuf"
        ) from None
    if is_loopback(http.host):
        return GrpcServer(service, http.host, http.grpc_port, ProgramAccess(context.node))
    assert context.tls is not None, "device.toml was checked"
    assert config.tls is not None, "device.toml was checked"
    access = MemberAccess(Path(config.tls.identity), context.tls.trust)
    return GrpcServer(service, http.host, http.grpc_port, access)
