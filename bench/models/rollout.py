"""The rollouts and rollbacks of `models`: devices switch to a version that one has, while all publish obstacles.

Complete devices (`model_device.py`), each with its worker, form a ring in which each is also linked to the one after
the next. The version is published on the first device, and the window ends when the last device runs it. Quiet windows
of the same length alternate with these. The latency of an obstacle is the time from when its sensor was due to see it
until another device's world has it. The publisher's bytes are everything that its links carried.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.common.figures import median, percentile
from bench.common.progress import in_parts
from bench.fleets.requests import ask_all, link_devices
from bench.models.switches import Switch, as_rollback, switch
from bench.models.versions import SignableVersion, VersionSigner, make_versions
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from bench.common.processes import Processes, RoleProcess
    from bench.common.result import BenchResult, Figure

__all__ = ["ARRIVAL_S", "SETTLE_S", "roll_out", "summarise", "time_new_versions", "time_rollbacks"]

SETTLE_S: Final = 1.0
"""Pause between two windows, so that one does not affect the next."""
ARRIVAL_S: Final = 60.0
"""Time for obstacles to be acknowledged and to arrive everywhere; later ones count as missing."""
POLL_S: Final = 0.3
REPEAT_S: Final = 60.0
"""No further rollout starts after this time. Busy devices slow their fetch down, to half a minute for each version."""


async def roll_out(
    processes: Processes,
    result: BenchResult,
    network: Callable[[int], bytes],
    *,
    devices: int,
    windows: int,
    rate: float,
) -> None:
    """Measure windows of both kinds; each device reports an obstacle and runs an inference `rate` times a second."""
    members, operator, versions = await _start(processes, network, devices, rate, windows + 1)
    quiet: list[_RolloutWindow] = []
    busy: list[_RolloutWindow] = []
    for version in _while_there_is_time(versions[1:]):
        await asyncio.sleep(SETTLE_S)
        busy.append(await _publish(processes, members, operator, version))
        await asyncio.sleep(SETTLE_S)
        quiet.append(await _quiet(processes, members, busy[-1].seconds))
    _report(result, quiet, busy, versions[0].size_bytes)


async def time_new_versions(
    processes: Processes,
    result: BenchResult,
    network: Callable[[int], bytes],
    *,
    devices: int,
    times: int,
    rate: float,
) -> dict[str, Figure]:
    """Measure the time from a new version's manifest until all devices have switched, and the obstacles meanwhile."""
    members, operator, versions = await _start(processes, network, devices, rate, times + 1)
    switches = []
    for version in _while_there_is_time(versions[1:]):
        await asyncio.sleep(SETTLE_S)
        switches.append(await switch(members, operator, version.draft))
    return await summarise(members, switches, result)


async def summarise(
    members: list[RoleProcess], switches: list[Switch], result: BenchResult
) -> dict[str, Figure]:
    """Return the figures of some rollouts. Obstacles that were due during one and never arrived are a problem."""
    windows = [await _await_obstacles(members, *each) for each in switches]
    if missing := sum(missing for _, missing in windows):
        result.problems.append(f"{missing} obstacles did not arrive")
    latencies_ms = [ms for found, _ in windows for one in found for ms in one["latencies_ms"]]
    return {
        "new_version_ms": median(each.ms for each in switches),
        "obstacle_arrivals": len(latencies_ms),
        "obstacle_p99_ms": percentile(latencies_ms, 99) if latencies_ms else "none was due",
    }


async def _await_obstacles(
    members: list[RoleProcess], began_ns: int, ended_ns: int
) -> tuple[list[dict[str, Any]], int]:
    """Wait for the obstacles of a window. Return what each member has seen, and the number of missing arrivals."""
    until_s = time.monotonic() + ARRIVAL_S
    while True:
        await asyncio.sleep(POLL_S)
        found = await ask_all(members, "window", after_ns=began_ns, until_ns=ended_ns)
        missing = sum(
            one["published"] * (len(members) - 1) - len(one["latencies_ms"]) for one in found
        )
        if (not missing and all(one["is_over"] for one in found)) or time.monotonic() >= until_s:
            return found, missing


async def time_rollbacks(
    processes: Processes,
    result: BenchResult,
    network: Callable[[int], bytes],
    *,
    devices: int,
    times: int,
    rate: float,
) -> None:
    """Go back and forth between two versions. Measure until all devices have switched, and until all give results."""
    members, operator, versions = await _start(
        processes, network, devices, rate, 2, obstacles=False
    )
    await switch(members, operator, versions[1].draft)
    await ask_all(members, "record_results")
    switched_ms, results_ms = [], []
    for number in in_parts(range(times), "rollback"):
        await asyncio.sleep(SETTLE_S)
        draft = as_rollback(versions[number % 2].draft)
        switched = await switch(members, operator, draft)
        results_ns = await ask_all(
            members, "first_result", version=draft.version, within_s=ARRIVAL_S
        )
        switched_ms.append(switched.ms)
        results_ms.append((max(results_ns) - switched.began_ns) / 1e6)
    result.ratios |= {"rollback_ms": median(switched_ms), "rollback_results_ms": median(results_ms)}


def _while_there_is_time(versions: list[SignableVersion]) -> Iterator[SignableVersion]:
    ends_s = time.monotonic() + REPEAT_S
    return (each for each in in_parts(versions, "version") if time.monotonic() < ends_s)


def _obstacle_ms(windows: list[_RolloutWindow], percent: float) -> float:
    """Return a percentile over all windows, since a single one has too few obstacles."""
    return percentile([ms for window in windows for ms in window.latencies_ms], percent)


def _report(
    result: BenchResult, quiet: list[_RolloutWindow], busy: list[_RolloutWindow], size_bytes: int
) -> None:
    """Add the figures of both kinds of windows, and compare them."""
    for name, windows in (("quiet", quiet), ("during a rollout", busy)):
        result.add(
            name,
            seconds=median([window.seconds for window in windows]),
            obstacles=sum(window.published for window in windows),
            obstacle_p50_ms=_obstacle_ms(windows, 50),
            obstacle_p99_ms=_obstacle_ms(windows, 99),
            decision_p99_ms=median(
                [percentile(window.decision_latencies_ms, 99) for window in windows]
            ),
            inferences_failed=sum(window.inferences_failed for window in windows),
            inferences_superseded=sum(window.inferences_superseded for window in windows),
            publisher_mb=median([window.publisher_bytes for window in windows]) / 1e6,
            cpu_cores=median([window.cpu_s / window.seconds for window in windows]),
        )
    quiet_ms, busy_ms = _obstacle_ms(quiet, 99), _obstacle_ms(busy, 99)
    result.ratios |= {
        "all_swapped_s": median([window.seconds for window in busy]),
        "publisher_copies": median([window.publisher_bytes for window in busy]) / size_bytes,
        "obstacle_p99_ms": busy_ms,
        "obstacle_p99_over_quiet": busy_ms / quiet_ms,
        "obstacle_p99_more_ms": busy_ms - quiet_ms,
    }
    if missing := sum(window.missing for window in (*quiet, *busy)):
        result.problems.append(f"{missing} obstacles did not arrive")
    if failed := sum(window.inferences_failed for window in (*quiet, *busy)):
        result.problems.append(f"{failed} inferences failed")


@dataclass(slots=True)
class _RolloutWindow:
    """Figures of one window."""

    seconds: float
    published: int
    missing: int
    latencies_ms: list[float]
    """Latency of each obstacle at each other device, from when it was due to be seen."""
    decision_latencies_ms: list[float]
    """Latency of each inference, from its capture."""
    inferences_failed: int
    inferences_superseded: int
    """Readings that were replaced by the next one before their inference started."""
    publisher_bytes: int
    """All bytes sent on the first device's links."""
    cpu_s: float
    """CPU time of all devices and their workers."""


async def _start(
    processes: Processes,
    network: Callable[[int], bytes],
    devices: int,
    rate: float,
    count: int,
    *,
    obstacles: bool = True,
) -> tuple[list[RoleProcess], VersionSigner, list[SignableVersion]]:
    """Start all devices, and return when they run the first of `count` versions. The first device has them all."""
    folder, fleet = processes.directory("versions"), processes.directory("fleet")
    versions = await asyncio.to_thread(make_versions, folder, network, count)
    names = [f"d{number}" for number in range(devices)]
    await asyncio.to_thread(make_fleet, fleet, "bench", names)
    members = [
        await processes.start_role(
            name,
            "bench.models.model_device:ModelDevice",
            device=name,
            state=str(processes.directory(f"{name}-state")),
            identity=str(identity_of(fleet, name)),
            models=str(folder) if name == names[0] else None,
            rate=rate,
            obstacles=obstacles,
        )
        for name in names  # one after the other, because each start needs the CPU
    ]
    edges = {frozenset((n, (n + step) % devices)) for n in range(devices) for step in (1, 2)}
    await link_devices(members, [(min(edge), max(edge)) for edge in edges])
    operator = VersionSigner(fleet)
    await switch(members, operator, versions[0].draft)
    return members, operator, versions


async def _publish(
    processes: Processes,
    devices: list[RoleProcess],
    operator: VersionSigner,
    version: SignableVersion,
) -> _RolloutWindow:
    """Publish a version on the first device; the window ends when all devices run it."""
    before = await _count(processes, devices)
    switched = await switch(devices, operator, version.draft)
    return await _finish_window(processes, devices, before, *switched)


async def _quiet(
    processes: Processes, devices: list[RoleProcess], seconds: float
) -> _RolloutWindow:
    before = await _count(processes, devices)
    began_ns = time.monotonic_ns()
    await asyncio.sleep(seconds)
    return await _finish_window(
        processes, devices, before, began_ns, began_ns + round(seconds * 1e9)
    )


class _Counters(NamedTuple):
    """The counters of each device, and the CPU time of all."""

    devices: list[dict[str, Any]]
    cpu_s: float


async def _count(processes: Processes, devices: list[RoleProcess]) -> _Counters:
    """Read the counters. A device that searched for its own workers' CPU time would delay its obstacles by 20 ms."""
    return _Counters(await ask_all(devices, "counted"), processes.cpu_s())


async def _finish_window(
    processes: Processes,
    devices: list[RoleProcess],
    before: _Counters,
    began_ns: int,
    ended_ns: int,
) -> _RolloutWindow:
    after = await _count(processes, devices)
    found, missing = await _await_obstacles(devices, began_ns, ended_ns)

    def increase(what: str) -> Any:
        return sum(one[what] for one in after.devices) - sum(one[what] for one in before.devices)

    return _RolloutWindow(
        seconds=(ended_ns - began_ns) / 1e9,
        published=sum(one["published"] for one in found),
        missing=missing,
        latencies_ms=[ms for one in found for ms in one["latencies_ms"]],
        decision_latencies_ms=[ms for one in found for ms in one["decision_latencies_ms"]],
        inferences_failed=increase("inferences_failed"),
        inferences_superseded=increase("inferences_superseded"),
        publisher_bytes=after.devices[0]["bytes_out"] - before.devices[0]["bytes_out"],
        cpu_s=after.cpu_s - before.cpu_s,
    )
