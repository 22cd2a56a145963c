"""A device of a fleet: a `Node` and its durable store, without agent and inference worker.

Publishes numbered messages on a schedule, records deliveries with their times, and reports what its links carried.
Times are of CLOCK_MONOTONIC, which all processes of a machine share.
"""

from __future__ import annotations

import asyncio
import os
import struct
import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.figures import percentile
from bench.common.node_role import NodeRole
from bench.common.waiting import sleep_until, until
from flockmq_broker.server.links.link import Neighbour

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["FleetDevice"]

_STAMP: Final = struct.Struct(">QQ")
"""Start of a payload: its number, and when it was published."""


class FleetDevice(NodeRole):
    """One device of a fleet."""

    async def open(self, *, device: str, state: str) -> int:
        """Start without neighbours; return the port."""
        self._deliveries: list[tuple[int, int, int]] = []
        self._recording = True
        port = await self.start_node(device, state, [])
        self.node.subscribe(self._deliver)
        return port

    async def dial(self, *, neighbours: list[list[Any]]) -> None:
        """Dial these neighbours (name, port)."""
        for name, port in neighbours:
            self.node.dial(Neighbour(name, "127.0.0.1", port))

    async def clear(self) -> None:
        """Clear the recorded deliveries."""
        self._deliveries = []

    async def deliveries(self) -> list[tuple[int, int]]:
        """Return number and time of each delivered message."""
        return [(number, at_ns) for number, at_ns, _ in self._deliveries]

    async def p99_latencies(self, *, after_ns: int, until_ns: int, every_ns: int) -> list[float]:
        """Return the 99th percentile of latency, publish to delivery in ms, for each interval between two times."""
        stretches: list[list[float]] = [[] for _ in range((until_ns - after_ns) // every_ns)]
        for _, at_ns, published_ns in self._deliveries:
            number = (published_ns - after_ns) // every_ns
            if 0 <= number < len(stretches):
                stretches[number].append((at_ns - published_ns) / 1e6)
        return [percentile(stretch, 99) for stretch in stretches]

    async def distinct_count(self) -> int:
        """Return how many different messages were delivered."""
        return len({number for number, _, _ in self._deliveries})

    async def delivery_count(self) -> int:
        """Return how many messages were delivered."""
        return len(self._deliveries)

    async def publish(
        self,
        *,
        topic: str,
        first: int,
        step: int,
        turns: int,
        size_bytes: int,
        at_ns: int,
        every_s: float,
        burst: int = 1,
    ) -> list[tuple[int, int]]:
        """Publish reliable messages, numbered from `first` in steps: a burst every `every_s` from `at_ns` on.

        Returns:
            Number and time of each.
        """
        published = []
        number = first
        for turn in range(turns):
            await sleep_until(at_ns + int(turn * every_s * 1e9))
            for _ in range(burst):
                now_ns = time.monotonic_ns()
                stamp = _STAMP.pack(number, now_ns)
                published.append((number, now_ns))
                self.node.publish_nowait(topic, stamp + os.urandom(size_bytes - _STAMP.size), qos=1)
                number += step
        return published

    async def publish_unrecorded(
        self, *, topic: str, turns: int, size_bytes: int, at_ns: int, every_s: float, burst: int
    ) -> int:
        """Publish from number 0 on without recording anything, so that only the device uses memory; return the count.

        Each message carries the time when it was due, so that a delayed publisher counts as latency.
        """
        self._recording = False
        for turn in range(turns):
            due_ns = at_ns + int(turn * every_s * 1e9)
            await sleep_until(due_ns)
            for number in range(turn * burst, (turn + 1) * burst):
                stamp = _STAMP.pack(number, due_ns)
                self.node.publish_nowait(topic, stamp + os.urandom(size_bytes - _STAMP.size), qos=1)
        return turns * burst

    async def wait_for_count(self, *, count: int, within_s: float) -> int:
        """Return the time when this many were delivered, or when waiting ended, in monotonic nanoseconds."""
        await until(lambda: len(self._deliveries) >= count, within_s=within_s)
        return time.monotonic_ns()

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
            held = {topic for topic, _, _ in self.node.retained_matching("keep/#")}
            if len(self._deliveries) >= deliveries and held == wanted:
                return {"at_ns": time.monotonic_ns(), "done": True}
            await asyncio.sleep(0.01)
        return {"at_ns": time.monotonic_ns(), "done": False}

    async def links(self) -> dict[str, Any]:
        """Return bytes and bundles sent by neighbour, and what is stored."""
        statistics = self.node.statistics().mesh
        return {
            "bytes_out": {peer.name: peer.bytes_out for peer in statistics.peers},
            "bundles_out": {peer.name: peer.bundles_out for peer in statistics.peers},
            "log_bytes": statistics.log_bytes,
            "counters": statistics.counters,
            "queued_bytes": sum(peer.queued_bytes for peer in statistics.peers),
        }

    def _deliver(self, batch: list[Delivered]) -> None:
        now_ns = time.monotonic_ns()
        for message in batch:
            if self._recording and not message.retained:
                number, published_ns = _STAMP.unpack_from(message.payload)
                self._deliveries.append((number, now_ns, published_ns))
