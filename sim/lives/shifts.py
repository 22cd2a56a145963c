"""A step in which a rover begins a new shift at the very moment of its return.

While it is away, another board counts, writes a record and adds to a set. The rover's agent undoes all three as soon as
its device has started or has a link. The history takes each operation as the deletion of what that *other* board shows.
So the checker finds an operation that has acted too early, without asking the rover whether it had caught up.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from sim.lives.agents import SetOperation
from sim.lives.state_steps import StateStep, keys_in
from sim.lives.steps import CHECK
from sim.lives.view import SET_COUNTERS, Key, written_values
from sim.randomness import stream

if TYPE_CHECKING:
    from sim.lives.board import Board
    from sim.lives.view import View
    from sim.lives.write import Write

__all__ = ["SHIFT", "Shift", "with_shift"]

SHIFT: Final = "shift"
AWAY_S: Final = 8.0
"""Longer than the time-out of a link, and than a write needs to reach the other boards."""
FIRST_LINK_S: Final = 0, 0.5, 2
"""How long after its start a rover may still be out of range."""


def with_shift(steps: list[str], seed: int) -> list[str]:
    """Return the steps of a life with a shift after one of its checks, when the fleet is linked."""
    checks = [at for at, each in enumerate(steps, 1) if each.startswith(CHECK)]
    place = stream(seed, SHIFT).choice(checks)
    return [*steps[:place], f"{SHIFT}.0", *steps[place:]]


class Shift(StateStep):
    """One such step. Its counter, table and set are its own."""

    async def _shift(self) -> None:
        rover, name = self._with_operations(), self._name.replace(".", "-")
        store = self._with_operations(but=rover)
        self._counter_stem, self._record_key = (
            f"{SET_COUNTERS[0]}{name}-",
            Key("record", f"{name}/a"),
        )
        counter, _ = self._next_place()
        self._cut_off(rover)
        if restarts := self._pick([True, False]):
            await self._end(rover)
        await self._tally(store)
        await self._put(store)
        await self._change_set(store, "add", f"{name}/job")
        await self._fleet.wait(AWAY_S)

        if restarts:
            await self._start(rover)
        client = await rover.connect_held_agent(
            (f"count/{counter}/set", b"0"),
            (f"table/{name}/clear", b""),
            (f"set/{name}/remove", b"job"),
            (f"set/{name}/add", b"begun"),
        )
        self._tell(f"{rover.name} returns, and begins a shift")
        writes = self._undo(rover, store.read(written_values), counter, name)
        if restarts:
            client.release()
            await asyncio.sleep(self._pick(FIRST_LINK_S))
        else:
            rover.device.node.watch_links(lambda *_: client.release())
        self._fleet.heal(rover)
        await self._await_outcome(rover, client, writes, dies=False)
        await self._await_witness(rover, writes[-1])

    def _undo(self, rover: Board, shown: View, counter: str, name: str) -> list[Write]:
        """Record the writes by which the rover undoes what the other board shows."""
        element, witness, seen = (
            Key("set", f"{name}/job"),
            Key("set", f"{name}/begun"),
            frozenset(shown),
        )
        self._fleet.history.set_operations[element].append(
            SetOperation(element, witness, is_addition=False, observed=seen, maybe_observed=seen)
        )
        undone = *keys_in(shown, "count", counter), *keys_in(shown, "record", name)
        total = Key("total", f"{counter}/set")
        return [*self._delete_all(rover, [total, *undone]), self._record(rover, witness, 1)]
