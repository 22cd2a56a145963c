"""The simulation of meshes, for shrinking, sweeps and the command line."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sim.faults.fault_mix import kinds_of
from sim.runs.event_coverage import MUST_HAPPEN
from sim.runs.report import as_json, as_text
from sim.runs.simulation import simulate
from sim.runs.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.runs.simulation import Options, Result

__all__ = ["MESHES"]

SHRINK_RUNS_MAX: Final = 24
"""Each run is at most as long as the one that failed."""


def _smaller(result: Result) -> Iterator[Options]:
    options, kinds = result.options, kinds_of(result.mix)
    if options.nodes > 3:
        yield replace(options, nodes=max(3, options.nodes // 2))
    if options.seconds > 1:
        yield replace(options, seconds=options.seconds / 2)
    for kind in kinds:
        left = ",".join(other for other in kinds if other != kind)
        yield replace(options, faults=left or "none")
    if options.nodes > 3:
        yield replace(options, nodes=options.nodes - 1)
    if options.rate > 5:
        yield replace(options, rate=options.rate / 2)


MESHES: Final = Simulator(simulate, _smaller, SHRINK_RUNS_MAX, MUST_HAPPEN, as_text, as_json)
