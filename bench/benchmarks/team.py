"""`team`: the five rovers of `deploy/team`, beside the same rovers written by hand (`bench/team/plain.py`).

Scores come from virtual time, on the same fields for every system. There, `flockmq` is the folder's agent on whole
devices, and `tcp` is the hand-written rover on the same modelled links, as zenoh's peers would use them. With `perfect`
its messages arrive at once, and with `none` never. A row that ends in `-loss` loses 10 % of its packets.

The rows that end in `-real` run real processes in network namespaces, with mutual TLS. They give the time from a pose
to the motors, and the CPU time of all of a rover's processes.
"""

from __future__ import annotations

import asyncio
from functools import partial
from statistics import fmean
from typing import Any, Final

from bench.common.figures import ratio
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.rovers import lab
from bench.rovers.delays import LOSS_PERCENT
from bench.systems.zenoh import Zenoh

__all__ = ["ROWS", "run"]

ROWS: Final = (
    "perfect", "none", "flockmq", "tcp", "flockmq-loss", "tcp-loss", "flockmq-real", "zenoh-real",
)  # fmt: skip
SEEDS: Final = (1, 2, 3, 4, 5)
VIRTUAL_S: Final = 90.0
REAL_S: Final = 30.0
WARM_S: Final = 10.0
QUICK_S: Final = 5.0


async def run(
    *, quick: bool = False, only: list[str] | None = None, seconds: float | None = None
) -> BenchResult:
    """Measure all rows, or those in `only`."""
    if unknown := set(only or ()) - set(ROWS):
        raise BenchFailed(f"{min(unknown)} is not a row; choose from {', '.join(ROWS)}")
    result, samples = BenchResult("team"), {}
    seconds = seconds or (QUICK_S if quick else None)
    for row in in_parts([each for each in ROWS if each in (only or ROWS)]):
        system, _, variant = row.partition("-")
        if variant != "real":
            loss = LOSS_PERCENT / 100 if variant else 0
            measure = partial(
                _measure, is_real=False, system=system, loss=loss, seconds=seconds or VIRTUAL_S
            )
            # On virtual time, the runs cannot disturb each other.
            runs = await asyncio.gather(
                *(measure(seed=seed) for seed in SEEDS[: 1 if quick else None])
            )
            means = {figure: fmean(each[figure] for each in runs) for figure in runs[0]}
            scores, samples[row] = (
                [each["samples_per_min"] for each in runs],
                means["samples_per_min"],
            )
            result.add(row, **means, worst_seed_per_min=min(scores), best_seed_per_min=max(scores))
        elif reason := lab.missing() or (system == "zenoh" and Zenoh().missing()):
            result.add(row, to_motors_p50_ms=reason)
        else:
            warm_s = 0 if quick else WARM_S
            result.add(
                row,
                **await _measure(
                    is_real=True, system=system, warm_s=warm_s, seconds=seconds or REAL_S
                ),
            )
    result.ratios = {
        "samples_vs_perfect": ratio(samples.get("flockmq"), samples.get("perfect")),
        "lossy_samples_vs_perfect": ratio(samples.get("flockmq-loss"), samples.get("perfect")),
    }
    return result


async def _measure(**settings: Any) -> dict[str, float]:
    async with Processes() as processes:
        figures: dict[str, float] = await processes.run_module(
            "bench.team.measure", folder=str(processes.directory("run")), **settings
        )
        return figures
