"""`models`: measures how a model version reaches a fleet, and how much it delays urgent messages.

All devices use mutual TLS with tags. First, ten complete devices fetch a version of 4 MB that one of them has
(`rollout.py`). Five such devices then time new versions and rollbacks, and five programs on Mosquitto give the baseline
(`by_hand.py`). Devices without agents compare one hop with a chain of five, and one device is killed after half of a
transfer and starts again (`transfers.py`). Finally, a version in which one layer was trained further is sent as a
delta. Missing or late content is a problem.

Most late obstacles come when all devices read the manifest, and when they try the version. They then wait for each
other, because they share this machine's cores.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.common.processes import Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.by_hand import time_by_hand
from bench.models.rollout import roll_out, time_new_versions, time_rollbacks
from bench.models.tflite_file import convolutions, dense
from bench.models.transfers import chain, delta, killed

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["run"]


@dataclass(frozen=True, slots=True)
class ModelsPlan:
    """The fleet sizes, and the number of repetitions of each part."""

    devices: int = 10
    windows: int = 9
    rate: float = 2.0
    """Obstacles and inferences per second of each device."""
    timed_devices: int = 5
    """The fleet in which new versions and rollbacks are timed."""
    switches: int = 5
    rollback_rate: float = 10.0
    chain: int = 5
    chains: int = 3
    kills: int = 3
    network: Callable[[int], bytes] = convolutions
    """Creates a network from a seed."""


QUICK: Final = ModelsPlan(
    devices=3,
    windows=1,
    rate=10.0,
    timed_devices=3,
    switches=1,
    chain=3,
    chains=1,
    kills=1,
    network=partial(dense, 512, 512),
)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run the parts `rollout`, `new`, `mosquitto`, `rollback`, `chain`, `killed` and `delta`, or those in `only`."""
    plan = QUICK if quick else ModelsPlan()
    result = BenchResult("models")
    network, devices, times = plan.network, plan.timed_devices, plan.switches
    parts: dict[str, Callable[[Processes, BenchResult], Awaitable[None]]] = {
        "rollout": partial(
            roll_out, network=network, devices=plan.devices, windows=plan.windows, rate=plan.rate
        ),
        "new": partial(
            time_new_versions, network=network, devices=devices, times=times, rate=plan.rate
        ),
        "mosquitto": partial(
            time_by_hand, network=network, devices=devices, times=times, rate=plan.rate
        ),
        "rollback": partial(
            time_rollbacks, network=network, devices=devices, times=times, rate=plan.rollback_rate
        ),
        "chain": partial(chain, network=network, devices=plan.chain, windows=plan.chains),
        "killed": partial(killed, network=network, times=plan.kills),
        "delta": delta,
    }
    for name in in_parts(name for name in parts if not only or name in only):
        async with Processes() as processes:
            await parts[name](processes, result)
    return result
