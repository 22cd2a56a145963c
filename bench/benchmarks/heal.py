"""`heal`: splits ten devices into two halves that go on publishing and deleting, then reconnects them.

Each side publishes a burst of 100 reliable updates every 100 ms, from its devices in turn, and deletes 100 retained
values. A device has converged when it has received every update of both sides and holds exactly the retained topics
that were not deleted.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from bench.common.processes import Processes
from bench.common.progress import note_position
from bench.common.result import BenchResult
from bench.fleets.device_fleet import start_fleet
from bench.fleets.requests import ask_all

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["run"]

DEVICES: Final = 10
HALF: Final = DEVICES // 2
SIZE_BYTES: Final = 120
HEAL_AHEAD_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class HealPlan:
    """The number of messages that each side of the partition publishes and deletes."""

    bursts: int = 100
    burst: int = 100
    every_s: float = 0.1
    deletes: int = 100
    settle_s: float = 60.0

    @property
    def updates(self) -> int:
        """Number of updates of one side."""
        return self.bursts * self.burst

    def topics(self, side: int) -> list[str]:
        """Return the retained topics of one side; half of them are deleted during the split."""
        return [f"keep/{side}/{number}" for number in range(2 * self.deletes)]


QUICK: Final = HealPlan(bursts=5, burst=20, every_s=0.05, deletes=5)


def edges() -> list[tuple[int, int]]:
    """Return a ring in which each device is also linked to the one after the next."""
    return [(n, (n + step) % DEVICES) for n in range(DEVICES) for step in (1, 2)]


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Split and heal the fleet."""
    del only  # one system
    plan = QUICK if quick else HealPlan()
    result = BenchResult("heal")
    async with Processes() as processes:
        await _heal(processes, plan, result)
    return result


async def _heal(processes: Processes, plan: HealPlan, result: BenchResult) -> None:
    fleet = await start_fleet(processes, DEVICES, edges())
    sides = fleet[:HALF], fleet[HALF:]
    everything = plan.topics(0) + plan.topics(1)
    for side, members in enumerate(sides):
        await members[0].ask("retain", topics=plan.topics(side), delete=False)
    await ask_all(fleet, "wait_for", deliveries=0, retained=everything, within_s=plan.settle_s)
    before = await ask_all(fleet, "links")
    for side, members in enumerate(sides):
        others = [f"d{n}" for n in range(DEVICES) if (n < HALF) is bool(side)]
        await asyncio.gather(*(member.ask("block_neighbours", peers=others) for member in members))

    note_position("part", 1, 2, "split")
    await asyncio.gather(*(_run_side(fleet, side, plan) for side in (0, 1)))
    at_cut = await ask_all(fleet, "links")
    missing = sum(at_cut[n]["log_bytes"] - before[n]["log_bytes"] for n in range(DEVICES))

    note_position("part", 2, 2, "healing")
    healed_ns = time.monotonic_ns() + int(HEAL_AHEAD_S * 1e9)
    kept = plan.topics(0)[plan.deletes :] + plan.topics(1)[plan.deletes :]
    await ask_all(fleet, "unblock_neighbours", at_ns=healed_ns)
    done = await ask_all(
        fleet, "wait_for", deliveries=2 * plan.updates, retained=kept, within_s=plan.settle_s
    )
    after = await ask_all(fleet, "links")
    deliveries = await ask_all(fleet, "deliveries")
    converged_ms = (max(one["at_ns"] for one in done) - healed_ns) / 1e6
    lost = sum(2 * plan.updates - len(set(one)) for one in deliveries)
    twice = sum(len(one) - len(set(one)) for one in deliveries)
    over = _carried(at_cut, after) / missing
    result.add(
        "flockmq",
        updates=2 * plan.updates,
        lost=lost,
        twice=twice,
        converged_ms=converged_ms,
        bytes_over_missing=over,
        missing_bytes=missing,
    )
    result.ratios |= {"converged_ms": converged_ms, "bytes_over_missing": over}
    if lost or twice or not all(one["done"] for one in done):
        behind = sum(not one["done"] for one in done)
        result.problems.append(
            f"{lost} updates lost, {twice} twice, {behind} devices not converged"
        )


async def _run_side(fleet: list[RoleProcess], side: int, plan: HealPlan) -> None:
    """Publish and delete on one side of the split, and wait until its devices agree."""
    members = fleet[side * HALF : (side + 1) * HALF]
    at_ns = time.monotonic_ns() + int(HEAL_AHEAD_S * 1e9)
    first = side * plan.updates
    each = plan.bursts // HALF
    publishing = [
        member.ask(
            "publish",
            topic=f"bench/{side}/{number}",
            first=first + number * each * plan.burst,
            turns=each,
            burst=plan.burst,
            size_bytes=SIZE_BYTES,
            at_ns=at_ns + int(number * plan.every_s * 1e9),
            every_s=plan.every_s * HALF,
        )
        for number, member in enumerate(members)
    ]
    await asyncio.gather(*publishing)
    await members[-1].ask("retain", topics=plan.topics(side)[: plan.deletes], delete=True)
    kept = plan.topics(side)[plan.deletes :] + plan.topics(1 - side)
    await asyncio.gather(
        *(
            member.ask("wait_for", deliveries=plan.updates, retained=kept, within_s=plan.settle_s)
            for member in members
        )
    )


def _carried(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> int:
    """Return the bytes on all links since the split ended; a new link counts from its beginning."""
    total = 0
    for earlier, later in zip(before, after, strict=True):
        for peer, sent in later["bytes_out"].items():
            known = earlier["bytes_out"].get(peer, 0)
            total += sent - known if sent >= known else sent
    return total
