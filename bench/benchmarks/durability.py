"""`durability`: measures the time and disk writes of an acknowledgement, for each setting of `[store]`.

The first of two devices publishes obstacle updates of about 120 bytes with QoS 1, one by one at 20, 200 and 2,000 a
second and at full speed, and records how long each acknowledgement takes. Both devices report how much they had written
(`write_bytes` of /proc/self/io, which counts a page each time it becomes dirty, without file system metadata). Windows
alternate. Put the directory for temporary files on the disk that you want to measure.

Further rows show what tables and rovers write in a day (`bench/wear/`). They mount an ext4 image, which needs root.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from multiprocessing import get_context
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from bench.common.figures import median, percentile
from bench.common.node_role import NodeRole
from bench.common.obstacle_updates import updates
from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.systems.publisher_and_reducer import BATCH, WINDOW
from bench.wear.rows import WORKLOADS, measure
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["StoringDevice", "run"]

RATES: Final = (20, 200, 2_000)
WINDOWS: Final = 5
WINDOW_S: Final = 2.0
FULL_SPEED_UPDATES: Final = 50_000
SYSTEMS: Final[dict[str, dict[str, Any]]] = {
    "power": {"durability": "power"},
    "process": {"durability": "process"},
    "power, relay log on disk": {"durability": "power", "relay_log_on_disk": True},
}


class StoringDevice(NodeRole):
    """Publishes reliable updates, and reports latencies and the bytes written to disk."""

    async def open(
        self,
        *,
        device: str,
        state: str,
        neighbours: list[list[Any]],
        durability: str,
        relay_log_on_disk: bool = False,
    ) -> int:
        """Start; return the port."""
        self.node = BrokerNode(
            device,
            Store(Path(state), relay_log_on_disk=relay_log_on_disk),
            port=0,
            neighbours=[Neighbour(name, "127.0.0.1", port) for name, port in neighbours],
            durability=Durability(durability),
        )
        await self.node.start()
        return self.node.port

    async def written(self) -> int:
        """Return the bytes that this process has caused to be written."""
        return _written_bytes()

    async def publish(self, *, rate: int | None, count: int) -> dict[str, Any]:
        """Publish; return milliseconds to each acknowledgement, and seconds to the last."""
        window = updates(0, count)
        latencies: list[float] = []
        waiting: set[asyncio.Task[None]] = set()

        async def record_latency(published_ns: int) -> None:
            await self.node.committed()
            latencies.append((time.monotonic_ns() - published_ns) / 1e6)

        started_s = time.monotonic()
        batch = 1 if rate else BATCH
        for first in range(0, count, batch):
            if rate and (wait_s := started_s + first / rate - time.monotonic()) > 0:
                await asyncio.sleep(wait_s)
            published_ns = time.monotonic_ns()
            for topic, payload in window[first : first + batch]:
                self.node.publish_nowait(topic, payload)
            task = asyncio.ensure_future(record_latency(published_ns))
            waiting.add(task)
            task.add_done_callback(waiting.discard)
            await asyncio.sleep(0)
            while len(waiting) > WINDOW // BATCH:
                await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.gather(*waiting)
        return {"latencies_ms": latencies, "taken_s": time.monotonic() - started_s}


def _written_bytes() -> int:
    rows = Path("/proc/self/io").read_text(encoding="ascii").splitlines()
    return next(int(row.split()[1]) for row in rows if row.startswith("write_bytes"))


class _Pair:
    """Two devices with the same settings, and their figures."""

    def __init__(self, origin: RoleProcess, relay: RoleProcess) -> None:
        self.figures: dict[str, list[float]] = {}
        self._origin = origin
        self._relay = relay

    async def window(self, rate: int | None, count: int) -> None:
        """Publish one window and record the figures."""
        before = [await role.ask("written") for role in (self._origin, self._relay)]
        answer = await self._origin.ask("publish", rate=rate, count=count)
        after = [await role.ask("written") for role in (self._origin, self._relay)]
        if rate is None:
            self._record("acknowledged_per_s", count / answer["taken_s"])
            return
        for percent in (50, 99):
            self._record(f"p{percent}_ms_{rate}", percentile(answer["latencies_ms"], percent))
        for name, old, new in zip(("origin", "relay"), before, after, strict=True):
            self._record(f"{name}_bytes_per_message_{rate}", (new - old) / count)

    def _record(self, figure: str, value: float) -> None:
        self.figures.setdefault(figure, []).append(value)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each setting and workload, or those in `only`."""
    result = BenchResult("durability")
    pairs: dict[str, _Pair] = {}
    async with AsyncExitStack() as stack:
        for name, settings in SYSTEMS.items():
            if not only or name in only:
                processes = await stack.enter_async_context(Processes())
                pairs[name] = await _start(processes, settings)
        for rate in in_parts((*RATES, None)):
            for _ in range(1 if quick else WINDOWS):
                count = int(
                    (rate or FULL_SPEED_UPDATES) * (0.1 if quick else WINDOW_S if rate else 1)
                )
                for pair in pairs.values():
                    await pair.window(rate, max(count, 1))
    for name, pair in pairs.items():
        result.add(name, **{figure: median(values) for figure, values in pair.figures.items()})
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        for name in in_parts(WORKLOADS, "workload"):
            if not only or name in only:
                figures = await asyncio.wrap_future(pool.submit(measure, name, quick=quick))
                result.add(name, **figures)
    return result


async def _start(processes: Processes, settings: dict[str, Any]) -> _Pair:
    roles: list[RoleProcess] = []
    for name in ("relay", "origin"):
        roles.append(
            await processes.start_role(
                name,
                "bench.benchmarks.durability:StoringDevice",
                device=name,
                state=str(processes.directory(name)),
                neighbours=[["relay", role.opened] for role in roles],
                **settings,
            )
        )
    for role in roles:
        await role.ask("linked", links=1)
    return _Pair(roles[1], roles[0])
