"""The part that reports a board's measured power. Without a sensor it reports nothing, and never an estimate."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from collections import deque
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from flockmq.features.power import hwmon
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.protocols import CountsResults
from flockmq_agent.core.reports.fields import PowerStatus

if TYPE_CHECKING:
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_agent.core.parts.context import PartContext

SAMPLE_S: Final = 0.97
"""Interval between two samples. At a whole second, each would meet a periodic model in the same phase."""
SAMPLES_MAX: Final = 32
"""Number of samples in the mean: those of the last half minute."""
SEARCH_S: Final = 60.0
"""Interval at which a device without a sensor looks for one, whose driver may be loaded after the start."""


class _Sample(NamedTuple):
    at_s: float
    watts: float
    results: int
    """The number of results since the start."""


class PowerPart(Part):
    """Samples the board's power, and divides its energy by the results in the same time. That includes idle power."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self._sensor = ""
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_MAX)

    def runs(self) -> PartTasks:
        return {"power": self._sample}

    def resources(self, resources: Resources) -> Resources:
        if not self._samples:
            return resources
        return msgspec.structs.replace(resources, power_w=self._status().watts)

    def report(self, report: dict[str, Any]) -> None:
        if self._samples:
            report["power"] = self._status()

    def _status(self) -> PowerStatus:
        first, last = self._samples[0], self._samples[-1]
        watts, results = (
            fmean(sample.watts for sample in self._samples),
            last.results - first.results,
        )
        result_mj = (
            round(1e3 * watts * (last.at_s - first.at_s) / results, 3) if results > 0 else None
        )
        return PowerStatus(self._sensor, round(watts, 3), result_mj)

    def _results(self) -> int:
        sources = (self._context.parts.find(CountsResults), *self._context.sensors.values())
        return sum(
            source.count_results() for source in sources if isinstance(source, CountsResults)
        )

    async def _sample(self) -> None:
        while True:
            had_sensor = bool(self._samples)
            sensor = hwmon.find_sensor(hwmon.HWMON)
            watts = await asyncio.to_thread(sensor.watts) if sensor is not None else None
            if sensor is None or watts is None:
                self._samples.clear()
            else:
                self._sensor = sensor.name
                self._samples.append(_Sample(time.monotonic(), watts, self._results()))
            search_s = self._context.node.seconds_to_tick(SEARCH_S)
            await asyncio.sleep(SAMPLE_S if sensor or had_sensor else search_s)
