"""A central inference server and its clients, in their cheapest form: plain TCP, without a broker or TLS."""

from __future__ import annotations

import abc
import asyncio
import json
import time
from pathlib import Path
from typing import Any, Final

from bench.common.role import BenchRole
from bench.radio.access_point import SERVER, address_of
from bench.radio.namespaces import enter
from flockmq_agent.engine.runtimes.tflite import find_runtime

__all__ = ["CentralServer", "ServerConnection"]

PORT: Final = 8_000
LENGTH_BYTES: Final = 4


class CentralServer(BenchRole, abc.ABC):
    """Answers each request with a line of JSON, in one thread."""

    async def open(self, *, namespace: str, model: str) -> None:
        """Load the model's file, and listen."""
        enter(namespace)
        await self.load(model=model)
        self._server = await asyncio.start_server(self._serve, address_of(SERVER), PORT)

    async def load(self, *, model: str) -> float:
        """Replace the model, and return how many ms that took."""
        began_s = time.monotonic()
        self._backend = find_runtime().load(await asyncio.to_thread(Path(model).read_bytes), 1)
        return 1e3 * (time.monotonic() - began_s)

    @abc.abstractmethod
    def _answer(self, request: bytes) -> Any:
        """Run the model."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                size = int.from_bytes(await reader.readexactly(LENGTH_BYTES))
                answer = self._answer(await reader.readexactly(size))
                writer.write(json.dumps(answer).encode() + b"\n")
        except asyncio.IncompleteReadError:
            writer.close()


class ServerConnection:
    """A client's connection. Requests may overlap, and are answered in order."""

    async def open(self) -> None:
        """Connect."""
        self._reader, self._writer = await asyncio.open_connection(address_of(SERVER), PORT)
        self._reading = asyncio.Lock()

    async def ask(self, request: bytes) -> Any:
        """Return the server's answer."""
        self._writer.write(len(request).to_bytes(LENGTH_BYTES) + request)
        async with self._reading:
            return json.loads(await self._reader.readline())
