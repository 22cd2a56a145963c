"""One run of the closed loop. Beside each robot drives a twin that knows the truth, and that nobody sees."""

from __future__ import annotations

import asyncio
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from unittest.mock import patch

from flockmq.testing.virtual_time import virtual_clocks
from flockmq_agent.actions.commands.part import CommandsPart
from flockmq_agent.fleet.interest import floor_interest
from sim.faults.plants import planted
from sim.former_loop.checks.evidence import EvidenceChecks
from sim.former_loop.checks.liveness import LivenessChecks
from sim.former_loop.checks.objects import ObjectChecks
from sim.former_loop.checks.status import StatusChecks
from sim.former_loop.clock import ThreadlessLoop, now_s
from sim.former_loop.plan import draw_plan
from sim.former_loop.plants import PLANTS
from sim.former_loop.robot import STEP_S, Robot
from sim.former_loop.site import Site

if TYPE_CHECKING:
    from flockmq_agent.apps.hall.layout import Pose
    from sim.checkers.checker import Violation
    from sim.former_loop.ledger import ScanLog
    from sim.former_loop.plan import Plan
    from sim.former_loop.robot import ModelResult

__all__ = ["Moment", "Options", "Result", "simulate"]


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a run, as on the command line."""

    seed: int = 1
    seconds: float = 12.0
    faults: str = "swarm"
    plant: str = ""
    log: bool = False


class Moment(NamedTuple):
    """A robot at one step, for the story of a run."""

    at_s: float
    robot: Robot
    pose: Pose
    order_mps: float
    result: ModelResult | None
    why: str
    """Why the command has its fallback, in the words of its status."""


@dataclass(slots=True)
class Result:
    """What happened in a run."""

    options: Options
    plan: Plan
    violations: list[Violation]
    counts: dict[str, int]
    moments: list[Moment]
    scans: list[ScanLog]


def simulate(options: Options) -> Result:
    """Run one seed.

    Raises:
        ValueError: A fault or the planted bug is unknown.
    """
    if options.plant and options.plant not in PLANTS:
        raise ValueError(f"unknown bug {options.plant!r}; choose from {', '.join(PLANTS)}")
    plan, loop = draw_plan(options.seed, options.seconds, options.faults), ThreadlessLoop()
    with (
        tempfile.TemporaryDirectory() as folder,
        planted(PLANTS.get(options.plant)),
        # These halls are too small to be sampled, so every second one is made to.
        patch.object(
            floor_interest, "SMALL_SITE_MAX", floor_interest.SMALL_SITE_MAX * (options.seed % 2)
        ),
        virtual_clocks(loop),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        return runner.run(_run(options, plan, Path(folder)))


async def _run(options: Options, plan: Plan, folder: Path) -> Result:
    site = Site(plan, folder)
    asyncio.get_running_loop().set_exception_handler(
        lambda _, what: site.violate(
            "no-exception", "", f"{what['message']}: {what.get('exception')!r}"
        )
    )
    robots, twins = site.robots.values(), [Robot(each, plan.hall) for each in plan.robots]
    objects = {robot: ObjectChecks(site, robot) for robot in robots}
    checks = [each.on_step for each in objects.values()]
    for robot in robots:
        checks += EvidenceChecks(site, robot).on_step, LivenessChecks(site, robot).on_step
        checks.append(StatusChecks(site, robot).on_step)
    site.on_order = lambda robot: objects[robot].on_order()
    await site.start()
    moments = []
    async with asyncio.TaskGroup() as group:
        ends = [each for each in plan.faults if each.kind in {"death", "kill", "stop"}]
        interruptions = [group.create_task(site.interrupt(each)) for each in ends]
        for step in range(round(options.seconds / STEP_S)):
            await asyncio.sleep(step * STEP_S - now_s())
            for robot, twin in zip(robots, twins, strict=True):
                robot.step(is_connected=robot.plan.control == "lease" or robot.name in site.devices)
                twin.follow_truth([*plan.movers, *twins])
                twin.step()
                moments.append(_moment(site, robot))
            for check in checks:
                check()
        for task in interruptions:
            task.cancel()
    for device in site.devices.values():
        site.end(device)
    case = {(): "without faults", ("ghosts",): "with ghosts"}.get(
        tuple(plan.fault_kinds), "with faults"
    )
    site.counts[f"driven_mm: {case}"] = round(sum(each.driven_m for each in robots) * 1_000)
    site.counts[f"ideal_mm: {case}"] = round(sum(each.driven_m for each in twins) * 1_000)
    site.counts["reports withheld"] = site.links.withheld
    site.counts.update(f"fault: {kind}" for kind in plan.fault_kinds)
    return Result(
        options, plan, site.violations, dict(site.counts), moments, [*site.scans.values()]
    )


def _moment(site: Site, robot: Robot) -> Moment:
    at_s, device = now_s(), site.devices.get(robot.name)
    why = "" if device else "the device is down"
    if device and (commands := device.parts.find(CommandsPart)):
        why = commands._commands[0].status.why
    return Moment(at_s, robot, robot.pose(at_s), robot.order.speed_mps, robot.result, why)
