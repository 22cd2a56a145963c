"""Runs a simulated city in a process of its own, and returns what was measured."""

from __future__ import annotations

import gc
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from bench.city.city import City, CityPlan, Traffic
from bench.common.figures import percentile

if TYPE_CHECKING:
    from bench.common.processes import Processes

__all__ = ["Measured", "simulate", "simulate_apart"]

COLLECT_AFTER: Final = 100_000
"""Allocations between two garbage collections; there are few cycles."""


class Measured(NamedTuple):
    """The figures of one run."""

    seconds: float
    traffic: dict[str, Traffic]
    """The traffic of each device."""
    gateways: set[str]
    asking: set[str]
    """Devices that subscribed to remote sites."""
    near_ms: list[float]
    """Latencies of readings from an adjacent junction of the same site."""
    far_ms: list[float]
    """Latencies of readings from an adjacent junction of another site."""

    @property
    def quiet(self) -> list[str]:
        """The devices that are not gateways and have no remote subscriptions."""
        return sorted(self.traffic.keys() - self.gateways - self.asking)

    def received_by(self, names: list[str]) -> int:
        """Return the bytes that some devices have received together."""
        return sum(self.traffic[name].received for name in names)

    def mbit_s(self, names: set[str], percent: float) -> tuple[float, float]:
        """Return a percentile of what devices received and sent, in Mbit/s."""
        factor = 8 / self.seconds / 1e6
        received = percentile([self.traffic[name].received for name in names], percent)
        sent = percentile([self.traffic[name].sent for name in names], percent)
        return factor * received, factor * sent


def simulate(plan: CityPlan, warm_up_s: float, seconds: float) -> Measured:
    """Simulate a city."""
    gc.set_threshold(COLLECT_AFTER)
    city = City(plan)
    traffic = city.measure(warm_up_s, seconds)
    return Measured(seconds, traffic, city.gateways, city.asking, city.near_ms, city.far_ms)


async def simulate_apart(
    processes: Processes, plan: CityPlan, warm_up_s: float, seconds: float
) -> Measured:
    """Simulate a city in a process that ends with the benchmark."""
    found = await processes.run_module(__name__, plan=plan, warm_up_s=warm_up_s, seconds=seconds)
    return msgspec.convert(found, Measured)


if __name__ == "__main__":
    settings = msgspec.json.decode(sys.argv[1])
    measured = simulate(msgspec.convert(settings.pop("plan"), CityPlan), **settings)
    sys.stdout.buffer.write(msgspec.json.encode(measured) + b"\n")
