"""A device of a fleet: a `Node` and its durable store, without agent and inference worker.

Publishes numbered messages on a schedule, records deliveries, and reports what its links carried.
Times are of CLOCK_MONOTONIC, which all processes of a machine share.
"""

from __future__ import annotations

import asyncio
import os
import struct
import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.node_role import NodeRole
from bench.common.waiting import sleep_until
from flockmq_broker.server.links.link import Neighbour

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["FleetDevice"]

_NUMBER: Final = struct.Struct(">Q")
"""The start of a payload."""


class FleetDevice(NodeRole):
    """One device of a fleet."""

    async def open(self, *, device: str, state: str) -> int:
        """Start without neighbours; return the port."""
        self._deliveries: list[int] = []
        port = await self.start_node(device, state, [])
        self.node.subscribe(self._deliver)
        return port

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self.node.dial(Neighbour(name, "127.0.0.1", port))

    async def deliveries(self) -> list[int]:
        """Return the number of each delivered message."""
        return self._deliveries

    async def publish(
        self,
        *,
        topic: str,
        first: int,
        turns: int,
        burst: int,
        size_bytes: int,
        at_ns: int,
        every_s: float,
    ) -> None:
        """Publish reliable messages, numbered from `first`: a burst every `every_s` from `at_ns` on."""
        for turn in range(turns):
            await sleep_until(at_ns + int(turn * every_s * 1e9))
            for number in range(first + turn * burst, first + (turn + 1) * burst):
                payload = _NUMBER.pack(number) + os.urandom(size_bytes - _NUMBER.size)
                self.node.publish_nowait(topic, payload, qos=1)

    async def retain(self, *, topics: list[str], delete: bool) -> None:
        """Set retained topics, or delete them."""
        for topic in topics:
            self.node.publish_nowait(topic, b"" if delete else b"here", qos=1, retained=True)
        await self.node.committed()

    async def block_neighbours(self, *, peers: list[str]) -> None:
        """Block these neighbours in both directions."""
        self.node.fault_switch.silence(peers)

    async def unblock_neighbours(self, *, at_ns: int) -> None:
        """Unblock all neighbours at this time."""
        await sleep_until(at_ns)
        self.node.fault_switch.restore()

    async def wait_for(
        self, *, deliveries: int, retained: list[str], within_s: float
    ) -> dict[str, int | bool]:
        """Wait until this many messages were delivered and exactly these retained topics are held.

        Returns:
            `at_ns`, and whether it happened in time.
        """
        until_s = time.monotonic() + within_s
        wanted = set(retained)
        while time.monotonic() < until_s:
            held = {topic for topic, _, _ in self.node.ingress.retained_matching("keep/#")}
            if len(self._deliveries) >= deliveries and held == wanted:
                return {"at_ns": time.monotonic_ns(), "done": True}
            await asyncio.sleep(0.01)
        return {"at_ns": time.monotonic_ns(), "done": False}

    async def links(self) -> dict[str, Any]:
        """Return the bytes sent to each neighbour, and those in the mesh's log."""
        statistics = self.node.statistics().mesh
        return {
            "bytes_out": {peer.name: peer.bytes_out for peer in statistics.peers},
            "log_bytes": statistics.log_bytes,
        }

    def _deliver(self, batch: list[Delivered]) -> None:
        self._deliveries += [
            _NUMBER.unpack_from(message.payload)[0] for message in batch if not message.retained
        ]
