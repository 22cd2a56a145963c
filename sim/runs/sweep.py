"""Runs many seeds one after the other.

A sweep fails if there is a violation, or if a required event never occurred, which means that it tested too little.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from sim.runs.event_coverage import never_happened
from sim.runs.simulation import simulate

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sim.runs.simulation import Options, Result

__all__ = ["SweepResult", "sweep"]


@dataclass(slots=True)
class SweepResult:
    """The results of many seeds."""

    seeds: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    failed: list[Result] = field(default_factory=list)

    @property
    def never_happened(self) -> list[str]:
        """The required events that never occurred."""
        return never_happened(self.counts)


def sweep(options: Options, seeds: Iterable[int]) -> SweepResult:
    """Run every seed."""
    result = SweepResult()
    for seed in seeds:
        one = simulate(replace(options, seed=seed))
        result.seeds += 1
        result.counts.update(one.counts)
        if one.violations:
            result.failed.append(one)
    return result
