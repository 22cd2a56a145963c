"""Runs many seeds one after the other.

A sweep fails if there is a violation, or if a required event never occurred, which means that it tested too little.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic

from sim.runs.simulator import R

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sim.runs.simulator import Simulator

__all__ = ["SweepResult", "sweep"]


@dataclass(slots=True)
class SweepResult(Generic[R]):
    """The results of many seeds."""

    simulator: Simulator[R]
    seeds: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failed: list[R] = field(default_factory=list)

    def run(self, options: Any, seed: int) -> R:
        """Run one more seed, and return its result."""
        one = self.simulator.simulate(replace(options, seed=seed))
        self.seeds += 1
        self.counts.update(one.counts)
        if one.violations:
            self.failed.append(one)
        return one

    @property
    def never_happened(self) -> list[str]:
        """The required events that never occurred."""
        return [name for name in self.simulator.must_happen if not self.counts[name]]

    @property
    def failed_by_guarantee(self) -> dict[str, list[int]]:
        """The seeds that broke each guarantee."""
        seeds: dict[str, list[int]] = {}
        for result in self.failed:
            for guarantee in dict.fromkeys(row.guarantee for row in result.violations):
                seeds.setdefault(guarantee, []).append(result.options.seed)
        return seeds


def sweep(simulator: Simulator[R], options: Any, seeds: Iterable[int]) -> SweepResult[R]:
    """Run every seed."""
    result = SweepResult(simulator)
    for seed in seeds:
        result.run(options, seed)
    return result
