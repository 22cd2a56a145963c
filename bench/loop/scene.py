"""The scene of the loop's benchmark, and its model. Every system gets the same.

25 people walk far from a robot at the origin. Each of seven observers sees ten of them, five times a second.
The observer `probe` scans twice as often, and each time also sees somebody new who is nearer to the robot than anybody
before. The model returns the distance of the nearest object, so each command shows which sighting has caused it.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from typing import TYPE_CHECKING, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from flockmq import Sighting
from tools.tflite_builder import Builder

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

__all__ = ["ACCELERATIONS", "COLUMNS", "NEAREST", "OBSERVERS", "STEP_M", "Scanner", "model_file"]

OBSERVERS: Final = {"a": ("probe", "a-1", "a-2"), "b": ("b-1", "b-2"), "c": ("c-1", "c-2")}
"""By device. The robot is `c`, two hops from `a`."""
NEAREST: Final = 4
COLUMNS: Final = ("distance", "x", "y", "vx", "vy")
ACCELERATIONS: Final = {"newcomer": 0.01}
"""Newcomers stand, so that none is taken for the one before."""
STEP_M: Final = 0.04
"""How much nearer each newcomer is."""
FIRST_M: Final = 7.0
PEOPLE: Final = 25
IN_VIEW: Final = 10
PERIOD_S: Final = 0.2


class Scanner:
    """One observer, which scans while a round runs."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._random = random.Random(name)
        self._first = self._random.randrange(PEOPLE)
        self._seconds: asyncio.Queue[float] = asyncio.Queue()
        self.probes: list[tuple[int, float]] = []
        """The time and the distance of each newcomer."""

    def begin(self, seconds: float) -> None:
        """Start a round of at most 15 s."""
        self._seconds.put_nowait(seconds)

    async def scans(self) -> AsyncIterator[tuple[int, tuple[Sighting, ...]]]:
        """Yield the time and the sightings of each scan."""
        period_s = PERIOD_S / 2 if self.name == "probe" else PERIOD_S
        while True:
            for number in range(round(await self._seconds.get() / period_s)):
                # Observers are not synchronised, so a probe meets their reports at every phase.
                await asyncio.sleep(period_s * self._random.uniform(0.8, 1.2))
                sightings = [self._walker((self._first + each) % PEOPLE) for each in range(IN_VIEW)]
                if self.name == "probe":
                    distance_m, angle = FIRST_M - STEP_M * number, 2.4 * number
                    x_m, y_m = distance_m * math.cos(angle), distance_m * math.sin(angle)
                    name = f"n-{len(self.probes)}"
                    sightings.append(
                        Sighting(name, "newcomer", "", distance_m, x_m, y_m, frame="map")
                    )
                    self.probes.append((time.monotonic_ns(), distance_m))
                yield time.monotonic_ns(), tuple(sightings)

    def _walker(self, number: int) -> Sighting:
        angle = time.monotonic() * 0.7 + number
        x_m = 12 + 5 * (number % 5) + 2 * math.cos(angle) + self._random.gauss(0, 0.05)
        y_m = 5 * (number // 5) + 2 * math.sin(angle) + self._random.gauss(0, 0.05)
        return Sighting(f"p-{number}", "person", "", 5.0, x_m, y_m, frame="map")


def model_file() -> bytes:
    """Return a TFLite model of one dense layer, whose output is its first input."""
    graph, size = Builder(), NEAREST * len(COLUMNS)
    near = graph.tensor("near", (1, size), np.float32)
    weights = graph.tensor("weights", (1, size), np.float32, data=np.eye(1, size, dtype=np.float32))
    bias = graph.tensor("bias", (1,), np.float32, data=np.zeros(1, np.float32))
    speed = graph.tensor("speed", (1, 1), np.float32)
    options = schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()
    graph.operator(
        schema.BuiltinOperator.FULLY_CONNECTED, [near, weights, bias], [speed], options=options
    )
    return graph.finish([near], [speed])
