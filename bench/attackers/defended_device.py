"""A device of the fleet that `attacks` attacks: publishes obstacles, reduces those of the others, and counts.

Times are of CLOCK_MONOTONIC, which all processes of a machine share. The latency of an update is the time from
publishing it on its device until another device's world has it.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from bench.common.node_role import NodeRole
from bench.common.obstacle_updates import FORGED, SITE, updates, version_of
from bench.common.waiting import until
from flockmq_agent.world.reducer import World
from flockmq_broker.base.errors import Refused
from flockmq_broker.topics.contract import classify, parse

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["WRONGLY_ACCEPTED", "DefendedDevice"]

WRONGLY_ACCEPTED: Final = "wrongly accepted: "
"""Prefix of the counters for messages that were accepted and should not have been."""
_WAIT_S: Final = 0.005


class DefendedDevice(NodeRole):
    """Publishes obstacles, reduces those of the others, and counts what it rejects."""

    async def open(self, *, device: str, **settings: Any) -> list[int]:
        """Start; return the TLS port and the plain port."""
        self._device = device
        self._world = World(SITE, device)
        self._received: list[tuple[str, int, int]] = []
        self._number = 0
        self._accepted: Counter[str] = Counter()
        port = await self.start_node(device, **settings)
        self.node.subscribe(self._on_messages)
        return [port, self.node.port]

    async def publish(self, *, at_ns: int, count: int, rate: float) -> list[tuple[int, int]]:
        """Publish updates at this rate; return number and time of each accepted one."""
        first, self._number = self._number, self._number + count
        published = []
        for turn, (topic, payload) in enumerate(updates(first, count, self._device)):
            wait_s = at_ns / 1e9 + turn / rate - time.monotonic()
            if wait_s > 0:
                await asyncio.sleep(wait_s)
            published_ns = time.monotonic_ns()
            with contextlib.suppress(Refused):  # it counts as missing
                self.node.publish_nowait(topic, payload)
                published.append((first + turn, published_ns))
        return published

    async def received(
        self, *, origins: list[str], count: int, within_s: float
    ) -> list[tuple[str, int, int]]:
        """Return origin, number and time of each update reduced since the last call.

        Returns when all expected updates of these origins have arrived, or when the time is up.
        """

        def all_there() -> bool:
            received_from = [origin for origin, _, _ in self._received]
            return all(received_from.count(origin) >= count for origin in origins)

        await until(all_there, within_s=within_s, every_s=_WAIT_S)
        received, self._received = self._received, []
        return received

    async def counters(self) -> dict[str, int]:
        """Return all counters for refused, dropped or wrongly accepted messages, by name."""
        statistics = self.node.statistics()
        counters = statistics.broker.counters
        assert self.trust is not None, "the benchmark needs identities"
        found = {f"refused: {reason}": n for reason, n in self.trust.statistics().refused.items()}
        found |= {f"tags: {reason}": n for reason, n in statistics.mesh.refused_tags.items()}
        found |= {f"mesh: {name}": n for name, n in statistics.mesh.counters.items()}
        found |= {
            f"clients: {name}": n
            for name in type(counters).__slots__
            if isinstance(n := getattr(counters, name), int)
        }
        return found | {f"{WRONGLY_ACCEPTED}{what}": n for what, n in self._accepted.items()}

    def _on_messages(self, batch: list[Delivered]) -> None:
        self._world.apply_batch(batch, time.monotonic_ns())
        now_ns = time.monotonic_ns()
        for message in batch:
            name, named = classify(message.topic).name, parse(message.topic)
            if name == "obstacle" and message.origin == named["device"]:
                self._received.append((message.origin, version_of(message.payload) - 1, now_ns))
            elif name == "obstacle":
                self._accepted["in another's name"] += 1
            elif name == "model":
                self._accepted["a model version"] += 1
            elif message.topic == FORGED:
                self._accepted["forged"] += 1
