"""The simulation of the closed loop, for shrinking, sweeps and the command line."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sim.former_loop.plan import FAULTS
from sim.former_loop.report import as_json, as_text, summary
from sim.former_loop.simulation import simulate
from sim.runs.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.former_loop.simulation import Options, Result

__all__ = ["CHECKS", "LOOP"]

SHRINK_RUNS_MAX: Final = 12
"""Enough to leave out each fault of a seed twice."""
CHECKS: Final = (
    "detected", "bodies", "held", "safe", "fresh", "required", "watched", "steady", "full-speed",
    "lasting-named", "chatter-named", "word-named",
)  # fmt: skip
MUST_HAPPEN: Final = (
    *(f"checked: {check}" for check in CHECKS),
    *(f"fault: {kind}" for kind in FAULTS),
)


def _smaller(result: Result) -> Iterator[Options]:
    """Yield options that each leave out one fault."""
    kinds = result.plan.fault_kinds
    for left_out in kinds:
        rest = ",".join(kind for kind in kinds if kind != left_out)
        yield replace(result.options, faults=rest or "none")


LOOP: Final = Simulator(simulate, _smaller, SHRINK_RUNS_MAX, MUST_HAPPEN, as_text, as_json, summary)
