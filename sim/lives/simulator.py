"""The simulation of lives, for shrinking, sweeps and the command line."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Final

from sim.lives.check import LIMIT
from sim.lives.episodes import EPISODES
from sim.lives.field_days import FIELD_DAYS
from sim.lives.fleet import DAY_S
from sim.lives.hazards import HAZARDS
from sim.lives.limits import LIMITS
from sim.lives.nights import NIGHT
from sim.lives.outings import OUTINGS
from sim.lives.seasons import SEASON_EVENTS
from sim.lives.shifts import SHIFT
from sim.lives.simulation import simulate
from sim.lives.state_steps import STATE_OPERATIONS
from sim.lives.steps import EVENTS, OPERATIONS, WRITES
from sim.lives.view import KINDS
from sim.runs.report import VIOLATIONS_SHOWN
from sim.runs.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sim.lives.simulation import Options, Result

__all__ = ["LIVES"]

SHRINK_RUNS_MAX: Final = 40
"""Enough to try each kind of step of a life, and then some single steps."""
MUST_HAPPEN: Final = [
    kind
    for kind in (*EPISODES, *WRITES, *OPERATIONS, *STATE_OPERATIONS, *EVENTS, *HAZARDS, *OUTINGS)
    if kind != "upgrade"
] + [SHIFT, NIGHT, *SEASON_EVENTS, *FIELD_DAYS]
"""An upgrade needs several releases."""


def _smaller(result: Result) -> Iterator[Options]:
    """Yield options that each leave out all steps of a kind, or one step."""
    steps, violated_kind = result.steps, result.violations[0].guarantee.partition("-")[0]
    checks = violated_kind if violated_kind in KINDS else "none"
    kinds = (
        [each for each in steps if each.startswith(f"{kind}.")]
        for kind in (*WRITES, *OPERATIONS, *STATE_OPERATIONS, *EVENTS)
    )
    for left_out in [
        *(each for each in kinds if len(each) > 1),
        *([each] for each in reversed(steps)),
    ]:
        rest = ",".join(each for each in steps if each not in left_out)
        yield replace(result.options, faults=rest or "none", checks=checks)


def _command(options: Options) -> str:
    return (
        f"python -m sim --lives --seed {options.seed} --nodes {options.nodes} --releases {options.releases}"
        f" --faults {options.faults} --checks {options.checks}"
        + (f" --plant {options.plant}" if options.plant else "")
        + " --no-shrink"
    )


def _summary(counts: Mapping[str, int]) -> Iterator[str]:
    yield f"{counts.get('days', 0)} days; lives that met each stated limit:"
    for name in LIMITS:
        yield f"{counts.get(LIMIT + name, 0):9}  {name}"


def _as_json(result: Result, wall: dict[str, Any]) -> dict[str, Any]:
    return {
        "options": asdict(result.options),
        "steps": result.steps,
        "timeline": result.timeline,
        "counts": result.counts,
        "violations": [row._asdict() for row in result.violations],
        "again": _command(result.options),
        "wall": wall,
    }


def _as_text(result: Result, wall: dict[str, Any]) -> str:
    counts = ", ".join(f"{name} {number}" for name, number in result.counts.items())
    lines = [
        f"seed {result.options.seed}: {counts}",
        f"timeline {result.timeline}, {wall['seconds']} s on this machine",
    ]
    if result.violations or result.options.log:
        lines.append("story, in days and seconds:")
        lines += [
            f"{at_s // DAY_S:5.0f} {at_s % DAY_S:7.2f}  {text}" for at_s, text in result.story
        ]
    if result.violations:
        lines.append(f"{len(result.violations)} violations:")
        lines += [
            f"  {row.guarantee}: {row.device}: {row.text}"
            for row in result.violations[:VIOLATIONS_SHOWN]
        ]
        lines.append(f"repeat: {_command(result.options)}")
    return "\n".join(lines)


LIVES: Final = Simulator(
    simulate, _smaller, SHRINK_RUNS_MAX, MUST_HAPPEN, _as_text, _as_json, _summary
)
