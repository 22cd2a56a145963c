"""The baseline: a gRPC server on a plain socket that answers 12 KB with a few numbers, and its client."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import grpc

from bench.common.role import BenchRole

if TYPE_CHECKING:
    from collections.abc import Awaitable

__all__ = ["GrpcCaller", "GrpcPeer"]

METHOD: Final = "/bench.Peer/Answer"


class GrpcPeer(BenchRole):
    """The server."""

    async def open(self, *, answer_bytes: int) -> int:
        """Start, and return the port."""
        answer = bytes(answer_bytes)

        async def handle(request: bytes, context: Any) -> bytes:
            del request, context
            return answer

        handler = grpc.unary_unary_rpc_method_handler(handle)
        service, _, method = METHOD.strip("/").partition("/")
        self._server = grpc.aio.server()
        self._server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(service, {method: handler}),)
        )
        port: int = self._server.add_insecure_port("127.0.0.1:0")
        await self._server.start()
        return port

    async def close(self) -> None:
        """Stop."""
        await self._server.stop(0)


class GrpcCaller(BenchRole):
    """The client."""

    async def open(self, *, port: int) -> None:
        """Connect."""
        self._channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}")
        self._call: Any = self._channel.unary_unary(METHOD)

    async def ask(self, *, count: int, request_bytes: int) -> list[float]:
        """Send requests one after the other; return how long each took, in ms."""
        request, took_ms = bytes(request_bytes), []
        for _ in range(count):
            begun_s = time.monotonic()
            answer: Awaitable[bytes] = self._call(request)
            await answer
            took_ms.append((time.monotonic() - begun_s) * 1000)
        return took_ms

    async def close(self) -> None:
        """Disconnect."""
        await self._channel.close()
