"""Formats a run of whole devices: what took part and, after a violation, its story."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from sim.devices.checks import WORKERS
from sim.devices.roles import JOBS, ROLES
from sim.devices.simulation import REPEATS
from sim.runs.report import VIOLATIONS_SHOWN

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sim.devices.simulation import Options, Result

__all__ = ["as_json", "as_text", "command", "summary"]


def command(options: Options) -> str:
    """Return the command line that repeats a run."""
    return (
        f"python -m sim --devices --seed {options.seed} --nodes {options.nodes} --seconds {options.seconds:g}"
        f" --faults {options.faults} --clients {options.clients} --checks {options.checks}"
        + (f" --plant {options.plant}" if options.plant else "")
        + " --no-shrink"
    )


def summary(counts: Mapping[str, int]) -> Iterator[str]:
    """Yield the repeats of a sweep by their excuse."""
    repeats = {
        name.removeprefix(REPEATS): n for name, n in counts.items() if name.startswith(REPEATS)
    }
    yield f"{sum(repeats.values())} repeats in {counts.get('received', 0)} first deliveries"
    for reason, number in sorted(repeats.items()):
        yield f"{number:9}  {reason}"


def as_json(result: Result, wall: dict[str, Any]) -> dict[str, Any]:
    """Return a result as JSON."""
    return {
        "options": asdict(result.options),
        "faults": [fault.name for fault in result.faults],
        "clients": result.clients,
        "timeline": result.timeline,
        "counts": result.counts,
        "violations": [row._asdict() for row in result.violations],
        "again": command(result.options),
        "wall": wall,
    }


def as_text(result: Result, wall: dict[str, Any]) -> str:
    """Return a result as text. The story has the faults, the devices' log, and the clients that violations name."""
    options, shape = result.options, "in a ring" if result.is_ring else "all linked"
    shape += "".join(f", {name} is a gateway" for name in result.gateways)
    shape += "".join(f", {name} begins with {each}" for name, each in result.releases.items())
    lines = [
        f"seed {options.seed}: {options.nodes} devices, {shape}; clients: {', '.join(result.clients)}",
        ", ".join(f"{name} {number}" for name, number in result.counts.items()),
        f"timeline {result.timeline}, {wall['seconds']} s on this machine",
    ]
    shown = result.violations[:VIOLATIONS_SHOWN]
    if shown or options.log:
        named = {row.device for row in shown}
        if WORKERS in named:
            named |= {name for name, role in ROLES.items() if JOBS in role.filters}
        tells_all = options.log or not named & set(ROLES)
        lines.append("story, in seconds:")
        lines += [
            f"  {at_s:7.2f}  {f'{client} ' if client else ''}{text}"
            for at_s, client, text in result.story
            if tells_all or not client or client in named
        ]
    if shown:
        lines.append(f"{len(result.violations)} violations:")
        for row in shown:
            text = row.text.replace("\n", "\n" + 13 * " ")
            lines.append(f"  {row.at_ms / 1000:7.2f}  {row.guarantee}: {row.device}: {text}")
        lines.append(f"repeat: {command(options)}")
    return "\n".join(lines)
