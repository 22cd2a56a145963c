"""`backbone`: measures the traffic that joining sites over a broker costs, and the latency of remote readings.

Most of the benchmark is simulated (`bench/city/`): real mesh cores and real gateways on virtual time, with the messages
that road junctions with a camera and a forecaster publish, and 30 ms to the broker. A junction uses the readings of
adjacent junctions, including those in other sites. Each frame counts 100 bytes for the headers of MQTT, TLS, TCP and
IP. Devices choose their links as by default, 7.7 on average.

Of 10,008 devices in 278 sites, two sites are simulated in full. For the other sites only the gateways are simulated,
with their exports and subscriptions, so the broker carries the full load. A site's traffic does not depend on sites
that it does not subscribe to.

A real site with two gateways shows the cost of an idle site and of a rollout. It connects to a Mosquitto with the files
of `flockmq fleet backbone`, through a proxy that counts the bytes.

Some devices have twice the traffic of others: obstacles are urgent, so they go over every link, and these devices have
twice as many links. They also relay more of the other messages, which reach their neighbours through them first.

`busy_received` was 1.004 to 1.019, depending on the links: devices receive the active gateway's claims, and relay its
deliveries to subscribing devices.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.city.city import CityPlan
from bench.city.export_traffic import sent_bytes
from bench.city.forecast_error import forecast_error
from bench.city.real_site import measure
from bench.city.simulated import simulate
from bench.common.figures import percentile
from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.tflite_file import convolutions, dense

if TYPE_CHECKING:
    from bench.city.simulated import Measured

__all__ = ["run"]

SUBSCRIBING_SITES: Final = 10
ROW: Final = 3
"""Sites in the short row. The middle site has two adjacent sites, as in a longer row."""


class BackbonePlan(NamedTuple):
    """The size of the city, and the duration of each part."""

    city: CityPlan = CityPlan(278, 17, (140, 141))
    row: int = 300
    warm_up_s: float = 10.0
    seconds: float = 5.0
    idle_simulated_s: float = 60.0
    asked_s: int = 300
    forecast_s: int = 1_200
    forecast_seeds: int = 3
    idle_s: float = 180.0
    """How long the real site idles: three intervals of its summary."""


QUICK: Final = BackbonePlan(CityPlan(4, 2, (0,), side=3), 5, 8.0, 2.0, 5.0, 20, 120, 1, 1.0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run the parts `city`, `row`, `idle`, `asked` and `real`, or those in `only`."""
    plan = QUICK if quick else BackbonePlan()
    result = BenchResult("backbone")
    parts = {"city": _city, "row": _row, "idle": _idle, "asked": _asked}
    with ProcessPoolExecutor(2, get_context("spawn")) as pool:
        running = [
            part(plan, pool, result) for name, part in parts.items() if not only or name in only
        ]
        if not only or "real" in only:
            running.append(_real(plan, result, quick=quick))
        for finished in in_parts(asyncio.as_completed(running)):
            await finished
    return result


async def _simulate(
    pool: ProcessPoolExecutor, plan: BackbonePlan, city: CityPlan, seconds: float = 0.0
) -> Measured:
    loop = asyncio.get_running_loop()
    return await loop.run_in_executor(pool, simulate, city, plan.warm_up_s, seconds or plan.seconds)


def _received(joined: Measured, other: Measured) -> float:
    """Return the bytes received by devices without remote subscriptions, relative to another run."""
    return joined.received_by(joined.quiet) / other.received_by(joined.quiet)


async def _city(plan: BackbonePlan, pool: ProcessPoolExecutor, result: BenchResult) -> None:
    """Simulate all sites, and the same ones without a backbone."""
    joined, apart = await asyncio.gather(
        _simulate(pool, plan, plan.city),
        _simulate(pool, plan, plan.city._replace(joined=False)),
    )
    loop = asyncio.get_running_loop()
    errors = await asyncio.gather(
        *(
            loop.run_in_executor(pool, forecast_error, late_ms, plan.forecast_s, seed)
            for late_ms in (joined.near_ms, joined.far_ms)
            for seed in range(plan.forecast_seeds)
        )
    )
    near, far = errors[: plan.forecast_seeds], errors[plan.forecast_seeds :]
    devices = joined.traffic.keys() - joined.gateways
    for name, group in (("devices", devices), ("gateways", joined.gateways)):
        result.add(
            name,
            simulated_in_full=len(group),
            **{
                f"{way}_mbit_s_p{percent}": value
                for percent in (50, 99)
                for way, value in zip(
                    ("received", "sent"), joined.mbit_s(group, percent), strict=True
                )
            },
        )
        result.ratios[f"{name}_mbit_s"] = max(joined.mbit_s(group, 99))
    for name, late_ms in (("same site", joined.near_ms), ("other site", joined.far_ms)):
        result.add(name, late_p50_ms=percentile(late_ms, 50), late_p99_ms=percentile(late_ms, 99))
    result.ratios |= {
        "busy_received": _received(joined, apart),
        "reading_p99_ms": percentile(joined.far_ms, 99),
        "forecast_error": sum(far) / sum(near),
    }


async def _row(plan: BackbonePlan, pool: ProcessPoolExecutor, result: BenchResult) -> None:
    """Compare a site in a long row of sites with the same one in a short row."""
    few, many = await asyncio.gather(
        *(
            _simulate(pool, plan, CityPlan(number, number, (ROW // 2,), side=plan.city.side))
            for number in (ROW, plan.row)
        )
    )
    result.ratios["received_300_vs_3"] = _received(many, few)


async def _idle(plan: BackbonePlan, pool: ProcessPoolExecutor, result: BenchResult) -> None:
    """Compare idle sites with and without a backbone."""
    city = CityPlan(ROW, ROW, (0, 1, 2), forecasts=False, side=plan.city.side)
    joined, apart = await asyncio.gather(
        *(
            _simulate(pool, plan, city._replace(joined=joined), plan.idle_simulated_s)
            for joined in (True, False)
        )
    )
    result.ratios["idle_received"] = _received(joined, apart)


async def _asked(plan: BackbonePlan, pool: ProcessPoolExecutor, result: BenchResult) -> None:
    """Compare a site's traffic when ten sites subscribe to the same readings, and when one does."""
    loop = asyncio.get_running_loop()
    one, ten = await asyncio.gather(
        *(
            loop.run_in_executor(pool, sent_bytes, number, plan.asked_s)
            for number in (1, SUBSCRIBING_SITES)
        )
    )
    result.ratios["sent_to_10_vs_1"] = ten / one


async def _real(plan: BackbonePlan, result: BenchResult, *, quick: bool) -> None:
    """Measure a real site."""
    async with Processes() as processes:
        network = (lambda seed: dense(512, 512, seed)) if quick else convolutions
        crossed = await measure(processes, plan.idle_s, network)
    if isinstance(crossed, str):
        result.add("real site", missing=crossed)
        return
    result.ratios |= {
        "idle_kb_hour": crossed.idle_hour / 1_000,
        "model_bytes": crossed.model_over_lacked,
    }
