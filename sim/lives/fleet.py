"""The boards of a life, with their network, their authority and their calendar."""

from __future__ import annotations

import asyncio
import logging
from contextlib import ExitStack
from itertools import count, permutations
from math import isqrt
from typing import TYPE_CHECKING, Final, TypeVar, cast

from sim.devices.disk import folder_for_disks, simulated_disks
from sim.devices.ledger import Ledger
from sim.devices.logs import LogRecorder
from sim.devices.machines import Machine, running
from sim.devices.releases import PRESENT, release
from sim.devices.tcp import Network
from sim.lives.board import Board
from sim.lives.history import History
from sim.lives.office import Office
from sim.lives.system import simulated_system

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path

    from sim.devices.disk import Disk
    from sim.devices.machines import MachineLoop
    from sim.devices.releases import Release
    from sim.lives.finding import Finding
    from sim.lives.programs import OrderReader
    from sim.lives.write import Write

__all__ = ["DAY_S", "TEN_DAYS_S", "Fleet", "run_fleet"]

T = TypeVar("T")

DAY_S: Final = 86_400
TEN_DAYS_S: Final = 10 * DAY_S
ALL_LINKED_MAX: Final = 8
STEP_DAYS: Final = 7
"""The most days that pass in one step. After a longer one, a device that runs could take itself for long absent."""
AWAKE_S: Final = 1.5
"""How long the devices run between two steps: enough to link again, and for their housekeeping."""
CLOCK_READ_S: Final = 1.1
"""A device reads its clock once a second."""


class Fleet:
    """A fleet, which begins without boards.

    Args:
        folder: An empty folder for all disks.
        seed: Decides all that is random below the devices.
        releases: The releases that boards may run.
        tags: As in `[tls]`; empty for a fleet without identities.
        log_level: From which level on the story has the devices' log.
        cleanup: Is closed after all processes have ended.
    """

    def __init__(
        self,
        folder: Path,
        seed: int,
        releases: Sequence[Release],
        *,
        tags: str,
        log_level: int,
        cleanup: ExitStack,
    ) -> None:
        self.folder, self.releases, self.tags, self.cleanup = folder, releases, tags, cleanup
        self.ledger, self.history, self.network = Ledger(), History(), Network(seed)
        self.next_number = count(1).__next__
        self.boards: list[Board] = []
        self.all_boards: list[Board] = []
        """Also those that have left."""
        self.shelved: list[Board] = []
        """The boards that stay off until the last check."""
        self.retired: dict[str, Write] = {}
        """By name: the removal of a device."""
        self.removed_starts: dict[str, int] = {}
        """By name: the incarnation in the status that its removal has deleted; 0 if there was none."""
        self.readers: list[tuple[str, OrderReader]] = []
        """All readers that there ever were, each with its board."""
        self.has_rule = False
        """Whether boards start with DOOR_RULE."""
        self.has_real_time_clocks = True
        """Whether a right clock goes on while its board is off."""
        self.wrong_clocks = 0
        """How often a clock was set wrong."""
        self.passing_findings: list[Finding] = []
        """What was wrong for a moment during a step. The next check reports it, and no limit excuses it."""
        self._seed = seed
        self._disks: dict[str, Disk] = {}
        self._parts: dict[str, int] = {}
        """By board: its part of a split network. The others are in the main part."""
        used = {release(PRESENT), *releases}
        cleanup.enter_context(simulated_system(self.network, used, seed))
        cleanup.enter_context(simulated_disks(self._disks, used))
        cleanup.enter_context(LogRecorder(self.ledger, folder).installed(log_level))
        self.office = Office(folder / "authority", has_identities=bool(tags))

    @property
    def running(self) -> list[Board]:
        """The boards that run."""
        return [each for each in self.boards if each.is_running]

    def add(self, name: str, code: Release, *, is_leaf: bool) -> Board:
        """Add a board with a new identity, without starting it."""
        machine = Machine(name, f"192.0.2.{len(self._disks) + 1}", self._seed)
        board = Board(self, machine, code, is_leaf=is_leaf)
        self._disks[name] = board.disk
        self.boards.append(board)
        self.all_boards.append(board)
        self.office.issue(name, board.identity)
        self._cut()
        return board

    def neighbours_of(self, board: Board) -> list[Board]:
        """Return the boards that a board dials: all others, or in a large fleet four, as on a torus."""
        boards, at = self.boards, self.boards.index(board)
        if len(boards) <= ALL_LINKED_MAX:
            return [each for each in boards if each is not board]
        row = isqrt(len(boards))
        return [boards[(at + step) % len(boards)] for step in (-row, -1, 1, row)]

    def split(self, *boards: Board) -> None:
        """Cut these boards off from all others."""
        self._parts |= dict.fromkeys((each.name for each in boards), self.next_number())
        self.history.settled_alerts = {}
        self._cut()

    def cut_link(self, one: Board, other: Board) -> None:
        """Put two boards out of each other's range, until the network next splits or heals."""
        self.network.cuts[one.name, other.name] = self.network.cuts[other.name, one.name] = True

    def heal(self, *boards: Board) -> None:
        """Bring these boards back to the main part of the network."""
        for each in boards:
            self._parts.pop(each.name, None)
        self._cut()

    async def wait(self, seconds: float) -> None:
        """Let the devices run, and then note what they show."""
        await asyncio.sleep(seconds)
        for each in self.running:
            each.observe()
            self._note_meetings(each, seconds)

    def all_hear_each_other(self) -> bool:
        """Return whether each running board has all the others alive."""
        names = {each.name for each in self.running}
        return all(each.hears() >= names - {each.name} for each in self.running)

    async def set_clock(self, board: Board, error_s: int) -> None:
        """Set a board's clock ahead or back, and wait until its device has read it."""
        if board.is_running:
            board.clock.correction = board.wrong_time()
        board.machine.wall_offset_ns = error_s * 10**9
        board.can_notice_lag = not board.is_running
        if error_s < 0 and board.is_running:
            board.clock.setbacks.append(board.wrong_time())
        self.wrong_clocks += bool(error_s)
        if not error_s:
            board.clock.note_right_time()
        if board.is_running:
            await self.wait(CLOCK_READ_S)
            if board.clock.dated_boot and not error_s:
                board.clock.corrected_boots.append(board.clock.dated_boot)

    async def set_clocks_right(self) -> None:
        """Synchronise all clocks."""
        for each in self.boards:
            if each.clock_error_s:
                await self.set_clock(each, 0)

    async def pass_days(self, days: int) -> None:
        """Let days pass, in which the devices run only for moments."""
        for left in range(days, 0, -STEP_DAYS):
            await self.wait(AWAKE_S)
            self.skip_days(min(left, STEP_DAYS))
        await self.wait(AWAKE_S)

    def skip_days(self, days: float) -> None:
        """Let days pass in one step."""
        cast("MachineLoop", self.network.loop).skip(days * DAY_S)

    def _note_meetings(self, board: Board, seconds: float) -> None:
        """Note which others a running board has been able to reach in the last seconds."""
        now_s, others = self.ledger.now(), (each.name for each in self.running if each is not board)
        reached = [each for each in others if not self.network.cuts[board.name, each]]
        for name in reached:
            if now_s - board.met_s.get(name, 0) > TEN_DAYS_S:
                board.reunited_s[name] = now_s
            board.met_s[name] = now_s
        if board.clock_error_s < 0:
            linked = board.hears().intersection(reached)
            board.has_heard_time |= any(
                other.name in linked and other.has_had_right_time() for other in self.running
            )
        if reached:
            board.in_reach_s += seconds

    def _cut(self) -> None:
        for one, other in permutations(self._disks, 2):
            self.network.cuts[one, other] = self._parts.get(one) != self._parts.get(other)


def run_fleet(
    story: Callable[[Fleet], Awaitable[T]],
    seed: int,
    releases: Sequence[Release],
    *,
    tags: str,
    log_level: int = logging.WARNING,
) -> T:
    """Run a story with a new fleet, on virtual time. The other arguments are those of `Fleet`."""

    async def run() -> T:
        return await story(
            Fleet(folder, seed, releases, tags=tags, log_level=log_level, cleanup=stack)
        )

    with ExitStack() as stack:
        folder, loop = stack.enter_context(folder_for_disks()), stack.enter_context(running(seed))
        try:
            return loop.run_until_complete(run())
        finally:
            loop.end_processes()
