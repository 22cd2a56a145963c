"""A step in which the boards are switched off one after another, and start in another order in the morning.

Each board works until its turn, so the last ones write what the first ones miss. The night empties all memories.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sim.lives.fleet import DAY_S
from sim.lives.state_steps import StateStep

if TYPE_CHECKING:
    from sim.lives.board import Board

__all__ = ["NIGHT", "NIGHT_S", "Night"]

NIGHT: Final = "night"
NIGHT_S: Final = 14 * 3_600
OVERTIME_S: Final = 0, 600, 7_200
"""For how much longer the remaining boards may work after one was switched off."""
DIGEST_S: Final = 6.0
"""The time for a board to learn that its neighbours have its messages."""


class Night(StateStep):
    """One evening, night and morning."""

    async def _night(self) -> None:
        boards = self._fleet.running
        await self._evening()
        await self._take_break(NIGHT_S)
        for board in self._random.sample(boards, len(boards)):
            await self._start(board)
            await self._pause()

    async def _evening(self) -> None:
        """Switch the boards off in turn. The last but one sends more than a disk keeps for devices that are present."""
        fleet = self._fleet
        for board in self._random.sample(fleet.running, len(fleet.running)):
            for work in self.send_order, self._retain, self._put:
                await work(board)
            if len(fleet.running) == 2:
                await self._send_reports(board)
            await fleet.wait(DIGEST_S)
            await self._switch_off(board)
            fleet.skip_days(self._pick(OVERTIME_S) / DAY_S)
            await self._pause()

    async def _take_break(self, seconds: float) -> None:
        """Switch all boards off, and let time pass."""
        for board in self._fleet.running:
            await self._switch_off(board)
        self._tell(f"all are off for {seconds} s")
        self._fleet.skip_days(seconds / DAY_S)

    async def _switch_off(self, board: Board) -> None:
        how = self._pick(["stop", "power"])
        self._tell(f"{board.name} is switched off ({how})")
        await board.end(how, switches_off=True)
