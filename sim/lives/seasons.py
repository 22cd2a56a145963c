"""Seasons: the lives of swarms in which no board has a real-time clock.

Each board boots with the time that it has last saved, so all clocks lag, each by its own amount, until some reach a
time server. This module has the ordinary events of such a life. The scripted days in `field_days.py` build on them.

A season has no readings, since their ages are unknown without any right clock, and no operators' commands.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from sim.lives.checker import FleetChecker
from sim.lives.fleet import DAY_S
from sim.lives.limits import limit_of
from sim.lives.nights import NIGHT_S, Night
from sim.lives.steps import HELD_S
from sim.lives.view import STAMPED_KINDS
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sim.lives.board import Board

__all__ = ["BREAKS_S", "SEASON_EVENTS", "SeasonStep", "draw_season", "is_season"]

SEASON_EVENTS: Final = "morning", "ntp"
"""Each is a method of `SeasonStep`."""
EVENTS: Final = "morning", "morning", "ntp", "ntp", "restart", "split"
WORK: Final = (
    "retain", "delete", "order", "count", "insert", "erase", "put", "unput", "clear", "tally", "reset", "report",
    "withdraw", "contest",
)  # fmt: skip
FIELD_DAYS_IN_SEASON: Final = 3
BREAKS_S: Final = 300, NIGHT_S, NIGHT_S, 3 * DAY_S
"""For how long a swarm is off: to change its batteries, for a night, or for a weekend."""
NTP_SHARE: Final = 0.25
"""The share of the boots during which a board reaches a time server."""
LINK_S: Final = 60.0
"""A life fails if boards in range do not hear each other for this long."""
EXCHANGE_S: Final = 3.0
"""The time for boards that hear each other to exchange what they have missed."""


def is_season(seed: int) -> bool:
    """Return whether a seed draws a season. Every fourth does, so a short sweep has some."""
    return seed % 4 == 1


def draw_season(seed: int, field_days: Sequence[str]) -> list[str]:
    """Return the names of a season's steps: the first scripted day and some others, with events and work between."""
    random, kinds = stream(seed, "season"), ["morning"]
    days = [field_days[0], *random.sample(field_days[1:], FIELD_DAYS_IN_SEASON)]
    for day in random.sample(days, len(days)):
        kinds += [day, *random.choices(WORK, k=3)]
        kinds += [random.choice(EVENTS), *random.choices(WORK, k=3)]
    return [f"{kind}.{number}" for number, kind in enumerate(kinds, 1)]


class SeasonStep(Night):
    """One step of a season. From the first such step on, no clock runs while its board is off."""

    async def run(self) -> None:
        """Take the step if it is possible, and pause."""
        if self._fleet.has_real_time_clocks:
            self._fleet.has_real_time_clocks = False
            # Otherwise the dates of the new certificates would tell a board that its clock lags.
            await self._fleet.pass_days(1)
        await super().run()

    async def _morning(self) -> None:
        """All boards boot after a break, some out of range and some with a time server. Their agents write at once.

        Lost writes are noted as soon as all have met, since the next power cut would excuse them.
        """
        await self._evening()
        await self._take_break(self._pick(BREAKS_S))
        for board in self._shuffled():
            if self._pick([True, False]):
                self._cut_off(board)
            actions = [self._start, self._retain, self._put, self._tally, self._insert]
            if self._random.random() < NTP_SHARE:
                actions.insert(self._pick([0, 1, len(actions)]), self._ntp)
            for action in actions:
                await action(board)
            await self._pause()
        await self._meet()
        fleet = self._fleet
        await fleet.wait(HELD_S)
        fleet.passing_findings += [
            each
            for each in FleetChecker(fleet).findings()
            if each.key.kind in STAMPED_KINDS and each.write and not limit_of(fleet, each)
        ]

    async def _ntp(self, board: Board | None = None) -> None:
        """A board reaches a time server. One that is off gets the time during its boot, before its device starts."""
        board = board or self._running()
        await board.switch_on()
        self._tell(f"{board.name} gets the time; its clock was {-board.clock_error_s:.0f} s behind")
        await self._fleet.set_clock(board, 0)

    # Parts of several steps.

    async def _gather(self) -> None:
        """Start the boards that are off, and let all meet."""
        for board in self._shuffled():
            if not board.is_running:
                await self._start(board)
        await self._meet()

    async def _meet(self) -> None:
        """Let the running boards link, and note any value that has overtaken its successor before a write hides it."""
        fleet = self._fleet
        await self._heal()
        async with asyncio.timeout(LINK_S):
            while not fleet.all_hear_each_other():
                await fleet.wait(0.5)
        await fleet.wait(EXCHANGE_S)
        fleet.passing_findings += FleetChecker(fleet).overtaken_writes()

    def _shuffled(self) -> list[Board]:
        return self._random.sample(self._fleet.boards, len(self._fleet.boards))
