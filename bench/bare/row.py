"""Three minimal Python programs in a row, which give an update the same guarantees as devices do.

The publisher reads each update's lifetime, stamps and numbers it, and stores and syncs it. The relay checks, stores and
decodes updates, as a device does for its own agent. The reducer does the same, and applies them to a real `World`.
There are no permissions, sessions, limits or repairs.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Any

from bench.bare.frames import FrameReader, encode_frame
from bench.bare.synced_file import SyncedFile
from bench.bare.variants import VARIANTS
from bench.common.obstacle_updates import OBSERVER, TTL_MS
from bench.common.role import BenchRole
from bench.systems.publisher_and_reducer import BATCH, WINDOW, PublisherRole, ReducerRole
from bench.systems.row import Row
from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.message import Message, decode_messages, encode_messages
from flockmq_broker.topics.contract import place
from flockmq_broker.topics.delivered import Delivered

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from bench.common.processes import Processes

__all__ = ["Bare"]


async def _listen(handle: Callable[[int, bytes, bytes], None]) -> tuple[asyncio.Server, int]:
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: FrameReader(handle), "127.0.0.1", 0)
    return server, server.sockets[0].getsockname()[1]


async def _connect(port: int) -> asyncio.Transport:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", port)
    return transport


class BareRelay(BenchRole):
    """The program in the middle."""

    async def open(self, *, to: int, file: str, variant: str) -> int:
        """Start; return the port."""
        self._file, self._next = SyncedFile(file, VARIANTS[variant]), await _connect(to)
        self._server, port = await _listen(self._on_frame)
        return port

    def _on_frame(self, _: int, body: bytes, frame: bytes) -> None:
        messages = decode_messages(body) if self._file.variant.reads else []
        self._next.write(frame)
        self._file.write(frame)
        del messages  # an agent would get them


class BarePublisher(PublisherRole):
    """Publishes updates."""

    async def connect(self, *, to: int, file: str, variant: str) -> None:
        """Start."""
        self._file, self._next = SyncedFile(file, VARIANTS[variant]), await _connect(to)
        self._reads = VARIANTS[variant].reads
        self._messages: list[Message] = []
        self._frames = self._clock = 0
        self._unsynced: deque[asyncio.Future[None]] = deque()

    def send(self, topic: str, payload: bytes) -> None:
        """Queue one update, which is sent at the end of the turn."""
        if self._reads:
            qos, _, _, _, lifetime_ms, rank = place(topic, payload, 0, False)  # noqa: FBT003 - by position, for speed
        else:
            qos, lifetime_ms, rank = 1, TTL_MS, 0
        self._clock = max(self._clock + 1, time.time_ns() // 1_000_000 << LOGICAL_BITS)
        if not self._messages:
            asyncio.get_running_loop().call_soon(self._send_all)
        self._messages.append(Message(self._clock, qos << 1, lifetime_ms, rank, topic, payload))

    def _send_all(self) -> None:
        self._frames += 1
        frame = encode_frame(self._frames, encode_messages(self._messages))
        self._messages = []
        self._next.write(frame)
        self._file.write(frame)

    async def flush(self) -> None:
        """Send the queued updates, and wait if too many batches are not yet synced."""
        await asyncio.sleep(0)
        synced = asyncio.get_running_loop().create_future()
        self._unsynced.append(synced)
        self._file.sync(lambda: synced.set_result(None))
        if len(self._unsynced) > WINDOW // BATCH:
            await self._unsynced.popleft()


class BareReducer(ReducerRole):
    """Reduces updates."""

    async def connect(self, *, file: str, variant: str) -> int:
        """Start; return the port."""
        self._file = SyncedFile(file, VARIANTS[variant])
        self._server, port = await _listen(self._on_frame)
        return port

    def _on_frame(self, _: int, body: bytes, frame: bytes) -> None:
        self._file.write(frame)
        self.reducer.reduce(
            [
                Delivered(OBSERVER, 1, m.clock, m.rank, m.topic, m.payload, False, False, m.flags)  # noqa: FBT003 - by position, for speed
                for m in decode_messages(body)
            ]
        )


class Bare:
    """The system of three bare programs, named after one of VARIANTS."""

    def __init__(self, name: str) -> None:
        self.name = name

    def missing(self) -> str | None:
        """Return None: it can always take part."""
        return None

    async def start(self, processes: Processes, timestamps: Path) -> Row:
        """Start the row."""
        module = "bench.bare.row:Bare"

        def settings(name: str) -> dict[str, Any]:
            return {"file": str(processes.directory(name) / "messages"), "variant": self.name}

        far = await processes.start_role(
            "far", module + "Reducer", timestamps=str(timestamps), **settings("far")
        )
        relay = await processes.start_role(
            "relay", module + "Relay", to=far.opened, **settings("relay")
        )
        near = await processes.start_role(
            "near",
            module + "Publisher",
            timestamps=str(timestamps),
            to=relay.opened,
            **settings("near"),
        )
        return Row(near=near, far=far)
