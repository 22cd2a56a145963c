"""`slow`: stops one neighbour from reading for 30 s while 5,000 reliable messages a second are published.

One device in the middle of a star publishes to three others. In the first run the third device is stopped (SIGSTOP: its
sockets stay open and its kernel accepts what fits). In the second run a further neighbour sends pings but never reads.
The benchmark compares the latency of the other two devices during and before this (medians over windows of 2 s), and
records the publisher's memory and whether the slow device gets everything afterwards.

All messages of the 30 s fit into the log from which neighbours are repaired. Beyond that they would be reported as
lost, which is the retention limit and not the subject of this benchmark.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from bench.common.figures import median
from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.common.waiting import sleep_until
from bench.fleets.device_fleet import Fleet
from flockmq_agent.apps.demo.measure.procfs import rss_mb

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["run"]

EDGES: Final = [(0, 1), (0, 2), (0, 3)]
SIZE_BYTES: Final = 64
BURST: Final = 25
AHEAD_S: Final = 0.25
WINDOWS: Final = 5
"""Number of windows before the stop; the time during it is divided into windows of the same length."""


@dataclass(frozen=True, slots=True)
class SlowPlan:
    """The publish rate, and the duration of each phase."""

    rate: int = 5_000
    warm_up_s: float = 3.0
    before_s: float = 10.0
    stopped_s: float = 30.0
    after_s: float = 2.0
    catch_up_s: float = 60.0


QUICK: Final = SlowPlan(rate=1_000, warm_up_s=0.2, before_s=0.5, stopped_s=0.5, after_s=0.2)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run both cases; the ratios are those of the worse one."""
    plan = QUICK if quick else SlowPlan()
    result = BenchResult("slow")
    worst: list[tuple[float, float]] = []
    for name in in_parts(("stopped process", "reads nothing")):
        if only and name not in only:
            continue
        async with Processes() as processes:
            worst.append(await _run_scenario(processes, name, plan, result))
    result.ratios["p99_over_before"], result.ratios["p99_difference_ms"] = max(worst)
    return result


async def _run_scenario(
    processes: Processes, name: str, plan: SlowPlan, result: BenchResult
) -> tuple[float, float]:
    fleet = await Fleet.start(processes, 4, EDGES)
    middle, *others, slow_device = fleet.members
    seconds = plan.warm_up_s + plan.before_s + plan.stopped_s + plan.after_s
    start_ns = time.monotonic_ns() + int(AHEAD_S * 1e9)
    publishing = asyncio.create_task(_publish(middle, plan, seconds, start_ns))
    before_ns = start_ns + int(plan.warm_up_s * 1e9)
    stopped_ns = before_ns + int(plan.before_s * 1e9)
    resumed_ns = stopped_ns + int(plan.stopped_s * 1e9)
    await sleep_until(stopped_ns)
    memory_mb = rss_mb({middle.pid}) or 0.0
    peak = asyncio.create_task(_peak_mb(middle.pid, resumed_ns))
    if name == "stopped process":
        os.kill(slow_device.pid, signal.SIGSTOP)
        try:
            await sleep_until(resumed_ns)
        finally:
            os.kill(slow_device.pid, signal.SIGCONT)
        memory_peak_mb = await peak
    else:
        await processes.start_role(
            "nonreading",
            "bench.fleets.nonreading_neighbour:NonreadingNeighbour",
            to="d0",
            port=middle.opened,
        )
        memory_peak_mb = await peak
    published = await publishing
    ended_ns = time.monotonic_ns()
    caught_up = [
        await one.ask("wait_for_count", count=published, within_s=plan.catch_up_s)
        for one in (*others, slow_device)
    ]
    every_ns = int(plan.before_s / WINDOWS * 1e9)
    p99_before_ms = await _median_p99_ms(others, before_ns, stopped_ns, every_ns)
    p99_during_ms = await _median_p99_ms(others, stopped_ns, resumed_ns, every_ns)
    ratio = p99_during_ms / p99_before_ms
    lost = [published - await one.ask("distinct_count") for one in (*others, slow_device)]
    result.add(
        name,
        p99_before_ms=p99_before_ms,
        p99_during_ms=p99_during_ms,
        p99_difference_ms=p99_during_ms - p99_before_ms,
        p99_over_before=ratio,
        rss_before_mb=memory_mb,
        rss_peak_mb=memory_peak_mb,
        published=published,
        others_missing=max(lost[:-1]),
        slow_device_missing=lost[-1],
        caught_up_after_ms=max(0.0, (caught_up[-1] - ended_ns) / 1e6),
    )
    if any(lost):
        result.problems.append(
            f"{name}: {lost[-1]} messages missing at the slow device, {lost[:-1]} at the others"
        )
    return ratio, p99_during_ms - p99_before_ms


async def _publish(middle: RoleProcess, plan: SlowPlan, seconds: float, at_ns: int) -> int:
    every_s = BURST / plan.rate
    published: int = await middle.ask(
        "publish_unrecorded",
        topic="b/a",
        turns=round(seconds / every_s),
        burst=BURST,
        size_bytes=SIZE_BYTES,
        at_ns=at_ns,
        every_s=every_s,
    )
    return published


async def _median_p99_ms(
    others: list[RoleProcess], after_ns: int, until_ns: int, every_ns: int
) -> float:
    """Return the median 99th percentile over windows and devices, in ms."""
    p99_latencies: list[float] = []
    for one in others:
        p99_latencies += await one.ask(
            "p99_latencies", after_ns=after_ns, until_ns=until_ns, every_ns=every_ns
        )
    return median(p99_latencies)


async def _peak_mb(pid: int, until_ns: int) -> float:
    peak = rss_mb({pid}) or 0.0
    while time.monotonic_ns() < until_ns:
        peak = max(peak, rss_mb({pid}) or 0.0)
        await asyncio.sleep(0.1)
    return peak
