"""Formats a run of the closed loop: what was checked and excused and, after a violation, its story."""

from __future__ import annotations

import math
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.world.floor.geometry import from_pose

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from sim.former_loop.plan import Plan
    from sim.former_loop.simulation import Options, Result

__all__ = ["as_json", "as_text", "summary"]

STORY_S: Final = 1.5
"""How much of the time before the first violation is told."""


def summary(counts: Mapping[str, int]) -> Iterator[str]:
    """Yield how often each check had something to demand, each excuse, and the distance driven."""
    for name, number in sorted(counts.items()):
        if name.startswith(("checked", "excused", "not judged", "violated")):
            yield f"{number:9}  {name}"
    if limits := sum(counts.get(f"checked: {each}", 0) for each in ("detected", "bodies", "held")):
        yield f"mean tolerance of an object's distance: {counts['tolerance_mm'] / limits / 1_000:.2f} m"
    for case in ("without faults", "with ghosts", "with faults"):
        if ideal_mm := counts.get(f"ideal_mm: {case}"):
            share = counts[f"driven_mm: {case}"] / ideal_mm
            yield f"distance {case}: {share:.3f} of the {ideal_mm / 1_000:.0f} m of robots that know the truth"


def as_json(result: Result, wall: dict[str, Any]) -> dict[str, Any]:
    """Return a result as JSON."""
    return {
        "options": asdict(result.options),
        "faults": result.plan.fault_kinds,
        "counts": result.counts,
        "violations": [row._asdict() for row in result.violations],
        "again": _command(result.options),
        "wall": wall,
    }


def as_text(result: Result, wall: dict[str, Any]) -> str:
    """Return a result as text."""
    lines = [*_installation(result.plan), *summary(result.counts)]
    lines.append(f"{wall['seconds']} s on this machine")
    if result.violations or result.options.log:
        lines.append("story, in seconds:")
        lines += [f"  {at_s:6.2f}  {text}" for at_s, text in sorted(_story(result))]
    if result.violations:
        lines.append("the first violation of each check:")
        for row in result.violations:
            lines.append(f"  {row.at_ms / 1_000:6.2f}  {row.guarantee}: {row.device}: {row.text}")
        lines.append(f"repeat: {_command(result.options)}")
    return "\n".join(lines)


def _command(options: Options) -> str:
    plant = f" --plant {options.plant}" if options.plant else ""
    return f"python -m sim --loop --seed {options.seed} --seconds {options.seconds:g} --faults {options.faults}{plant}"


def _installation(plan: Plan) -> Iterator[str]:
    yield (
        f"seed {plan.seed}: {len(plan.hall.shelves)} shelves, {'with' if plan.has_guards else 'without'} guards, "
        f"links of {plan.delay_s * 1_000:g} ms, faults: {', '.join(plan.fault_kinds) or 'none'}"
    )
    for each in plan.observers:
        view = f"{each.coverage} view of {each.range_m:g} m and {each.view_deg:g} degrees"
        yield (
            f"  {each.device}: {'camera' if each.is_camera else f'program with ids {each.ids}'}, "
            f"{f'above {_numbers(each.tile)}' if each.tile else view}, {1 / each.period_s:g} Hz, "
            f"{each.latency_s:g} s late, noise {each.noise_m:g} m, misses {each.miss_share:.0%}, "
            f"reports {'+'.join(filter(each.reports, each.kinds))}"
        )
    for robot in plan.robots:
        guards = ", safe" * robot.is_safe + ", watched" * robot.is_watched
        guards += "".join(f", requires {name}" for name in robot.requires)
        yield (
            f"  {robot.device}: obeys a {robot.control} for {'+'.join(robot.kinds)} in {robot.view_deg:g} degrees, "
            f"poses at {1 / robot.pose_period_s:g} Hz, evidence of up to {robot.age_max_s:g} s{guards}"
        )
    for fault in plan.faults:
        yield f"  {fault.kind} of {fault.device} from {fault.from_s:.2f} to {fault.to_s:.2f} s"


def _story(result: Result) -> Iterator[tuple[float, str]]:
    """Yield the scans and the robots' steps: all with `--log`, else those that led to the first violation."""
    from_s, to_s, device = 0.0, math.inf, ""
    if not result.options.log:
        first = result.violations[0]
        from_s, to_s, device = (
            first.at_ms / 1_000 - STORY_S,
            first.at_ms / 1_000 + 0.05,
            first.device,
        )
    for log in result.scans:
        for scan in log.scans:
            if from_s <= scan.at_s <= to_s:
                found = ", ".join(
                    f"{each.thing.name if each.thing else 'a ghost'} {_numbers(each.place)}"
                    for each in scan.detections
                )
                usable = "" if scan.stated else ", in an unusable scan"
                yield scan.at_s, f"{log.device} detects {found or 'nothing'}{usable}"
    for at_s, robot, pose, order_mps, decision, why in result.moments:
        if from_s <= at_s <= to_s and device in {"", robot.name}:
            text = f"{robot.name} at {_numbers(pose)} is told {order_mps:.2f} m/s"
            if decision:
                near = (from_pose(robot.pose(decision.decided_s), *each) for each in decision.near)
                text += f"; its model saw {' '.join(map(_numbers, near)) or 'nothing'}"
            yield at_s, f"{text}; {why}" if why else text


def _numbers(numbers: Iterable[float]) -> str:
    return f"({', '.join(f'{each:.2f}' for each in numbers)})"
