"""A device of `models` that only fetches content: a node and its content store, without agent and inference worker.

Each chunk that arrives is recorded in a file at once, before anything else sees it, so that the records survive a kill.
"""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from bench.common.node_role import NodeRole
from bench.common.waiting import until
from bench.models.model_device import SITE
from flockmq_agent.models.file_digests import FileDigests
from flockmq_agent.models.manifest import Delta
from flockmq_agent.models.transfer.chunks import ChunkInvalid, decode_chunk
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_agent.models.transfer.delta_fetcher import DeltaFetcher
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.rpc.calls import RpcEndpoint
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["FetchingDevice"]


class FetchingDevice(NodeRole):
    """Fetches content from its neighbours, and serves it to them."""

    async def open(self, *, device: str, state: str, identity: str) -> int:
        """Start without neighbours; return the port that they dial."""
        directory = Path(state)
        port = await self.start_node(device, str(directory / "node"), [], identity, "mac")
        self._arrivals_file = os.open(directory / "arrived", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._fetching: asyncio.Task[int] | None = None
        self._count = 0
        self._arrived = 0
        self.node.subscribe(self._record_chunks)
        self._calls = RpcEndpoint(self.node, SITE)
        self._store = ContentStore(directory / "models")
        self._transfers = Transfers(self.node, self._calls, self._store, SITE)
        self._fetcher = DeltaFetcher(self._transfers, self._store)
        return port

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self.node.dial(Neighbour(name, "127.0.0.1", port))

    async def add(self, *, path: str) -> str:
        """Add a file to the store; return its content as JSON."""
        data = await asyncio.to_thread(Path(path).read_bytes)
        content = await asyncio.to_thread(self._store.add, data)
        return msgspec.json.encode(content).decode()

    async def start_fetch(
        self, *, content: str, deltas: list[dict[str, Any]] | None = None, at_ns: int = 0
    ) -> None:
        """Start fetching at this time, by one of these deltas if its base is here."""
        wanted = msgspec.json.decode(content, type=FileDigests)
        self._count = wanted.count
        self._arrived = 0
        await asyncio.sleep(max(0, at_ns - time.monotonic_ns()) / 1e9)
        self._fetching = asyncio.create_task(
            self._fetch(wanted, msgspec.convert(deltas or [], list[Delta]))
        )

    async def wait_complete(self) -> int:
        """Return when the content is complete and verified."""
        assert self._fetching is not None, "call start_fetch first"
        return await self._fetching

    async def arrived(self, *, chunks: int) -> None:
        """Return when this many chunks have arrived."""
        await until(lambda: self._arrived >= chunks, every_s=0.001)

    async def uploaded(self, *, sha256: str) -> int:
        """Return the bytes of content that were sent to others."""
        return self._transfers.uploaded.get(sha256, 0)

    async def bytes_out(self) -> int:
        """Return all bytes that the links have sent."""
        return sum(peer.bytes_out for peer in self.node.statistics().mesh.peers)

    async def deltas(self) -> dict[str, Any]:
        """Return the outcome of deltas."""
        return msgspec.structs.asdict(self._fetcher.report())

    async def close(self) -> None:
        """Stop."""
        if self._fetching is not None:
            self._fetching.cancel()
        await self._transfers.close()
        await self._calls.close()
        await super().close()
        os.close(self._arrivals_file)

    async def _fetch(self, content: FileDigests, deltas: list[Delta]) -> int:
        await self._fetcher.fetch(content, deltas)
        return time.monotonic_ns()

    def _record_chunks(self, batch: list[Delivered]) -> None:
        for message in batch:
            if self._count and classify(message.topic).name == "chunk":
                try:
                    chunk = decode_chunk(message.payload, self._count)
                except ChunkInvalid:
                    continue  # belongs to other content
                if chunk.data:
                    os.write(self._arrivals_file, b"%d\n" % chunk.index)
                    self._arrived += 1
