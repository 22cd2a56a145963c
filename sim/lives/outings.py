"""Steps with moving obstacles: rovers leave and return, or the whole fleet restarts after many moves.

Each follows a check, so the fleet begins linked and with right clocks. The *scout* is the board whose agent reports.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from sim.lives.return_checker import PRESENT_S, Picture, ReturnChecker, Truth
from sim.lives.state_steps import StateStep
from sim.lives.steps import CHECK
from sim.lives.view import OBSTACLE_SPACING_M, Key
from sim.randomness import stream

if TYPE_CHECKING:
    from sim.lives.board import Board

__all__ = ["OUTINGS", "Outing", "with_outings"]

OUTINGS: Final = {"outing": 0.85, "traffic": 0.15}
"""The kinds of steps with their weights. Each is a method of `Outing`, and a life has one."""
CARTS: Final = 2
MOVE_S: Final = 0.2
AWAY_S: Final = 8, 8, 14, 25
"""Longer than the time-out of a link, and shorter than the lifetime of an event."""
LINK_S: Final = 40.0
"""The time by which a rover must have a link again: more than the longest pause between two attempts."""
TRAFFIC_MOVES: Final = 1_200
"""More than the events that a disk keeps in their order."""
MOVING_TTL_S: Final = 60
RESTING_TTL_S: Final = 3_600


def with_outings(steps: list[str], seed: int) -> list[str]:
    """Return the steps of a life with one of these after one of its checks."""
    random = stream(seed, "outings")
    place = random.choice([at for at, each in enumerate(steps, 1) if each.startswith(CHECK)])
    (kind,) = random.choices(list(OUTINGS), list(OUTINGS.values()))
    return [*steps[:place], f"{kind}.0", *steps[place:]]


class Outing(StateStep):
    """One step with moving obstacles."""

    _scout: Board
    _truth: Truth
    _numbers: dict[str, int]
    """By obstacle: the number that gives its x."""

    async def _outing(self) -> None:
        """One or two rovers are out of range or switched off, while obstacles come, move and go."""
        fleet, away_s = self._fleet, self._pick(AWAY_S)
        self._choose_scout()
        rovers = [self._running(but=self._scout) for _ in range(self._pick([1, 2]))]
        rovers = list(dict.fromkeys(rovers))
        await self._drive(1, "dog")
        await self._leave(rovers)
        carried = dict(self._truth.places) if any(each.is_running for each in rovers) else {}
        await self._place("hole", RESTING_TTL_S)
        await self._drive(away_s / 2, "dog", "walker", "van")
        await self._take_away("dog", "walker")
        await self._drive(away_s / 2)

        checkers = [await self._return(each, carried) for each in rovers]
        until_s = fleet.ledger.now() + LINK_S
        while fleet.ledger.now() < min(until_s, max(each.first_event_s for each in checkers)):
            await self._drive(1)
        await self._drive(2 * PRESENT_S)
        for checker in checkers:
            checker.close()
        await self._take_away("van", *(f"cart-{number}" for number in range(CARTS)))

    async def _traffic(self) -> None:
        """An obstacle rests while another moves very often. Then all boards restart together."""
        self._choose_scout()
        await self._place("hole", RESTING_TTL_S)
        for _ in range(TRAFFIC_MOVES):
            await self._place("cart", MOVING_TTL_S)
        await self._take_away("cart")
        await self._fleet.wait(10)  # the scout learns that its neighbours have the events
        for each in (boards := self._fleet.running):
            await self._end(each)
        for each in boards:
            await self._start(each)

    async def _leave(self, rovers: list[Board]) -> None:
        self._cut_off(*rovers)
        for each in rovers:
            if self._pick([True, False]):
                await self._end(each)

    async def _return(self, rover: Board, carried: Picture) -> ReturnChecker:
        """Bring a rover back. `carried` is the old picture, if one of the absent rovers has kept running."""
        self._tell(f"{rover.name} is in range again")
        self._fleet.heal(rover)
        if restarts := not rover.is_running:
            await self._start(rover)
        return ReturnChecker(self._fleet, rover, self._truth, carried if restarts else {})

    # The scout's agent.

    def _choose_scout(self) -> None:
        self._scout = self._with_operations()
        self._truth, self._numbers = Truth(self._scout.name), {}

    async def _drive(self, seconds: float, *others: str) -> None:
        """Move the carts and some other obstacles. Their events may share a bundle."""
        moving = [*others, *(f"cart-{number}" for number in range(CARTS))]
        for _ in range(round(seconds / MOVE_S)):
            await asyncio.gather(*(self._place(each, MOVING_TTL_S) for each in moving))
            await asyncio.sleep(MOVE_S)
        await self._fleet.wait(0)

    async def _place(self, name: str, ttl_s: int) -> None:
        """Report an obstacle, or move it. The history has only its first report."""
        scout, obstacle = self._scout, self._id_of(name)
        if obstacle not in self._numbers:
            number = self._numbers[obstacle] = self._fleet.next_number()
            key = Key("obstacle", f"{scout.name}/{obstacle}")
            scout.holdings[self._record(scout, key, number, ttl_s=ttl_s)] = 0
        x_m = self._numbers[obstacle] * OBSTACLE_SPACING_M
        y_m = (self._truth.places.get(obstacle) or 0) + 0.125
        self._truth.note(obstacle, y_m, self._fleet.ledger.now())
        await scout.process.spawn(
            scout.device.report_obstacle(obstacle, "rock", x_m, y_m, ttl_s=ttl_s)
        )

    async def _take_away(self, *names: str) -> None:
        scout = self._scout
        for obstacle in map(self._id_of, names):
            self._truth.note(obstacle, None, self._fleet.ledger.now())
            await scout.process.spawn(scout.device.remove_obstacle(obstacle))
            key = Key("obstacle", f"{scout.name}/{obstacle}")
            scout.holdings[self._record(scout, key, None)] = 0

    def _id_of(self, name: str) -> str:
        return f"{name}-of-{self._name.replace('.', '-')}"
