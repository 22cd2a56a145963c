"""Scores one run of the team on virtual time, from the simulator's truth alone."""

from __future__ import annotations

import asyncio
import math
import random
from typing import TYPE_CHECKING, Any, Final

from bench.rovers.workload import name_of
from bench.team.folder import STEP_S
from bench.team.rover import SIMULATOR

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

__all__ = ["ROVERS", "free_points", "new_yard", "score"]

ROVERS: Final = tuple(map(name_of, range(4)))
TIMED_SHARE: Final = 0.9
"""The rate is taken until this share of the pieces is collected. The time of the very last ones is mostly luck."""
IDLE_S: Final = 5.0
"""The team has finished when no rover has moved or picked for this long."""
DOCKED_M: Final = 0.7


def new_yard(seed: int) -> Any:
    """Return a yard whose clock is the event loop's."""
    return SIMULATOR.Yard(seed, asyncio.get_running_loop().time(), say=lambda _: None)


def free_points(spacing_m: float) -> list[complex]:
    """Return the centres of a grid's cells that are within the walls, and in no rock."""
    count = math.ceil(max(map(abs, SIMULATOR.WALLS)) / spacing_m)
    steps = [(at + 0.5) * spacing_m for at in range(-count, count)]
    return [place for x in steps for y in steps if SIMULATOR.is_free(place := complex(x, y))]


async def score(
    yard: Any, rovers: Mapping[str, Callable[[], Awaitable[object]]], seed: int, seconds: float
) -> dict[str, float]:
    """Run the rovers until they have finished, or for so many seconds, and return the figures.

    Each rover's steps have their own phase. The rover whose battery is low is switched off at the dock.
    """
    now_s, chance = asyncio.get_running_loop().time, random.Random(seed)

    async def run(name: str) -> None:
        await asyncio.sleep(chance.uniform(0, STEP_S))
        await rovers[name]()

    began_s = busy_s = now_s()
    points = unseen = free_points(0.5)
    async with asyncio.TaskGroup() as group:
        tasks = {name: group.create_task(run(name)) for name in rovers}
        while now_s() < min(began_s + seconds, busy_s + IDLE_S):
            await asyncio.sleep(STEP_S)
            for name, body in yard.bodies.items():
                if body.speed_mps or body.turn_radps or body.picks_until_s > now_s():
                    busy_s = now_s()
                    view = body.place, body.heading_rad
                    unseen = [each for each in unseen if not SIMULATOR.is_visible(*view, each)]
                is_docked = body.is_battery_low and abs(body.place - SIMULATOR.DOCK) < DOCKED_M
                if is_docked and name in tasks:
                    tasks.pop(name).cancel()
        for task in tasks.values():
            task.cancel()
    timed = math.ceil(TIMED_SHARE * SIMULATOR.PIECES)
    picks_s = yard.picks_s[:timed]
    until_s = picks_s[-1] if len(picks_s) == timed else now_s()
    return {
        "pieces_per_min": 60 * len(picks_s) / (until_s - began_s),
        "avoidable_wasted_picks": yard.wasted_picks - sum(each.is_tried for each in yard.things),
        "never_collected": len(yard.litter()),
        "driven_m": sum(body.driven_m for body in yard.bodies.values()),
        "finished_s": busy_s - began_s,
        "unseen_percent": 100 * len(unseen) / len(points),
        "bumps": yard.bumps,
    }
