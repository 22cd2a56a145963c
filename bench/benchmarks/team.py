"""`team`: the rovers of `deploy/team` collect litter, and a team with named samples is timed.

Scores come from virtual time, in the same yards for every system. `flockmq` is the folder in `LocalSwarm`, and
`flockmq-loss` loses 10 % of its packets. In `perfect` and `none`, the same agents get their results from ideal maps
(`bench/team/ideal.py`), which the rovers share at once, or not at all. `training` is the folder in `SwarmEnv`, which
needs the extra `train`. `--seed` runs only that yard.

The rows that end in `-real` run real processes in network namespaces, with mutual TLS (`bench/team/real.py`). They give
the time from a pose to the motors, and the CPU time of all of a rover's processes and of its agent alone.
`released-real` runs the agent and `rover_control` of 0.16.0 on today's devices, and `zenoh-real` the same rovers
written by hand (`bench/team/plain.py`).
"""

from __future__ import annotations

import asyncio
import os
from importlib.util import find_spec
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final

from bench.common.figures import ratio
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.rovers import lab
from bench.rovers.delays import LOSS_PERCENT
from bench.systems.zenoh import Zenoh

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["ROWS", "run"]

ROWS: Final = (
    "perfect", "none", "flockmq", "flockmq-loss", "training", "flockmq-real", "released-real", "zenoh-real",
)  # fmt: skip
SEEDS: Final = range(1, 11)
VIRTUAL_S: Final = 240.0
"""The longest run. A team that shares its work finishes in about a minute."""
REAL_S: Final = 30.0
WARM_S: Final = 10.0
QUICK_S: Final = 5.0


async def run(
    *,
    quick: bool = False,
    only: list[str] | None = None,
    seconds: float | None = None,
    seed: int | None = None,
) -> BenchResult:
    """Measure all rows, or those in `only`."""
    if unknown := set(only or ()) - set(ROWS):
        raise BenchFailed(f"{min(unknown)} is not a row; choose from {', '.join(ROWS)}")
    result, found = BenchResult("team"), {}
    seconds = seconds or (QUICK_S if quick else None)
    seeds = SEEDS[: 1 if quick else None] if seed is None else [seed]
    for row in in_parts([each for each in ROWS if each in (only or ROWS)]):
        system, _, variant = row.partition("-")
        if system == "training" and not find_spec("pettingzoo"):
            result.add(row, pieces_per_min="the extra `train` is not installed")
            continue
        if variant != "real":
            loss = LOSS_PERCENT / 100 if variant else 0
            found[row] = await _score(seeds, system=system, loss=loss, seconds=seconds or VIRTUAL_S)
        elif reason := lab.missing() or (system == "zenoh" and Zenoh().missing()):
            result.add(row, to_motors_p50_ms=reason)
            continue
        else:
            warm_s = 0 if quick else WARM_S
            found[row] = await _measure(
                is_real=True, system=system, warm_s=warm_s, seconds=seconds or REAL_S
            )
        result.add(row, **found[row])

    def of(row: str, figure: str) -> float | None:
        return found.get(row, {}).get(figure)

    perfect = of("perfect", "pieces_per_min")
    result.ratios = {
        "pieces_vs_perfect": ratio(of("flockmq", "pieces_per_min"), perfect),
        "lossy_pieces_vs_perfect": ratio(of("flockmq-loss", "pieces_per_min"), perfect),
        "avoidable_wasted_picks": of("flockmq", "avoidable_wasted_picks"),
        "never_collected": of("flockmq", "never_collected"),
        "driven_vs_no_sharing": ratio(of("flockmq", "driven_m"), of("none", "driven_m")),
        "agent_cpu_vs_released": ratio(
            of("flockmq-real", "agent_cpu_percent"), of("released-real", "agent_cpu_percent")
        ),
    }
    return result


async def _score(seeds: Iterable[int], **settings: Any) -> dict[str, float]:
    """Return the means over some yards, and the range of the rates."""
    cores = asyncio.Semaphore(
        os.cpu_count() or 1
    )  # on virtual time, runs cannot disturb each other

    async def measure(seed: int) -> dict[str, float]:
        async with cores:
            return await _measure(is_real=False, seed=seed, **settings)

    runs = await asyncio.gather(*map(measure, seeds))
    rates = [each["pieces_per_min"] for each in runs]
    means = {figure: fmean(each[figure] for each in runs) for figure in runs[0]}
    return means | {
        "yards": len(runs),
        "worst_seed_per_min": min(rates),
        "best_seed_per_min": max(rates),
    }


async def _measure(**settings: Any) -> dict[str, float]:
    async with Processes() as processes:
        figures: dict[str, float] = await processes.run_module("bench.team.measure", **settings)
        return figures
