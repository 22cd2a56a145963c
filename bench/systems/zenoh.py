"""zenoh: three routers in a row, each in its own process, through the Python binding.

The near process publishes and the far one reduces, as flockmq's devices do. Delivery is reliable, and a full queue
blocks instead of dropping. The far end takes all waiting samples at once, because a callback per sample costs more.
"""

from __future__ import annotations

import asyncio
import json
import threading
from importlib import import_module
from typing import TYPE_CHECKING, Any

from bench.common.processes import Processes, free_port
from bench.common.role import BenchRole
from bench.common.waiting import until
from bench.systems.publisher_and_reducer import PublisherRole, ReducerRole
from bench.systems.row import Row

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["LOOPBACK", "Zenoh", "open_session"]

zenoh: Any
try:
    zenoh = import_module("zenoh")
except ImportError:
    zenoh = None

LOOPBACK = "tcp/127.0.0.1"
_QUEUE = 65_536


def open_session(listen: int | None, connect: int | None, at: str = LOOPBACK) -> Any:
    """Open a router that listens on one port and connects to another, with the protocol and host of `at`."""
    settings: dict[str, Any] = {
        "mode": "router",
        "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
        "listen": {"endpoints": [f"{at}:{listen}"] if listen else []},
        "connect": {"endpoints": [f"{at}:{connect}"] if connect else []},
    }
    return zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))


async def _wait_links(session: Any, links: int) -> None:
    await until(lambda: len(list(session.info.routers_zid())) >= links)


class ZenohRouter(BenchRole):
    """The router in the middle."""

    async def open(self, *, listen: int) -> None:
        """Start."""
        self._session = open_session(listen, None)

    async def close(self) -> None:
        """Stop."""
        self._session.close()


class ZenohPublisher(PublisherRole):
    """Publishes updates."""

    async def connect(self, *, to: int) -> None:
        """Start."""
        self._session = open_session(None, to)
        self._publishers: dict[str, Any] = {}
        await _wait_links(self._session, 1)

    def send(self, topic: str, payload: bytes) -> None:
        """Publish one update; declaring a publisher for each topic is the fast way."""
        publisher = self._publishers.get(topic)
        if publisher is None:
            publisher = self._publishers[topic] = self._session.declare_publisher(
                topic,
                congestion_control=zenoh.CongestionControl.BLOCK,
                reliability=zenoh.Reliability.RELIABLE,
            )
        publisher.put(payload)

    async def close(self) -> None:
        """Stop."""
        self._session.close()


class ZenohReducer(ReducerRole):
    """Reduces in a thread that takes all waiting samples."""

    async def connect(self, *, to: int) -> None:
        """Start."""
        self._session = open_session(None, to)
        self._subscriber = self._session.declare_subscriber(
            "flock/**", zenoh.handlers.FifoChannel(_QUEUE)
        )
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        await _wait_links(self._session, 1)

    def _run(self) -> None:
        receive, more = self._subscriber.recv, self._subscriber.try_recv
        while True:
            try:
                sample = receive()
            except zenoh.ZError:
                return  # closed
            batch = []
            while sample is not None:
                batch.append((str(sample.key_expr), sample.payload.to_bytes()))
                sample = more() if len(batch) < 256 else None
            self.reducer.reduce_foreign(batch)

    async def close(self) -> None:
        """Stop."""
        self._session.close()


class Zenoh:
    """A row of zenoh routers."""

    name = "zenoh"

    def missing(self) -> str | None:
        """Return why it cannot take part, or None."""
        return None if zenoh is not None else "eclipse-zenoh is not installed (the extra `bench`)"

    async def start(self, processes: Processes, timestamps: Path) -> Row:
        """Start three routers."""
        port = free_port()
        module = "bench.systems.zenoh:"
        await processes.start_role("zenoh-b", module + "ZenohRouter", listen=port)
        far = await processes.start_role(
            "zenoh-c", module + "ZenohReducer", timestamps=str(timestamps), to=port
        )
        near = await processes.start_role(
            "zenoh-a", module + "ZenohPublisher", timestamps=str(timestamps), to=port
        )
        # The subscription must reach the near router, and there is no event for it.
        await asyncio.sleep(1.0)
        return Row(near=near, far=far)
