"""`models`: measures how a model version reaches a fleet, and how much it delays urgent messages.

All devices use mutual TLS with tags. First, ten complete devices fetch a version of 4 MB that one of them has
(`rollout.py`). Five such devices then time new versions and rollbacks, and five programs on Mosquitto give the baseline
(`by_hand.py`). Both get their new versions on loopback, and again on one shared radio channel, which needs root
(`shaped_loopback.py`). Devices without agents compare one hop with a chain of five, and one device is killed after half
of a transfer and starts again (`transfers.py`). Finally, a version in which one layer was trained further is sent as a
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
from bench.radio.shaped_loopback import missing, shaped_loopback

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from bench.common.result import Figure

    _Timer = Callable[[Processes, BenchResult], Awaitable[dict[str, Figure]]]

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
    """Run the parts `rollout`, `new`, `mosquitto`, `radio`, `rollback`, `chain`, `killed` and `delta`, or `only`."""
    plan = QUICK if quick else ModelsPlan()
    result = BenchResult("models")
    network, devices, times = plan.network, plan.timed_devices, plan.switches
    timers: dict[str, _Timer] = {
        system: partial(timer, network=network, devices=devices, times=times, rate=plan.rate)
        for system, timer in (("flockmq", time_new_versions), ("mosquitto", time_by_hand))
    }
    parts: dict[str, Callable[[Processes, BenchResult], Awaitable[None]]] = {
        "rollout": partial(
            roll_out, network=network, devices=plan.devices, windows=plan.windows, rate=plan.rate
        ),
        "new": partial(_on_loopback, "flockmq", timers["flockmq"]),
        "mosquitto": partial(_on_loopback, "mosquitto", timers["mosquitto"]),
        "radio": partial(_on_radio, timers),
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
    if "flockmq" in result.systems:
        result.ratios["new_version_ms"] = result.systems["flockmq"]["new_version_ms"]
    return result


async def _on_loopback(
    system: str, timer: _Timer, processes: Processes, result: BenchResult
) -> None:
    result.add(system, **await timer(processes, result))


async def _on_radio(timers: dict[str, _Timer], _: Processes, result: BenchResult) -> None:
    for system, timer in timers.items():
        if why := missing():
            result.add(f"{system} on a radio", new_version_ms=why)
            continue
        with shaped_loopback():
            async with Processes() as processes:
                result.add(f"{system} on a radio", **await timer(processes, result))
