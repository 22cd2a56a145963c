"""Scores one run of the team on virtual time. The rovers' hardware calls the simulated field directly."""

from __future__ import annotations

import asyncio
import random
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from bench.rovers.workload import name_of
from bench.team.folder import ROVERS, STEP_S, load

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

__all__ = ["ScoredField"]

TRIP_M: Final = 1.0
"""A rover that drives less than this for a sample has made no trip."""


class ScoredField:
    """A field from now on. Its clock is the event loop's."""

    def __init__(self, seed: int) -> None:
        self._now_s, self._chance = asyncio.get_running_loop().time, random.Random(seed)
        self._field = load("shared_simulator").Field(seed, self._now_s(), say=lambda _: None)

    def hardware(self, rover: int) -> Any:
        """Return what a rover has in place of the class in hardware.py."""

        def ask(*request: object) -> Any:
            return self._field.answer(self._now_s(), name_of(rover), *request)

        ask("pose")  # puts the rover on the field
        methods = "drive", "pose", "visible_samples"
        return SimpleNamespace(**{name: partial(ask, name) for name in methods})

    async def repeat(self, step: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a rover's steps. Each rover has its own phase."""
        await asyncio.sleep(self._chance.uniform(0, STEP_S))
        while True:
            await step()
            await asyncio.sleep(STEP_S)

    async def score(
        self, claims: Callable[[], Sequence[str | None]], seconds: float
    ) -> dict[str, float]:
        """Watch the rovers' claims for a while, and return the figures.

        A trip is wasted if the rover gives up its sample without having collected it.
        """
        field, wasted = self._field, 0
        held, driven_m = list(claims()), [0.0] * ROVERS
        for _ in range(round(seconds / STEP_S)):
            await asyncio.sleep(STEP_S)
            for rover, claim in enumerate(claims()):
                name = name_of(rover)
                driven_m[rover] += abs(field.bodies[name].velocity) * STEP_S
                if claim != held[rover]:
                    is_trip = held[rover] is not None and driven_m[rover] >= TRIP_M
                    wasted += is_trip and field.collectors.get(held[rover]) != name
                    held[rover], driven_m[rover] = claim, 0.0
        counts = {"samples": len(field.collectors), "wasted_trips": wasted, "bumps": field.bumps}
        return {f"{name}_per_min": 60 * count / seconds for name, count in counts.items()}
