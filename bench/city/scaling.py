"""Extends the figures of one real junction to a whole city, by simulation."""

from __future__ import annotations

import heapq
import math
from random import Random
from statistics import mean
from typing import TYPE_CHECKING, Final

from bench.city.junction import FORECASTS_PER_S, STAGES
from bench.common.figures import percentile

if TYPE_CHECKING:
    from bench.city.real_junction import JunctionFigures
    from bench.city.simulated import Measured

__all__ = ["central_city", "queue_waits_ms", "split_city"]

SAMPLES: Final = 50_000
UTILISATION_MAX: Final = 0.7
"""The central server gets as many cores as keep it below this."""


def split_city(junction: JunctionFigures, city: Measured) -> dict[str, float]:
    """Add the stages, which use only links within their junction, to the mesh of a simulated city."""
    mesh_mbit_s = [sum(each) * 8 / 1e6 / city.seconds for each in city.traffic.values()]
    return {
        "split_near_p99_ms": _p99_of_sum(city.near_ms, junction.latencies_ms),
        "split_far_p99_ms": _p99_of_sum(city.far_ms, junction.latencies_ms),
        "split_mean_mbit_s": mean(mesh_mbit_s) + mean(junction.mbit_s.values()),
        "split_max_mbit_s": max(mesh_mbit_s) + max(junction.mbit_s.values()),
    }


def central_city(junction: JunctionFigures, devices: int) -> dict[str, float]:
    """Let the requests of all junctions queue at one server."""
    junctions = devices // STAGES
    per_ms = junctions * FORECASTS_PER_S / 1e3
    cores = max(1, math.ceil(per_ms * junction.server_cpu_ms / UTILISATION_MAX))
    waits_ms = queue_waits_ms(per_ms, junction.server_cpu_ms, cores)
    return {
        "central_p99_ms": _p99_of_sum(waits_ms, junction.latencies_ms),
        "server_mbit_s": junctions * sum(junction.mbit_s.values()),
        "server_cores": cores,
    }


def queue_waits_ms(per_ms: float, service_ms: float, cores: int) -> list[float]:
    """Return how long requests that arrive at random wait for a core (an M/D/c queue)."""
    random, free_ms, now_ms, waits_ms = Random(1), [0.0] * cores, 0.0, []
    for _ in range(SAMPLES):
        now_ms += random.expovariate(per_ms)
        start_ms = max(now_ms, free_ms[0])
        heapq.heapreplace(free_ms, start_ms + service_ms)
        waits_ms.append(start_ms - now_ms)
    return waits_ms


def _p99_of_sum(first_ms: list[float], second_ms: list[float]) -> float:
    """Return the 99th percentile of two independent delays in a row."""
    draw = Random(1).choice
    return percentile([draw(first_ms) + draw(second_ms) for _ in range(SAMPLES)], 99)
