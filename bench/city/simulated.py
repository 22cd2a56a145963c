"""Runs a simulated city in a process of its own, and returns what was measured."""

from __future__ import annotations

import gc
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.city.city import City
from bench.common.figures import percentile

if TYPE_CHECKING:
    from bench.city.city import CityPlan, Traffic

__all__ = ["Measured", "simulate"]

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
