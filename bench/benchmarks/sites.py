"""`sites`: compares a model of pictures that is split over camera, gateway and light with a central server.

The server gets the JPEG frames. The benchmark needs root.

One real junction is measured in both ways (`bench/city/real_junction.py`). Cities of about 100, 1,000 and 10,000
devices are then simulated around it (`bench/city/scaling.py`), as in `backbone`: one site in full, and the gateways of
all others. A result that differs from the whole model's is a problem.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.benchmarks import backbone
from bench.city.city import CityPlan
from bench.city.real_junction import measure_central, measure_split
from bench.city.scaling import central_city, split_city
from bench.city.simulated import simulate_apart
from bench.common.figures import percentile
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.radio import namespaces

if TYPE_CHECKING:
    from bench.city.real_junction import JunctionFigures

__all__ = ["run"]

WARM_UP_S: Final = 8.0
"""Virtual time until the gateways are elected, and readings cross the backbone."""


class SitesPlan(NamedTuple):
    """The cities, and the length of the measurements."""

    cities: tuple[CityPlan, ...] = (
        CityPlan(3, 3, (1,), is_split=True),
        CityPlan(28, 6, (14,), is_split=True),
        CityPlan(278, 17, (140,), is_split=True),
    )
    junction_s: float = 15.0
    city_s: float = 5.0


QUICK: Final = SitesPlan((CityPlan(4, 2, (0,), side=3, is_split=True),), 2.0, 2.0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure, and then simulate. `only` selects parts of `backbone` instead."""
    if only:
        return await backbone.run(quick=quick, only=only)
    if reason := namespaces.missing():
        raise BenchFailed(reason)
    plan, result = QUICK if quick else SitesPlan(), BenchResult("sites")
    note_position("step", 1, 3, "a junction with three stages")
    _report("split", split := await measure_split(plan.junction_s), result)
    note_position("step", 2, 3, "a junction with a central server")
    _report("central", central := await measure_central(plan.junction_s), result)
    async with Processes() as processes:
        note_position("step", 3, 3, "simulating the cities")
        meshes = await asyncio.gather(
            *(simulate_apart(processes, each, WARM_UP_S, plan.city_s) for each in plan.cities)
        )
    for city, mesh in zip(plan.cities, meshes, strict=True):
        figures = split_city(split, mesh) | central_city(central, city.devices)
        result.add(f"{city.devices:,} devices, simulated", **figures)
    return result


def _report(name: str, junction: JunctionFigures, result: BenchResult) -> None:
    result.add(
        f"{name}, measured",
        p50_ms=percentile(junction.latencies_ms, 50),
        p99_ms=percentile(junction.latencies_ms, 99),
        skipped=junction.skipped,
        differing=junction.differing,
        **{f"{device}_mbit_s": rate for device, rate in junction.mbit_s.items()},
        devices_cpu_ms=junction.devices_cpu_ms,
        server_cpu_ms=junction.server_cpu_ms,
    )
    if junction.differing:
        result.problems.append(
            f"{name}: {junction.differing} results differ from the whole model's"
        )
