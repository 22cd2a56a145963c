"""`chain`: sends obstacle updates from an agent inside a device to one two devices away, next to other systems.

For Mosquitto, zenoh and NATS both ends are clients. `clients` compares brokers with the same clients at both ends. One
end publishes updates of about 130 bytes one by one with QoS 1; the other end reduces them into a world. Throughput
is measured at full speed, then latency from publish to reduced at 200 and 2,000 updates a second. At most 16,384
updates are in flight (250 for MQTT clients, which are faster with fewer). The windows of the systems alternate, so that
other load on the machine affects all of them; figures are medians over the windows. A window with lost, duplicated or
reordered updates is a problem that fails the run. `cpu_us_per_update` is the CPU time of the whole row, brokers
included, and varies least on a busy machine.

Where the latency comes from: after a pause of 5 ms, publishing, finishing the bundle and filling a frame
takes 150 to 190 us instead of 25 us warm, and three processes do this in turn. Most of it is Python with cold caches,
which a broker in C suffers less from.

A device spends 9 to 11 us on an update.
Of these the publisher takes 48 % for the topic contract and the bundle, the relay 13 % to check the bundle,
and the reducer 39 %, mostly to validate the JSON and to update the world. None of these steps stands out.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from bench.common.figures import median, percentile, ratio
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts, note_position
from bench.common.result import BenchResult
from bench.systems.flockmq import Flockmq
from bench.systems.mosquitto import Mosquitto
from bench.systems.nats import Nats
from bench.systems.timestamps import Timestamps
from bench.systems.zenoh import Zenoh

if TYPE_CHECKING:
    from bench.systems.row import Row, System

__all__ = ["run"]

RATES: Final = (200, 2_000)
_WARM_UP: Final = 4_000


@dataclass(frozen=True, slots=True)
class ChainPlan:
    """The number and length of the measurement windows."""

    windows: int = 5
    throughput_s: float = 2.0
    latency_s: float = 3.0
    updates_max: int = 600_000


QUICK: Final = ChainPlan(windows=1, throughput_s=0.1, latency_s=0.3, updates_max=2_000)


@dataclass(slots=True)
class MeasuredSystem:
    """One system under measurement."""

    system: System
    processes: Processes
    row: Row
    timestamps: Timestamps
    first: int = 0
    """Number of updates published so far."""
    throughput: list[float] = field(default_factory=list)
    cpu_us: list[float] = field(default_factory=list)
    """CPU time of the whole row per update, brokers included."""
    p50_ms: dict[int, list[float]] = field(default_factory=dict)
    p99_ms: dict[int, list[float]] = field(default_factory=dict)
    problem: str | None = None

    async def window(self, count: int, rate: int | None) -> float:
        """Publish one window; return updates per second and record latencies or CPU time."""
        near, far = self.row.near, self.row.far
        await near.ask("prepare", first=self.first, count=count)
        await far.ask("start_window", stamping=rate is not None)
        cpu_s = self.processes.cpu_s()
        began = await near.ask("publish", rate=rate)
        await far.ask("wait_for", count=count)
        cpu_s = self.processes.cpu_s() - cpu_s
        checked = await far.ask("check", first=self.first, count=count)
        self.first += count
        if checked["problem"] is not None:
            self.problem = checked["problem"]
        if rate is None:
            self.cpu_us.append(cpu_s * 1e6 / count)
        else:
            latencies = self.timestamps.latencies_ms(count)
            self.p50_ms.setdefault(rate, []).append(percentile(latencies, 50))
            self.p99_ms.setdefault(rate, []).append(percentile(latencies, 99))
        taken_s: float = (checked["last_ns"] - began["started_ns"]) / 1e9
        return count / taken_s


def systems() -> list[System]:
    """Return the systems that take part."""
    return [
        Flockmq(),
        Mosquitto(),
        Zenoh(),
        Nats(),
    ]


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all systems, or those in `only`."""
    result = BenchResult("chain")
    chosen = [system for system in systems() if not only or system.name in only]
    await measure(chosen, QUICK if quick else ChainPlan(), result)
    _compare(result)
    return result


async def measure(chosen: list[System], plan: ChainPlan, result: BenchResult) -> None:
    """Start these systems, measure them in alternating windows, and add the figures to `result`."""
    candidates: list[MeasuredSystem] = []
    for system in chosen:
        missing = system.missing()
        if missing is not None:
            result.add(system.name, missing=missing)
    present = [system for system in chosen if system.missing() is None]
    try:
        started = await asyncio.gather(
            *(_start(system, candidates) for system in present), return_exceptions=True
        )
        for system, failed in zip(present, started, strict=True):
            if isinstance(failed, BenchFailed):
                result.problems.append(f"{system.name}: {failed}")
            elif failed is not None:
                raise failed
        candidates.sort(key=lambda candidate: present.index(candidate.system))
        await _measure(candidates, plan)
    finally:
        await asyncio.gather(
            *(candidate.processes.__aexit__(None, None, None) for candidate in candidates)
        )
    for candidate in candidates:
        _report(candidate, result)


async def _start(system: System, candidates: list[MeasuredSystem]) -> None:
    """Start a system and add it to the candidates; clean up if it cannot start."""
    processes = Processes()
    try:
        path = processes.path / "timestamps"
        row = await system.start(processes, path)
    except BaseException:
        await processes.__aexit__(None, None, None)
        raise
    candidates.append(MeasuredSystem(system, processes, row, Timestamps(path)))


async def _measure(candidates: list[MeasuredSystem], plan: ChainPlan) -> None:
    note_position("part", 1, 1 + len(RATES), "throughput")
    counts: dict[str, int] = {}
    for candidate in candidates:
        speed = await candidate.window(min(_WARM_UP, plan.updates_max), None)
        counts[candidate.system.name] = min(int(speed * plan.throughput_s) + 1, plan.updates_max)
    for window in in_parts(range(plan.windows), "window"):
        for candidate in candidates[:: -1 if window % 2 else 1]:
            speed = await candidate.window(counts[candidate.system.name], None)
            candidate.throughput.append(speed)
    for part, rate in enumerate(RATES, 2):
        note_position("part", part, 1 + len(RATES), f"latency at {rate} a second")
        for window in in_parts(range(plan.windows), "window"):
            for candidate in candidates[:: -1 if window % 2 else 1]:
                await candidate.window(max(1, int(rate * plan.latency_s)), rate)


def _report(candidate: MeasuredSystem, result: BenchResult) -> None:
    result.add(
        candidate.system.name,
        updates_per_s=median(candidate.throughput),
        cpu_us_per_update=median(candidate.cpu_us[1:]),
    )
    for rate in candidate.p50_ms:
        result.add(
            candidate.system.name,
            **{
                f"p50_ms_{rate}": median(candidate.p50_ms[rate]),
                f"p99_ms_{rate}": median(candidate.p99_ms[rate]),
            },
        )
    if candidate.problem is not None:
        result.problems.append(f"{candidate.system.name}: {candidate.problem}")


def _compare(result: BenchResult) -> None:
    ours = result.systems.get("flockmq", {})
    for peer in ("mosquitto", "zenoh"):
        other = _number(result.systems.get(peer, {}), "updates_per_s")
        result.ratios[f"updates_per_s_vs_{peer}"] = ratio(_number(ours, "updates_per_s"), other)
    theirs = result.systems.get("mosquitto", {})
    for rate in RATES:
        for name in ("p50", "p99"):
            mine, other = (_number(row, f"{name}_ms_{rate}") for row in (ours, theirs))
            result.ratios[f"{name}_vs_mosquitto_{rate}"] = ratio(mine, other)
            if mine is not None and other is not None:
                result.ratios[f"{name}_vs_mosquitto_{rate}_difference_ms"] = mine - other


def _number(row: dict[str, float | int | str | bool | None], figure: str) -> float | None:
    value = row.get(figure)
    return float(value) if isinstance(value, int | float) else None
