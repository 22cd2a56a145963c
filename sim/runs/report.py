"""Formats the result of a run as text or JSON. In the JSON, only `wall` differs between runs with the same options."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

from sim.faults.fault_mix import kinds_of

if TYPE_CHECKING:
    from sim.runs.simulation import Options, Result

__all__ = ["as_json", "as_text", "command"]

FAULTS_SHOWN: Final = 25
VIOLATIONS_SHOWN: Final = 10


def command(options: Options) -> str:
    """Return the command line that repeats a run."""
    return (
        f"python -m sim --seed {options.seed} --nodes {options.nodes} --seconds {options.seconds:g}"
        f" --faults {options.faults or 'none'} --degree {options.degree} --rate {options.rate:g}"
        + (" --plain" if options.plain else "")
        + (f" --plant {options.plant}" if options.plant else "")
    )


def as_json(result: Result, wall: dict[str, Any]) -> dict[str, Any]:
    """Return a result as JSON."""
    cpu_seconds = max(wall["cpu_seconds"], 0.01)
    return {
        "options": asdict(result.options),
        "faults": kinds_of(result.mix),
        "mix": result.mix.as_dict(),
        "timeline": result.timeline,
        "figures": result.figures,
        "stable_ms": result.stable_ms,
        "counts": result.counts,
        "violations": [row._asdict() for row in result.violations],
        "again": command(result.options),
        "wall": wall | {"frames_per_cpu_s": round(result.figures["frames"] / cpu_seconds)},
    }


def as_text(result: Result, wall: dict[str, Any]) -> str:
    """Return a result as text; after a violation, with the faults that preceded it."""
    figures, kinds = result.figures, ", ".join(kinds_of(result.mix))
    lines = [
        f"seed {result.options.seed}: {result.options.nodes} devices, faults: {kinds or 'none'}",
        f"published {figures['published']}, acknowledged {figures['acknowledged']}",
        f"{figures['frames']} frames, converged after {figures['converged_ms']} ms",
        f"ms until a reliable message reached all: {result.stable_ms or 'none did'}",
        f"timeline {result.timeline}, {wall['seconds']} s on this machine",
    ]
    if result.violations:
        first_ms = result.violations[0].at_ms
        lines.append("faults before the first violation:")
        before = [row for row in result.log if row[0] <= first_ms]
        lines += [f"  {at_ms:>8} ms  {text}" for at_ms, text in before[-FAULTS_SHOWN:]]
        lines.append(f"{len(result.violations)} violations:")
        for row in result.violations[:VIOLATIONS_SHOWN]:
            lines.append(f"  {row.at_ms:>8} ms  {row.device}: {row.guarantee}: {row.text}")
        lines.append(f"repeat: {command(result.options)}")
    return "\n".join(lines)
