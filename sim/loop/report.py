"""Formats a run of the closed loop: its installation, its figures and, after a violation, its story."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

from sim.loop.story import numbers

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sim.loop.plan import Plan
    from sim.loop.simulation import Result

__all__ = ["as_json", "as_text", "summary"]

VIOLATIONS_SHOWN: Final = 12


def summary(counts: Mapping[str, int]) -> Iterator[str]:
    """Yield how often each question was asked and answered with yes, the distance driven, and what it has cost."""
    for name, number in sorted(counts.items()):
        if name.startswith(("asked", "releases", "violated")):
            yield f"{number:9}  {name}"
    if not (robot_s := counts.get("robot_ms", 0) / 1_000):
        return
    yield f"{counts.get('contacts', 0):9}  contacts above the fallback, also with those who were not told in time"
    for case in ("without faults", "with faults"):
        if ideal_mm := counts.get(f"ideal_mm: {case}"):
            share = counts[f"driven_mm: {case}"] / ideal_mm
            yield f"distance {case}: {share:.3f} of the {ideal_mm / 1_000:.0f} m of robots that know the truth"
    crawling = counts.get("crawling_ms", 0) / counts["robot_ms"]
    yield f"{robot_s / 3_600:.2f} robot hours, {crawling:.1%} of them at the fallback or less on a free way"
    yield (
        f"{robot_s / counts['cpu_us'] * 1e6:.0f} robot seconds per CPU second; the devices and their event loop take "
        f"{1 - counts['cpu_own_us'] / counts['cpu_us']:.0%}, and truth, sensors and checkers the rest"
    )


def as_json(result: Result, wall: dict[str, Any]) -> dict[str, Any]:
    """Return a result as JSON."""
    return {
        "options": asdict(result.options),
        "faults": result.plan.fault_kinds,
        "counts": result.counts,
        "violations": [row._asdict() for row in result.violations],
        "again": _command(result),
        "wall": wall,
    }


def as_text(result: Result, _wall: dict[str, Any]) -> str:
    """Return a result as text."""
    lines = [*_installation(result.plan), *summary(result.counts)]
    if result.story:
        lines.append("story, in seconds:")
        lines += [f"  {at_s:6.2f}  {text}" for at_s, text in sorted(set(result.story))]
    for row in result.violations[:VIOLATIONS_SHOWN]:
        at_s = row.at_ms / 1_000
        lines.append(
            f"seed {result.plan.seed} at {at_s:.1f} s: {row.guarantee}: {row.device}: {row.text}"
        )
    if result.violations:
        lines.append(f"repeat: {_command(result)}")
    return "\n".join(lines)


def _command(result: Result) -> str:
    """Return the command for the same run. A shorter one has the same plan, but need not take the same course."""
    options = result.options
    plant = f" --plant {options.plant}" if options.plant else ""
    return f"python -m sim --loop --seed {options.seed} --seconds {options.seconds:g} --faults {options.faults}{plant}"


def _installation(plan: Plan) -> Iterator[str]:
    yield f"seed {plan.seed}: links of {plan.delay_s * 1_000:g} ms, faults: {', '.join(plan.fault_kinds) or 'none'}"
    yield f"  walls {numbers(plan.hall.walls)}, shelves {' '.join(map(numbers, plan.hall.shelves)) or 'none'}"
    for each in plan.observers:
        view = f"{each.range_m:g} m and {each.view_deg:g} degrees, {each.ahead_m:g} m ahead"
        yield (
            f"  {each.device}: {'camera' if each.is_camera else f'program with ids {each.ids}'}, "
            f"{f'above {numbers(each.tile)}' if each.tile else view}, {1 / each.period_s:g} Hz, "
            f"{each.latency_s:g} s late, noise {each.noise_m:g} m, misses {each.miss_share:.0%}, "
            f"reports {'+'.join(each.kinds)}{f', but never {each.overlooks}' if each.overlooks else ''}"
        )
    for robot in plan.robots:
        yield (
            f"  {robot.device}: poses at {1 / robot.pose_period_s:g} Hz, sources need {robot.needed_age_s:g} s"
            f"{', obeys at the gateway' if robot.is_remote else ''}"
            f"{f', stops for the zone {numbers(robot.zone)}' if robot.zone else ''}"
        )
    if plan.dead_spot:
        yield f"  dead spot {numbers(plan.dead_spot)}"
    for (kind, device), faults in plan.faults.items():
        yield f"  {kind} of {device}: {', '.join(f'{each.from_s:.1f} to {each.to_s:.1f} s' for each in faults)}"
