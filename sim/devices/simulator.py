"""The simulation of whole devices, for shrinking, sweeps and the command line."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sim.devices.faults import KINDS
from sim.devices.report import as_json, as_text, summary
from sim.devices.simulation import simulate
from sim.runs.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sim.devices.simulation import Options, Result

__all__ = ["DEVICES"]

SHRINK_RUNS_MAX: Final = 40
"""Enough to try each client and each fault of most seeds twice."""
MUST_HAPPEN: Final = *KINDS, "moved", "wills"


def _smaller(result: Result) -> Iterator[Options]:
    """Yield options that each leave out a part of a run: clients, faults, its end, or a device."""
    names = [fault.name for fault in result.faults]
    check = result.violations[0].guarantee
    options = replace(
        result.options, faults=_listed(names), clients=_listed(result.clients), checks=check
    )
    for rest in _without_some(result.clients):
        yield replace(options, clients=_listed(rest))
    for rest in _without_some(names):
        yield replace(options, faults=_listed(rest))
    if options.seconds > 16:
        yield replace(options, seconds=options.seconds - 8)
    if options.nodes > 3:
        yield replace(options, nodes=options.nodes - 1)


def _without_some(names: list[str]) -> Iterator[list[str]]:
    for size in (3, 1) if len(names) > 4 else (1,):
        for at in reversed(range(0, len(names), size)):
            yield names[:at] + names[at + size :]


def _listed(names: list[str]) -> str:
    return ",".join(names) or "none"


DEVICES: Final = Simulator(
    simulate, _smaller, SHRINK_RUNS_MAX, MUST_HAPPEN, as_text, as_json, summary
)
