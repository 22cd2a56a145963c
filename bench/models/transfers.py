"""The parts of `models` that need no agent: a chain compared with one hop, a device killed halfway, and a delta.

Uses devices without an agent (`fetching_device.py`) with mutual TLS and tags.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import Counter
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import msgspec

from bench.common.figures import median
from bench.fleets.requests import ask_all, link_devices
from bench.models.tflite_file import DENSE, LARGEST, Moved, convolutions
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet
from flockmq_agent.models.file_digests import FileDigests
from flockmq_agent.models.manifest import Delta
from flockmq_agent.models.transfer.delta import make_delta

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.common.processes import Processes, RoleProcess
    from bench.common.result import BenchResult

__all__ = ["chain", "delta", "killed"]

STEPS: Final = (0.3, 1.0)
"""How far the weights of the trained layer have moved, in quantisation steps."""
AHEAD_S: Final = 0.1
"""Time from a request to its start, so that all devices are ready."""


class _DeviceRow:
    """A row of devices without an agent.

    Args:
        processes: Where they run.
        network: Creates the content from a seed.
        names: In the order of the row.
    """

    def __init__(
        self, processes: Processes, network: Callable[[int], bytes], names: list[str]
    ) -> None:
        self._processes = processes
        self._network = network
        self._fleet = processes.directory("fleet")
        make_fleet(self._fleet, "bench", names)
        self._states = {name: processes.directory(f"{name}-state") for name in names}
        self._made = 0
        self.devices: list[RoleProcess] = []

    async def start(self) -> None:
        """Start all, and return when every link is up."""
        self.devices = [await self.start_device(name) for name in self._states]
        await link_devices(self.devices, pairwise(range(len(self.devices))))

    async def start_device(self, name: str) -> RoleProcess:
        """Start one device with its previous state."""
        return await self._processes.start_role(
            name,
            "bench.models.fetching_device:FetchingDevice",
            device=name,
            state=str(self._states[name]),
            identity=str(identity_of(self._fleet, name)),
        )

    def arrived(self, name: str) -> Counter[int]:
        """Return how often each chunk has arrived at a device, over all its restarts."""
        notes = (self._states[name] / "arrived").read_text()
        return Counter(int(line) for line in notes.split())

    async def make(self) -> tuple[str, FileDigests]:
        """Create content that only the first device has; return it as JSON and decoded."""
        self._made += 1
        return await self.add(self._network(self._made))

    async def add(self, data: bytes) -> tuple[str, FileDigests]:
        """Add these bytes to the first device; return the content as JSON and decoded."""
        path = self._processes.path / "content"
        await asyncio.to_thread(path.write_bytes, data)
        text: str = await self.devices[0].ask("add", path=str(path))
        return text, msgspec.json.decode(text, type=FileDigests)

    async def fetch(self, count: int) -> float:
        """Let the next `count` devices fetch new content; return the seconds until the last of them has it."""
        content, _ = await self.make()
        others = self.devices[1 : 1 + count]
        at_ns = time.monotonic_ns() + round(AHEAD_S * 1e9)
        await ask_all(others, "start_fetch", content=content, at_ns=at_ns)
        ended: list[int] = await ask_all(others, "wait_complete")
        return (max(ended) - at_ns) / 1e9


async def chain(
    processes: Processes,
    result: BenchResult,
    network: Callable[[int], bytes],
    *,
    devices: int,
    windows: int,
) -> None:
    """Measure one hop and a row of devices in turn."""
    device_row = _DeviceRow(processes, network, [f"d{number}" for number in range(devices)])
    await device_row.start()
    await device_row.fetch(devices - 1)  # warms up
    hops, rows = [], []
    for _ in range(windows):
        hops.append(await device_row.fetch(1))
        rows.append(await device_row.fetch(devices - 1))
    result.add("one hop", seconds=median(hops))
    result.add(f"chain of {devices}", seconds=median(rows))
    result.ratios["chain_over_hop"] = median(
        [row / hop for hop, row in zip(hops, rows, strict=True)]
    )


async def killed(
    processes: Processes, result: BenchResult, network: Callable[[int], bytes], *, times: int
) -> None:
    """Kill a device when half has arrived, and let it fetch the rest after a restart; report the worst run."""
    fetched_twice, sent_twice = [], []
    for number in range(times):
        device_row = _DeviceRow(processes, network, [f"d{number}", f"e{number}"])
        await device_row.start()
        publisher, fetcher = device_row.devices
        text, content = await device_row.make()
        await fetcher.ask("start_fetch", content=text)
        await fetcher.ask("arrived", chunks=content.count // 2)
        os.kill(fetcher.pid, signal.SIGKILL)
        again = await device_row.start_device(fetcher.name)
        await again.ask("dial", neighbours=[[publisher.name, publisher.opened]])
        await again.ask("start_fetch", content=text)
        await again.ask("wait_complete")
        arrived = device_row.arrived(fetcher.name)
        if set(arrived) != set(range(content.count)):
            result.problems.append(f"of {content.count} chunks {len(arrived)} arrived")
        fetched_twice.append(arrived.total() - len(arrived))
        sent_bytes = await publisher.ask("uploaded", sha256=content.sha256)
        sent_twice.append((sent_bytes - content.size_bytes) / content.chunk_bytes)
        await processes.clear()
    result.add(
        "killed at half",
        times=times,
        chunks_fetched_twice=max(fetched_twice),
        chunks_sent_twice=max(sent_twice),
    )
    result.ratios["chunks_fetched_twice"] = max(fetched_twice)


async def delta(processes: Processes, result: BenchResult) -> None:
    """Train one layer further, and measure what the link carries to a device that has the previous version."""
    device_row = _DeviceRow(processes, convolutions, ["d0", "d1"])
    await device_row.start()
    publisher, fetcher = device_row.devices
    text, base = await device_row.make()
    before = convolutions(1)
    await fetcher.ask("start_fetch", content=text)
    await fetcher.ask("wait_complete")
    for layer in (LARGEST, DENSE):
        for steps in STEPS:
            after = convolutions(1, Moved(layer, steps))
            text, target = await device_row.add(after)
            offers = []
            if packed := make_delta(before, after):
                _, content = await device_row.add(packed)
                offer = Delta(base=base.sha256, target=target.sha256, content=content)
                offers.append(msgspec.to_builtins(offer))
            sent_bytes: int = await publisher.ask("bytes_out")
            await fetcher.ask("start_fetch", content=text, deltas=offers)
            await fetcher.ask("wait_complete")
            sent_bytes = await publisher.ask("bytes_out") - sent_bytes
            share = sent_bytes / target.size_bytes
            result.add(f"{layer}, {steps:g} steps", delta_over_full=share)
            if (layer, steps) == (LARGEST, max(STEPS)):
                result.ratios["delta_over_full"] = share
    outcome = await fetcher.ask("deltas")
    if outcome["failed"]:
        result.problems.append(f"deltas failed: {outcome['last_failure']}")
