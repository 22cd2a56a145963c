"""`idle`: measures devices that have nothing to do but send heartbeats.

Runs a fleet of five and then one of fifty, started as `flockmq run` does and linked by mutual TLS. Each device has four
links in both, so only the size of the fleet differs. There is no sensor, no model and thus no inference worker. CPU
time and memory are read from outside; each page of a library counts in full.

CPU time is measured on one device, which has its own process and core, like every device of a real fleet. The others
are complete devices too, but share a process: fifty processes would overload the machine, and the benchmark would
measure the overload.

The largest cost in the large fleet is receiving the other devices' reports, each of which finds the CPU caches cold.
Heartbeats are therefore rarer in large fleets (`agent/flockmq_agent/world/liveness.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from dataclasses import dataclass
from typing import Final

from bench.common.cores import reserve_core
from bench.common.memory import memory_of
from bench.common.processes import Processes, RoleProcess, free_port
from bench.common.progress import note_position
from bench.common.result import BenchResult
from flockmq_agent.apps.demo.fleet.identities import identity_of, make_fleet
from flockmq_agent.apps.demo.measure.procfs import cpu_s

__all__ = ["run"]

BUSY_PERCENT: Final = 80
"""If the other devices use more of a core than this, they run late, and the result is invalid."""
STEPS: Final = (1, 7)
"""Each device dials the devices at these offsets in a ring. Five devices are then fully linked, and among fifty none is
more than seven links away."""
_CONFIG: Final = """\
device = "{device}"
site = "city"
state = "{state}"

[broker]
port = {port}

[tls]
identity = "{identity}"
host = "127.0.0.1"
port = {tls}
"""
_NEIGHBOUR: Final = """
[[neighbour]]
name = "{name}"
host = "127.0.0.1"
port = {tls}
"""


@dataclass(frozen=True, slots=True)
class IdlePlan:
    """The fleet sizes and the measurement's duration."""

    small: int = 5
    large: int = 50
    settle_s: float = 20.0
    seconds: float = 30.0


QUICK: Final = IdlePlan(small=2, large=3, settle_s=1.0, seconds=1.0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure the small fleet, then the large one."""
    del only  # one system
    plan = QUICK if quick else IdlePlan()
    result = BenchResult("idle")
    note_position("part", 1, 2, "small fleet")
    small, small_mb = await _measure(plan, plan.small, result)
    note_position("part", 2, 2, "large fleet")
    large, large_mb = await _measure(plan, plan.large, result)
    result.ratios |= {
        "core_percent": small,
        "core_percent_large": large,
        "large_over_small": large / small if small else None,
        "rss_mb": max(small_mb, large_mb),
    }
    return result


async def _measure(plan: IdlePlan, devices: int, result: BenchResult) -> tuple[float, float]:
    """Start a fleet, let it settle, and measure its first device.

    Returns its CPU time, in percent of a core, and its memory in MB.
    """
    async with Processes() as processes:
        first_pid, others = await _start(processes, devices)
        reserve_core(first_pid, [others.pid])
        await asyncio.sleep(plan.settle_s)
        pids = (first_pid, others.pid)
        before = [cpu_s({pid}) or 0.0 for pid in pids]
        await asyncio.sleep(plan.seconds)
        after = [cpu_s({pid}) or 0.0 for pid in pids]
        memory_mb = 0.0
        with contextlib.suppress(OSError):
            memory_mb = memory_of({first_pid}).all_mb
    percent, others_percent = (
        100 * (end - start) / plan.seconds for start, end in zip(before, after, strict=True)
    )
    if not memory_mb:
        result.problems.append(f"{devices} devices: the measured one has ended")
    if others_percent > BUSY_PERCENT:
        result.problems.append(
            f"{devices} devices: the others took {others_percent:.0f} % of a core"
        )
    result.add(
        f"{devices} devices",
        core_percent=percent,
        others_core_percent=others_percent,
        rss_mb=memory_mb,
    )
    return percent, memory_mb


async def _start(processes: Processes, devices: int) -> tuple[int, RoleProcess]:
    """Start the first device as a program, and the others in a process of their own."""
    ports, tls = ([free_port() for _ in range(devices)] for _ in range(2))
    names = [f"d{number}" for number in range(devices)]
    fleet = processes.directory("fleet")
    make_fleet(fleet, "city", names)
    configs = []
    for number, name in enumerate(names):
        directory = processes.directory(name)
        text = _CONFIG.format(
            device=name,
            state=directory / "state",
            port=ports[number],
            identity=identity_of(fleet, name),
            tls=tls[number],
        )
        linked = sorted({(number + step) % devices for step in STEPS} - {number})
        text += "".join(_NEIGHBOUR.format(name=names[one], tls=tls[one]) for one in linked)
        config = directory / "device.toml"
        config.write_text(text)
        configs.append(str(config))
    others = await processes.start_role(
        "others", "bench.fleets.idle_devices:IdleDevices", configs=configs[1:]
    )
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", configs[0]]
    first_pid = await processes.start_program(names[0], command, ports[0])
    await others.ask("linked", links=min(2 * len(STEPS), devices - 1))
    return first_pid, others
