"""`models`: measures how a model version reaches a fleet, and how much it delays urgent messages.

All devices use mutual TLS with tags. First, ten complete devices fetch a version of 4 MB that one of them has
(`rollout.py`). Then devices without agents compare one hop with a chain of five, and one device is killed after half of
a transfer and starts again (`transfers.py`). Finally, a version in which one layer was trained further is sent as a
delta. Missing or late content is a problem.

The latency of obstacles varies with the machine and with single obstacles: a window has some ninety, so the latest one
is the p99. Runs of four or five windows on a busy machine gave ratios from 1.3 to 1.6. Most late obstacles came in the
first half second, when all devices read the manifest, and in the last, when they try the version. No turn of a device
is long then (6 ms at most), and its threads take little. But ten devices, which use 0.65 of the two cores anyway, need
1.1 during a rollout, and wait for each other.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.common.processes import Processes
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.models.rollout import roll_out
from bench.models.tflite_file import convolutions, dense
from bench.models.transfers import chain, delta, killed

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["run"]


@dataclass(frozen=True, slots=True)
class ModelsPlan:
    """The fleet sizes, and the number of repetitions of each part."""

    devices: int = 10
    windows: int = 9
    rate: float = 2.0
    """Obstacles and inferences per second of each device."""
    chain: int = 5
    chains: int = 3
    kills: int = 3
    network: Callable[[int], bytes] = convolutions
    """Creates a network from a seed."""


QUICK: Final = ModelsPlan(
    devices=3, windows=1, rate=10.0, chain=3, chains=1, kills=1, network=partial(dense, 512, 512)
)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run the parts `rollout`, `chain`, `killed` and `delta`, or those in `only`."""
    plan = QUICK if quick else ModelsPlan()
    result = BenchResult("models")
    if not only or "rollout" in only:
        async with Processes() as processes:
            note_position("part", 1, 4, "rollout")
            await roll_out(
                processes,
                result,
                plan.network,
                devices=plan.devices,
                windows=plan.windows,
                rate=plan.rate,
            )
    if not only or "chain" in only:
        async with Processes() as processes:
            note_position("part", 2, 4, "chain")
            await chain(processes, result, plan.network, devices=plan.chain, windows=plan.chains)
    if not only or "killed" in only:
        async with Processes() as processes:
            note_position("part", 3, 4, "killed")
            await killed(processes, result, plan.network, times=plan.kills)
    if not only or "delta" in only:
        async with Processes() as processes:
            note_position("part", 4, 4, "delta")
            await delta(processes, result)
    return result
