"""Starts a fleet of devices without agents, one process each, linked by a graph, and publishes traffic on it."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import BenchFailed
from bench.fleets.requests import ask_all, link_devices

if TYPE_CHECKING:
    from bench.common.processes import Processes, RoleProcess

__all__ = ["Fleet", "Sent", "scale_free"]

START_AHEAD_S: Final = 0.25
"""Time from the request to the first publish, so that all members are ready."""
SETTLED_S: Final = 60.0
"""Time after which missing messages count as lost."""


def scale_free(devices: int, links: int) -> list[tuple[int, int]]:
    """Return the edges of the graph that all fleets here use.

    Raises:
        BenchFailed: networkx is not installed.
    """
    try:
        import networkx as nx  # noqa: PLC0415 - an optional extra
    except ImportError:
        raise BenchFailed("networkx is not installed (the extra `bench`)") from None
    graph = nx.barabasi_albert_graph(devices, links, seed=42)
    return [(int(a), int(b)) for a, b in graph.edges]


@dataclass(frozen=True, slots=True)
class Sent:
    """The result of a window of traffic. Times are monotonic nanoseconds."""

    published: dict[int, int]
    """Time of each publish, by message number."""
    deliveries: list[list[tuple[int, int]]]
    """Number and time of each delivery, by device."""

    @property
    def delivered(self) -> float:
        """Share of the expected deliveries that happened."""
        due = len(self.published) * len(self.deliveries)
        return sum(len({number for number, _ in one}) for one in self.deliveries) / due

    @property
    def duplicates(self) -> int:
        """Number of repeated deliveries."""
        return sum(len(one) - len({number for number, _ in one}) for one in self.deliveries)

    def spread_ms(self) -> list[float]:
        """Return, for each message, the time until the last device had received it."""
        last: dict[int, int] = {}
        for one in self.deliveries:
            for number, at_ns in one:
                last[number] = max(at_ns, last.get(number, 0))
        return [(last[n] - at_ns) / 1e6 for n, at_ns in self.published.items() if n in last]


class Fleet:
    """The started members of a fleet.

    Args:
        members: By number.
        edges: Pairs that are linked; the one with the higher number dials.
    """

    def __init__(self, members: list[RoleProcess], edges: list[tuple[int, int]]) -> None:
        self.members = members
        self.edges = edges

    @classmethod
    async def start(cls, processes: Processes, devices: int, edges: list[tuple[int, int]]) -> Fleet:
        """Start all members and return when every link is up."""
        members = await asyncio.gather(
            *(
                processes.start_role(
                    f"d{number}",
                    "bench.fleets.fleet_device:FleetDevice",
                    device=f"d{number}",
                    state=str(processes.directory(f"d{number}")),
                )
                for number in range(devices)
            )
        )
        await link_devices(members, edges)
        return cls(members, edges)

    async def ask_all(self, verb: str, **arguments: Any) -> list[Any]:
        """Send every member the same request."""
        return await ask_all(self.members, verb, **arguments)

    async def traffic(
        self, *, rate: float, seconds: float, size_bytes: int, topic: str = "bench/{}"
    ) -> Sent:
        """Publish `rate` messages a second in total, spread evenly over devices and time."""
        await self.ask_all("clear")
        devices = len(self.members)
        each = max(1, round(rate * seconds / devices))
        at_ns = time.monotonic_ns() + int(START_AHEAD_S * 1e9)
        published_by_device = await asyncio.gather(
            *(
                member.ask(
                    "publish",
                    topic=topic.format(f"d{number}"),
                    first=number,
                    step=devices,
                    turns=each,
                    size_bytes=size_bytes,
                    at_ns=at_ns + int(number / rate * 1e9),
                    every_s=devices / rate,
                )
                for number, member in enumerate(self.members)
            )
        )
        published = {number: at for one in published_by_device for number, at in one}
        await self.wait_for_deliveries(len(published))
        return Sent(published, await self.ask_all("deliveries"))

    async def wait_for_deliveries(self, count: int) -> None:
        """Return when every device has this many messages, or after SETTLED_S."""
        until_s = time.monotonic() + SETTLED_S
        while time.monotonic() < until_s:
            if min(await self.ask_all("delivery_count")) >= count:
                return
            await asyncio.sleep(0.1)

    async def carried(self) -> tuple[int, int]:
        """Return the bytes and bundles that all links together have carried so far."""
        links = await self.ask_all("links")
        return (
            sum(sum(one["bytes_out"].values()) for one in links),
            sum(sum(one["bundles_out"].values()) for one in links),
        )
