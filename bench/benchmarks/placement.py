"""`placement`: compares where a forecast is made: in a centre, on each device, or on each device with neighbours' data.

Five junctions replay the shipped traffic trace at ten times its speed and need a forecast per reading.

- central: readings go to a Mosquitto broker behind the backhaul; a centre decides for all and answers the same way.
- on device: a complete flockmq device without links, whose model sees its own junction only.
- on device, synced: the same devices, linked through the backhaul, so that readings reach the neighbours' features.

Latency is from capture to decision at the junction. `error_vehicles` is the mean absolute error of the forecast, next
to that of predicting no change. Bytes are those of the backhaul, and CPU time per decision stands for energy.

Deciding on the device saves the round trip, so the gain is the delay of the backhaul. It needs a worker process on each
device. Syncing costs more bytes than the readings alone, since each device receives everything that is published on the
mesh: inferences, obstacles, heartbeats and resources.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from bench.common.figures import percentile, ratio
from bench.common.processes import Processes, RoleProcess, free_port, program
from bench.common.result import BenchResult
from bench.common.tcp_proxy import TcpProxy

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["run"]

HUB: Final = "j-1-1"
JUNCTIONS: Final = (HUB, "j-0-1", "j-1-0", "j-1-2", "j-2-1")
MODULE: Final = "bench.inference.junctions:"
TRACE_OFFSET_S: Final = 300
"""Start of the replay; at the beginning of the trace the city is empty."""
START_S: Final = 60.0
"""Time for the workers of five devices to start on a busy machine."""


@dataclass(frozen=True, slots=True)
class PlacementPlan:
    """The replay speed, the duration, and the delays to the centre."""

    speed: float = 10.0
    settle_s: float = 12.0
    """Time for a minute of history and for the first forecasts to be judged, in trace time."""
    seconds: float = 30.0
    delays_ms: tuple[float, ...] = (5.0, 20.0)
    """One-way delays of the backhaul: a local network, and a mobile network."""


QUICK: Final = PlacementPlan(speed=20.0, settle_s=1.5, seconds=2.0, delays_ms=(2.0,))


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each placement at each delay."""
    plan = QUICK if quick else PlacementPlan()
    result = BenchResult("placement")
    for delay_ms in plan.delays_ms:
        placements: dict[
            str,
            Callable[
                [Processes, PlacementPlan, float, list[TcpProxy]], Awaitable[list[RoleProcess]]
            ],
        ] = {
            "central": _central,
            "on device": _on_device,
            "on device, synced": _synced,
        }
        for name, start in placements.items():
            if only and name not in only:
                continue
            row = f"{name}, {delay_ms:g} ms"
            if name == "central" and program("mosquitto") is None:
                result.add(row, missing="mosquitto is not installed (apt install mosquitto)")
                continue
            proxies: list[TcpProxy] = []
            async with Processes() as processes:
                try:
                    junctions = await start(processes, plan, delay_ms / 1e3, proxies)
                    figures = await _measure(processes, plan, junctions, proxies)
                finally:
                    await asyncio.gather(*(proxy.close() for proxy in proxies))
            result.add(row, **figures)
            if not figures["decisions"]:
                result.problems.append(f"{row}: no decision was made")
        _compare(result, delay_ms)
    return result


def _compare(result: BenchResult, delay_ms: float) -> None:
    central = result.systems.get(f"central, {delay_ms:g} ms", {}).get("latency_p50_ms")
    for key, name in (("on_device", "on device"), ("synced", "on device, synced")):
        here = result.systems.get(f"{name}, {delay_ms:g} ms", {}).get("latency_p50_ms")
        if isinstance(here, float) and isinstance(central, float):
            result.ratios[f"{key}_vs_central_{delay_ms:g}ms"] = ratio(here, central)


async def _measure(
    processes: Processes, plan: PlacementPlan, junctions: list[RoleProcess], proxies: list[TcpProxy]
) -> dict[str, float | int | str | bool | None]:
    await asyncio.gather(*map(_first_decision, junctions))
    await asyncio.sleep(plan.settle_s)
    await asyncio.gather(*(one.ask("clear") for one in junctions))
    cpu_s, carried = processes.cpu_s(), sum(proxy.carried_bytes for proxy in proxies)
    await asyncio.sleep(plan.seconds)
    answers: list[dict[str, Any]] = await asyncio.gather(*(one.ask("figures") for one in junctions))
    cpu_s = processes.cpu_s() - cpu_s
    carried = sum(proxy.carried_bytes for proxy in proxies) - carried
    latencies = [value for one in answers for value in one["latencies_ms"]]
    values = sum(one["values"] for one in answers)
    decisions = len(latencies)
    return {
        "decisions": decisions,
        "latency_p50_ms": percentile(latencies, 50),
        "latency_p99_ms": percentile(latencies, 99),
        "backhaul_bytes_per_decision": carried / decisions if decisions else None,
        "cpu_ms_per_decision": cpu_s * 1e3 / decisions if decisions else None,
        "error_vehicles": sum(one["error"] for one in answers) / values if values else None,
        "error_of_no_change": sum(one["persistence_error"] for one in answers) / values
        if values
        else None,
    }


async def _first_decision(junction: RoleProcess) -> None:
    """Wait for a junction's first decision; `_measure` then reports if there was none."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(START_S):
            while not (await junction.ask("figures"))["latencies_ms"]:  # noqa: ASYNC110 - another process decides
                await asyncio.sleep(0.1)


def _started_ms(plan: PlacementPlan) -> int:
    return time.time_ns() // 1_000_000 - int(TRACE_OFFSET_S * 1e3 / plan.speed)


async def _central(
    processes: Processes, plan: PlacementPlan, delay_s: float, proxies: list[TcpProxy]
) -> list[RoleProcess]:
    path = program("mosquitto")
    assert path is not None
    port = free_port()
    config = processes.directory("mosquitto") / "mosquitto.conf"
    config.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n")
    await processes.start_program("mosquitto", [path, "-c", str(config)], port)
    proxy = TcpProxy(port, delay_s)
    proxies.append(proxy)
    await proxy.start()
    await processes.start_role("centre", MODULE + "Centre", junctions=list(JUNCTIONS), port=port)
    started_ms = _started_ms(plan)
    return [
        await processes.start_role(
            junction,
            MODULE + "AskingJunction",
            junction=junction,
            speed=plan.speed,
            started_ms=started_ms,
            port=proxy.port,
        )
        for junction in JUNCTIONS
    ]


async def _on_device(
    processes: Processes, plan: PlacementPlan, delay_s: float, proxies: list[TcpProxy]
) -> list[RoleProcess]:
    del delay_s, proxies  # there are no links
    started_ms = _started_ms(plan)
    return list(
        await asyncio.gather(
            *(
                processes.start_role(
                    junction,
                    MODULE + "DecidingJunction",
                    junction=junction,
                    state=str(processes.directory(f"state-{junction}")),
                    speed=plan.speed,
                    started_ms=started_ms,
                )
                for junction in JUNCTIONS
            )
        )
    )


async def _synced(
    processes: Processes, plan: PlacementPlan, delay_s: float, proxies: list[TcpProxy]
) -> list[RoleProcess]:
    hub, *others = devices = await _on_device(processes, plan, delay_s, proxies)
    for other in others:
        proxy = TcpProxy(hub.opened, delay_s)
        proxies.append(proxy)
        await proxy.start()
        await other.ask("dial", neighbours=[[HUB, proxy.port]])
    return devices
