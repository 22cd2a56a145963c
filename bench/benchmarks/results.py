"""`results`: checks whether devices detect a model version with worse forecasts.

Replays the shipped traffic trace of nine junctions, as fast as the models run. Each of several versions replaces
another, from many starting points, and `ErrorComparison` compares the two as on a device. One process makes all
forecasts, so no time is measured; seconds are trace time.

forecaster-1 was trained on fewer cities than forecaster-2, and its error is 46 % higher. The error of forecaster-small
is 2 % higher, so it need not be rolled back.

The figures may be optimistic for other data: the thresholds of the comparison were chosen from twelve settings on the
same trace, and the 540 version switches of each pair of models overlap in time.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import time
from types import SimpleNamespace
from typing import Any, Final

import numpy as np
from msgspec import to_builtins

from bench.common.figures import percentile
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from flockmq.features.junctions import forecast
from flockmq.features.junctions.features import HORIZON_S, INPUT_SHAPE
from flockmq.features.junctions.sensor import shipped_traces
from flockmq_agent.contract.payloads.junction import JunctionReading
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Observation
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite import find_runtime
from flockmq_agent.engine.tensors.outputs import published_outputs
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.rollout.error_comparison import ErrorComparison
from flockmq_agent.world.snapshot import Heard

__all__ = ["run"]

MODELS: Final = {
    "1": ("forecaster", "1"),
    "2": ("forecaster", "2"),
    "small": ("forecaster-small", "1"),
}
SWITCHES: Final = (("2", "1"), ("2", "small"), ("1", "2"), ("small", "2"))
"""Pairs of the version in use and the version that replaces it."""
RATIOS: Final = {"1": "worse_rolled_back", "small": "similar_rolled_back"}
"""The name of the ratio for the share of rollbacks, by the version that replaces forecaster-2."""
WINDOW_S: Final = 600
"""Length of the health window."""
STEP_S: Final = 30
"""Interval between the starting points."""

Errors = dict[str, list[float]]
"""By model: the mean error of its forecast for each second; NaN before the first."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Evaluate each version switch on each junction, from each starting point."""
    del only
    result = BenchResult("results")
    traces = {
        path.name.partition(".")[0]: _readings(path) for path in shipped_traces().glob("*.jsonl.gz")
    }
    junctions = sorted(traces)[: 1 if quick else None]
    errors = [
        await asyncio.to_thread(_errors, junction, traces) for junction in in_parts(junctions)
    ]
    for before, after in SWITCHES:
        found = [
            _rolled_back_s(each[before], each[after], start)
            for each in errors
            for start in range(0, len(each[before]) - WINDOW_S, STEP_S)
        ]
        took = [seconds for seconds in found if seconds is not None]
        old, new = (float(np.nanmean([each[name] for each in errors])) for name in (before, after))
        share = len(took) / len(found)
        if after in RATIOS and before == "2":
            result.ratios[RATIOS[after]] = share
        result.add(
            f"{' '.join(MODELS[after])} after {' '.join(MODELS[before])}",
            switches=len(found),
            error_change_percent=100 * (new / old - 1),
            rolled_back_percent=100 * share,
            seconds_p90=percentile(took, 90) if took else None,
        )
    return result


def _readings(path: Any) -> list[JunctionReading]:
    seconds = map(json.loads, gzip.decompress(path.read_bytes()).splitlines())
    return [
        JunctionReading(
            tick_s=float(second["t_s"]),
            phase=second["phase"],
            standing=second["standing"],
            vehicles=second["vehicles"],
            speed_mps=second["speed_mps"],
            at_ms=0,
        )
        for second in seconds
    ]


def _errors(junction: str, traces: dict[str, list[JunctionReading]]) -> Errors:
    """Return the errors of all models at a junction that knows the readings of the others."""
    features = forecast.make(junction, {})
    runtime, packages = find_runtime(), PackageFolder()
    backends = {
        name: runtime.load(packages.package(*model).read(Kind.TFLITE), 1)
        for name, model in MODELS.items()
    }
    judges = {name: forecast.Judge(features.horizon_s) for name in MODELS}
    errors: Errors = {name: [] for name in MODELS}
    given = np.zeros(INPUT_SHAPE, np.float32)
    for at, own in enumerate(traces[junction]):
        now_ns = time.monotonic_ns()
        heard = {
            (name, SENSOR_NAME): Heard(to_builtins(each[at]), now_ns, 0)
            for name, each in traces.items()
        }
        world: Any = SimpleNamespace(all_readings=heard)
        features.note(Observation(now_ns, own, ()), world)
        features.fill(given)
        for name, backend in backends.items():
            judged = judges[name].came(own.tick_s, own.standing)
            errors[name].append(judged.error / judged.values if judged else float("nan"))
            made = published_outputs(backend.invoke(given))
            judges[name].forecast(own.tick_s, own.standing, made)
    return errors


def _rolled_back_s(before: list[float], after: list[float], start: int) -> int | None:
    """Return after how many seconds the new version was recognised as worse; None if it was kept."""
    compared = ErrorComparison(RolloutPolicy().error_factor_max)
    # Both versions must have run for a horizon before their forecasts can be compared.
    for at in range(start + HORIZON_S, start + WINDOW_S):
        compared.add(at, HORIZON_S, after[at], before[at])
        if compared.worse:
            return at - start
    return None
