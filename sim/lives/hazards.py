"""Hazards: steps that fill tables, set clocks wrong, add a rule, rename a board, or give it a defect.

Earlier releases have not promised to survive them, so only lives of the present release draw them.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
from sim.lives.fleet import DAY_S
from sim.lives.small_tables import READINGS_MAX, TOMBSTONES_MAX
from sim.lives.state_steps import StateStep
from sim.lives.steps import CHECK
from sim.lives.view import Key, topic_of
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_broker.api.topics import Delivered
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from sim.lives.board import Board, Image

__all__ = ["HAZARDS", "Hazard", "with_hazards"]

HAZARDS: Final = {
    "evict": 0.35,
    "miss": 0.35,
    "crowd": 0.2,
    "ahead": 0.25,
    "behind": 0.25,
    "setback": 0.1,
    "sync": 0.3,
    "rule": 0.3,
    "rename": 0.25,
    "defect": 0.2,
}
"""The kinds of steps, each with the share of lives that have it. Each is a method of `Hazard`."""
CLOCK_ERRORS_S: Final = 600, 3 * DAY_S, 14 * DAY_S
YEAR_S: Final = 365 * DAY_S
STORED_S: Final = 2.0
"""The time for a write to reach all linked boards, and the disk of its own."""


def with_hazards(steps: list[str], seed: int) -> list[str]:
    """Return the steps of a life with some hazards between them. The first step stays the first."""
    random, steps = stream(seed, "hazards"), list(steps)
    for kind, share in HAZARDS.items():
        places = list(range(1, len(steps) + 1))
        if kind == "defect":  # a restart would cure it before a check has seen it
            places = [at for at in places if at == len(steps) or steps[at].startswith(CHECK)]
        elif kind == "rule":  # it needs readings to act on
            places = places[: len(places) // 3 + 1]
        place = random.choice(places)
        if random.random() < share:
            steps.insert(place, f"{kind}.0")
    return steps


class Hazard(StateStep):
    """One hazard."""

    # Full tables.

    async def _evict(self) -> None:
        """A board misses a deletion, whose tombstone the others then evict. No log repeats a message at QoS 0."""
        fleet, spare = self._fleet, self._running()
        board, number = self._running(but=spare), fleet.next_number()
        key = Key("retained", f"kept/request-{number}")
        await self._sync()
        await self._heal()
        await fleet.wait(STORED_S)
        await board.publish(key.name, b"%d" % number, retain=True, qos=0)
        self._record(board, key, number)
        await fleet.wait(STORED_S)
        self._tell(f"{spare.name} ends (stop)")
        await spare.end("stop")
        await board.publish(key.name, b"", retain=True, qos=0)
        deletion = self._record(board, key, None)
        board.holdings[deletion] = deletion.at_s
        self._tell(f"{board.name} deletes {TOMBSTONES_MAX} further topics")
        for request in range(TOMBSTONES_MAX):
            await board.publish(f"requests/{number}/{request}", b"", retain=True, qos=0)
        disks: list[Board | Image] = [
            *fleet.boards,
            *(each.backup for each in fleet.boards if each.backup),
        ]
        everywhere = set(board.holdings).intersection(*(each.holdings for each in disks))
        fleet.history.mass_deletions.append((fleet.ledger.now(), everywhere))
        await fleet.wait(STORED_S)
        for each in self._pick([[], fleet.running]):
            await self._end(each)
            await self._start(each)
        await self._start(spare)

    async def _crowd(self) -> None:
        """A board reports more sensors than a table holds."""
        board = self._running()
        for number in range(READINGS_MAX + 2):
            await self._reading(board, f"tag-{number}")
            await self._fleet.wait(0.01)

    async def _miss(self) -> None:
        """A board is cut off while a reading that it has is deleted."""
        origin, name = self._running(), f"spare-{self._fleet.next_number()}"
        away = self._running(but=origin)
        await self._heal()
        await self._fleet.wait(STORED_S)
        await self._reading(origin, name)
        await self._fleet.wait(STORED_S)
        self._cut_off(away)
        await self._fleet.wait(self._pick([0.1, 5]))
        await self._remove(Key("reading", f"{origin.name}/{name}"))
        await self._fleet.wait(5)  # a link that is only slow would still deliver the deletion

    # Clocks. At most one is wrong at a time.

    async def _ahead(self) -> None:
        """A clock jumps ahead, at a boot or while its device runs."""
        error_s = self._pick([*CLOCK_ERRORS_S, 9 * YEAR_S])
        await self._misdate(error_s, at_boot=self._pick([True, False]))

    async def _behind(self) -> None:
        """A board without a battery boots with an old time, or in 1970."""
        await self._misdate(-self._pick([*CLOCK_ERRORS_S, int(time.time())]), at_boot=True)

    async def _setback(self) -> None:
        """A clock jumps back while its device runs."""
        await self._misdate(-self._pick(CLOCK_ERRORS_S), at_boot=False)

    async def _sync(self) -> None:
        self._tell("all clocks are right")
        await self._fleet.set_clocks_right()

    async def _misdate(self, error_s: int, *, at_boot: bool) -> None:
        board = self._running()
        await self._fleet.set_clocks_right()
        if self._pick([True, False]):
            self._cut_off(board)
        if at_boot:
            self._tell(f"{board.name} ends (power)")
            await board.end("power")
        self._tell(f"the clock of {board.name} is wrong by {error_s:+} s")
        await self._fleet.set_clock(board, error_s)
        if at_boot:
            await self._start(board)
        for write in self._random.sample(
            [self.send_order, self._retain, self._count, self._reading], 3
        ):
            await write(board)
        await self._change_state(board, 3)

    # Configuration.

    async def _rule(self) -> None:
        """All boards get a rule about doors."""
        self._fleet.has_rule = True
        for each in self._fleet.running:
            await self._end(each)
            await self._start(each)
        await self._reading(name="door")

    async def _rename(self) -> None:
        """A board gets a new name and keeps its state. It may have worked without a link before."""
        fleet, board = self._fleet, self._running()
        if self._pick([True, False]):
            await self._end(board)
            await self._work_alone(board, 1)
        await self._end(board)
        renamed = fleet.add(f"renamed-{fleet.next_number()}", board.release, is_leaf=board.is_leaf)
        self._tell(f"{board.name} is now called {renamed.name}")
        fleet.boards.remove(board)
        renamed.take_over(board)
        await self._start(renamed)

    # Disagreements, which a correct fleet seldom has.

    async def _defect(self) -> None:
        """Until it restarts, a board's map drops one retained value, and its world a reading and a model."""
        fleet = self._fleet
        await self._sync()
        board = self._running()
        writer, name = self._running(but=board), f"dropped-{fleet.next_number()}"
        value = Key("retained", f"kept/{name}")
        derived = Key("reading", f"{writer.name}/{name}"), Key("model", name)
        self._tell(f"{board.name} drops all that is called {name}")
        board.dropped_keys |= {value, *derived}
        self._drop_in_map(board, topic_of(value))
        self._drop_in_world(board, set(map(topic_of, derived)))
        await self._retain(writer, value.name)
        await self._reading(writer, name)
        await self._model(writer, name)

    def _drop_in_map(self, board: Board, dropped: str) -> None:
        defective, merge = board.device.node._mesh._state.retained, RetainedMap.merge

        def merge_others(retained: RetainedMap, topic: str, entry: RetainedEntry) -> bool:
            return not (retained is defective and topic == dropped) and merge(
                retained, topic, entry
            )

        self._fleet.cleanup.enter_context(patch.object(RetainedMap, "merge", merge_others))

    def _drop_in_world(self, board: Board, dropped: set[str]) -> None:
        world = board.device.world
        apply = world.apply_batch

        def apply_others(messages: Iterable[Delivered], now_ns: int) -> list[Outcome]:
            return [
                Outcome.IGNORED if each.topic in dropped else apply([each], now_ns)[0]
                for each in messages
            ]

        self._fleet.cleanup.enter_context(patch.object(world, "apply_batch", apply_others))
