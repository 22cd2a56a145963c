"""flockmq: three device processes in a row, each a `Node` with its embedded broker and its durable store.

Publisher and reducer run inside the outer devices, as an agent does.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from bench.common.node_role import NodeRole
from bench.common.obstacle_updates import OBSERVER
from bench.systems.publisher_and_reducer import BATCH, WINDOW, PublisherRole, ReducerRole
from bench.systems.row import Row

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import Processes, RoleProcess

__all__ = ["Flockmq", "FlockmqPublisher", "FlockmqReducer", "FlockmqRelay"]

BATCHES_MAX: Final = WINDOW // BATCH
"""Largest number of batches without acknowledgement, equal to the window."""
_MODULE: Final = "bench.systems.flockmq:"


class FlockmqRelay(NodeRole):
    """The middle device."""

    async def open(self, *, device: str, state: str, neighbours: list[list[Any]]) -> int:
        """Start; return the port."""
        return await self.start_node(device, state, neighbours)


class FlockmqPublisher(NodeRole, PublisherRole):
    """The device at the near end."""

    async def connect(self, *, device: str, state: str, neighbours: list[list[Any]]) -> int:
        """Start; return the port."""
        self._unacknowledged: deque[asyncio.Future[None]] = deque()
        return await self.start_node(device, state, neighbours)

    def send(self, topic: str, payload: bytes) -> None:
        """Publish one update; the topic contract makes it QoS 1."""
        self.node.publish_nowait(topic, payload)

    async def flush(self) -> None:
        """Let messages leave, and wait for an acknowledgement if too many are pending, as an MQTT client does."""
        self._unacknowledged.append(asyncio.ensure_future(self.node.committed()))
        await asyncio.sleep(0)
        if len(self._unacknowledged) > BATCHES_MAX:
            await self._unacknowledged.popleft()


class FlockmqReducer(NodeRole, ReducerRole):
    """The device at the far end."""

    async def connect(self, *, device: str, state: str, neighbours: list[list[Any]]) -> int:
        """Start; return the port."""
        port = await self.start_node(device, state, neighbours)
        self.node.subscribe(self.reducer.reduce)
        return port


class Flockmq:
    """Publisher and reducer inside the devices."""

    name = "flockmq"

    def missing(self) -> str | None:
        """Return None: it can always take part."""
        return None

    async def start(self, processes: Processes, timestamps: Path) -> Row:
        """Start three devices in a row, and return when they are linked."""

        async def device(name: str, kind: str, to: list[list[Any]], **settings: str) -> RoleProcess:
            return await processes.start_role(
                f"flockmq-{name}",
                _MODULE + kind,
                device=name,
                state=str(processes.directory(name)),
                neighbours=to,
                **settings,
            )

        b = await device("b", "FlockmqRelay", [])
        middle = [["b", b.opened]]
        a = await device(OBSERVER, "FlockmqPublisher", middle, timestamps=str(timestamps))
        c = await device("c", "FlockmqReducer", middle, timestamps=str(timestamps))
        for role, links in ((a, 1), (b, 2), (c, 1)):
            await role.ask("linked", links=links)
        return Row(near=a, far=c)
