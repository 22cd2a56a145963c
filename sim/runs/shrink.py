"""Finds a smaller run with the same violation: fewer faults, fewer devices, less time.

It leaves out one thing at a time while the run still fails. Each part of a run has its own random stream, so the rest
stays the same.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sim.runs.simulator import R, Simulator

__all__ = ["shrink"]


def shrink(simulator: Simulator[R], result: R) -> R:
    """Return the smallest failing run found, or the given one."""
    guarantee = result.violations[0].guarantee
    candidates = list(simulator.smaller(result))
    at = misses = 0
    for _ in range(simulator.shrink_runs_max):
        if misses >= len(candidates):
            break
        at %= len(candidates)
        attempt = simulator.simulate(candidates[at])
        if any(row.guarantee == guarantee for row in attempt.violations):
            result, candidates, misses = attempt, list(simulator.smaller(attempt)), 0
        else:
            at, misses = at + 1, misses + 1
    return result
