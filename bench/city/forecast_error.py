"""Measures the error of forecasts whose upstream readings come from another site, on the recorded traffic.

Each junction publishes a reading once a second, at its own offset. If a reading arrives too late for a forecast, the
forecast uses the previous one. The latencies are those measured in the simulated city.
"""

from __future__ import annotations

import time
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import numpy as np
from msgspec import to_builtins

from bench.city.junction import traces
from flockmq.features.junctions import forecast
from flockmq.features.junctions.features import INPUT_SHAPE
from flockmq.features.junctions.sensor import shipped_traces
from flockmq_agent.contract.payloads.junction import JunctionReading
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME, Observation
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite import find_runtime
from flockmq_agent.engine.tensors.outputs import published_outputs
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.world.snapshot import Heard

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["forecast_error"]

MODEL: Final = ("forecaster", "2")


def forecast_error(late_ms: Sequence[float], seconds: int, seed: int) -> float:
    """Return the mean error of forecasts at all recorded junctions.

    Args:
        late_ms: How long upstream readings are under way; each one draws from these.
        seconds: How much of the traffic to use.
        seed: Decides when in a second each junction measures.
    """
    random = Random(seed)
    names = sorted(path.name.partition(".")[0] for path in shipped_traces().glob("*.jsonl.gz"))
    readings = {
        name: [
            JunctionReading(float(at), line.phase, line.standing, line.vehicles, line.speed_mps, 0)
            for at, line in enumerate(trace[:seconds])
        ]
        for name, trace in zip(names, traces(), strict=True)
    }
    offsets_ms = {name: random.uniform(0, 1_000) for name in names}
    backend = find_runtime().load(PackageFolder().package(*MODEL).read(Kind.TFLITE), 1)
    given = np.zeros(INPUT_SHAPE, np.float32)
    errors = []
    for junction in names:
        features = forecast.make(junction, {})
        judge = forecast.Judge(features.horizon_s)
        for at in range(1, seconds):
            now_ns = time.monotonic_ns()
            heard = {}
            for name in names:
                came_ms = offsets_ms[name] + random.choice(late_ms)
                newest = at if came_ms <= offsets_ms[junction] else at - 1
                heard[name, SENSOR_NAME] = Heard(to_builtins(readings[name][newest]), now_ns, 0)
            own = readings[junction][at]
            world: Any = SimpleNamespace(all_readings=heard)
            features.note(Observation(now_ns, own, ()), world)
            features.fill(given)
            judged = judge.came(own.tick_s, own.standing)
            if judged:
                errors.append(judged.error / judged.values)
            judge.forecast(own.tick_s, own.standing, published_outputs(backend.invoke(given)))
    return float(np.mean(errors))
