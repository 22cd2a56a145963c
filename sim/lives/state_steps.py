"""The steps in which agents write tables, set counters, and report obstacles.

A `clear` removes the records that its device has seen, and a `set` replaces the additions that it has seen. So the
history takes each as a deletion of all that the device shows when it reads the operation, and the checker needs no rule
of its own for them. A `set` also writes the key `total`: its number, which stands in the digits above those of all
additions. A total of 0 is that key's deletion.

A device that is catching up would apply these operations later. So the agents here wait for the end of that before they
undo anything, and `shifts.py` has one that does not.
"""

from __future__ import annotations

import asyncio
import json
import unicodedata
from math import inf
from typing import TYPE_CHECKING, Final

from sim.lives.agents import SharedReport
from sim.lives.fleet import DAY_S
from sim.lives.steps import Step
from sim.lives.view import (
    AGENT_BASE,
    OBSTACLE_NAMES,
    OBSTACLE_SPACING_M,
    SET_COUNTERS,
    SET_PLACES,
    SET_UNIT,
    Key,
    written_values,
)
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sim.lives.board import Board
    from sim.lives.fleet import Fleet
    from sim.lives.view import View
    from sim.lives.write import Write

__all__ = ["STATE_OPERATIONS", "StateStep", "keys_in", "with_state_operations"]

STATE_OPERATIONS: Final = {
    "put": 5,
    "unput": 2,
    "clear": 1,
    "tally": 4,
    "reset": 2,
    "report": 5,
    "withdraw": 2,
    "contest": 3,
    "abort": 2,
}
"""The kinds of steps with their weights. Each is a method of `StateStep`."""
STATE_SHARE: Final = 0.45
"""The share of the other steps that one of these follows."""
TABLES: Final = "cells", "Targets_1"
RECORD_KEYS: Final = "a", "Rover_1", "Tür"
"""Few, so that the two sides of a split often write the same one."""
RECORD_TTLS_S: Final = inf, inf, inf, inf, 5, 40, 5 * DAY_S
OBSTACLE_TTLS_S: Final = 3_600, 3_600, 3_600, 3_600, 5, 40
SHARED_SHARE: Final = 0.7
ZERO_SHARE: Final = 0.25
"""The share of the sets whose total is 0."""
PREPARED_SHARE: Final = 0.5
"""The share of the contests whose subject is written before the split. In the others it may be new."""
CATCH_UP_S: Final = 30.0
"""A life fails if a device is catching up for this long."""
POLL_S: Final = 0.05


def with_state_operations(steps: list[str], seed: int) -> list[str]:
    """Return the steps of a life with some of these between them."""
    random, extended = stream(seed, "state"), []
    for number, step in enumerate(steps, 1):
        extended.append(step)
        if random.random() < STATE_SHARE:
            (kind,) = random.choices(list(STATE_OPERATIONS), list(STATE_OPERATIONS.values()))
            extended.append(f"{kind}.{number}")
    return extended


class StateStep(Step):
    """One step of a life, which may be an operation on a table, on a counter that is set, or on an obstacle."""

    def __init__(self, fleet: Fleet, seed: int, name: str) -> None:
        super().__init__(fleet, seed, name)
        self._choices = choices = stream(seed, f"{name} state")
        # All operations of a step have the same subject, so that they conflict.
        self._record_key = Key("record", f"{choices.choice(TABLES)}/{choices.choice(RECORD_KEYS)}")
        self._counter_stem = choices.choice(SET_COUNTERS)
        self._obstacle = choices.choice(OBSTACLE_NAMES)
        self._dies = False
        """Whether the device dies within moments of each operation."""

    # Tables.

    async def _put(self, board: Board | None = None) -> None:
        board, key = board or self._with_operations(), self._record_key
        number, ttl_s = self._fleet.next_number(), self._choices.choice(RECORD_TTLS_S)
        record = {"number": number} | ({} if ttl_s == inf else {"ttl_s": ttl_s})
        await self._send(
            board,
            f"table/{key.name}/put",
            record,
            lambda _: [self._record(board, key, number, ttl_s=ttl_s)],
        )

    async def _unput(self, board: Board | None = None) -> None:
        """An agent removes a record, which its device may not have."""
        board, key = board or self._with_operations(), self._record_key
        await self._send(
            board, f"table/{key.name}/remove", None, lambda _: self._delete_all(board, [key])
        )

    async def _clear(self, board: Board | None = None) -> None:
        board, table = board or self._with_operations(), self._record_key.origin
        await self._send(
            board,
            f"table/{table}/clear",
            None,
            lambda shown: self._delete_all(board, keys_in(shown, "record", table)),
        )

    # Counters.

    async def _tally(self, board: Board | None = None) -> None:
        """An agent adds to a counter that others set."""
        board, (name, place) = board or self._with_operations(), self._next_place()
        await self._send(
            board,
            f"count/{name}/add",
            AGENT_BASE**place,
            lambda _: [self._record(board, Key("count", f"{name}/{place}"), 1)],
        )

    async def _reset(self, board: Board | None = None) -> None:
        """An agent sets a counter, which may be new."""
        board, (name, _) = board or self._with_operations(), self._next_place()
        number = None if self._choices.random() < ZERO_SHARE else self._fleet.next_number()

        def writes(shown: View) -> list[Write]:
            total = self._record(board, Key("total", f"{name}/set"), number)
            return [total, *self._delete_all(board, keys_in(shown, "count", name))]

        await self._send(board, f"count/{name}/set", (number or 0) * SET_UNIT, writes)

    def _next_place(self) -> tuple[str, int]:
        """Return the counter that has a digit for another addition, and that digit's place."""
        stem, keys = self._counter_stem, self._fleet.history.writes
        added = sum(each.kind == "count" and each.name.startswith(stem) for each in keys)
        return f"{stem}{added // SET_PLACES}", added % SET_PLACES

    # Obstacles.

    async def _report(self, board: Board | None = None) -> None:
        """An agent reports an obstacle, or moves it."""
        board, name = board or self._with_operations(), self._obstacle
        number, ttl_s = self._fleet.next_number(), self._choices.choice(OBSTACLE_TTLS_S)
        is_shared = self._choices.random() < SHARED_SHARE
        report = {"kind": "rock", "x_m": number * OBSTACLE_SPACING_M, "y_m": 0, "ttl_s": ttl_s}

        def writes(shown: View) -> list[Write]:
            key = Key("obstacle", f"{board.name}/{name}")
            write = self._record(board, key, number, ttl_s=ttl_s)
            if is_shared:
                self._tell("its id is the fleet's")
                observed = frozenset(each for key, each in shown.items() if key.kind == "obstacle")
                self._fleet.history.shared_reports[name].append(SharedReport(write, observed))
            return [write]

        await self._send(board, f"obstacle/{name}/report", report | {"shared": is_shared}, writes)

    async def _withdraw(self, board: Board | None = None) -> None:
        """An agent removes one of the obstacles that its device shows as its own, and that is not shared."""
        reports = self._fleet.history.shared_reports.values()
        shared = {report.write.value for of_name in reports for report in of_name}
        own = [
            (each, key)
            for each in ([board] if board else self._fleet.running)
            for view in [each.read(written_values)]
            for key in keys_in(view, "obstacle", each.name)
            if view[key] not in shared
        ]
        if own:
            owner, key = self._choices.choice(own)
            await self._send(
                owner,
                f"obstacle/{key.name.partition('/')[2]}/remove",
                None,
                lambda shown: self._delete_all(owner, {key} & shown.keys()),
            )

    # Operations under faults.

    async def _contest(self) -> None:
        """Agents on both sides of a split change the same table, counter or obstacle."""
        one = self._with_operations()
        other = self._with_operations(but=one)
        first, *rivals = self._choices.choice(
            [
                (self._put, self._put, self._put, self._unput, self._unput, self._clear),
                (self._tally, self._tally, self._reset, self._reset),
                (self._report, self._report, self._report, self._withdraw),
            ]
        )
        if self._choices.random() < PREPARED_SHARE:
            await first(one)
            await self._pause()
        self._cut_off(one)
        for board in self._choices.sample([one, one, other, other], 4):
            await self._choices.choice(rivals)(board)
        await self._pause()
        self._fleet.heal(one)

    async def _abort(self) -> None:
        """The device is killed or loses power during an operation."""
        self._dies = True
        await self._change_state(self._with_operations(), 1)

    async def _act_alone(self, board: Board) -> None:
        await super()._act_alone(board)
        await self._change_state(board, 3)

    async def _change_state(self, board: Board, times: int) -> None:
        """Send some different operations to a board."""
        operations = [
            self._put, self._unput, self._clear, self._tally, self._reset, self._report, self._withdraw,
        ]  # fmt: skip
        for operation in self._choices.sample(operations, times):
            await operation(board)

    # Parts of several steps.

    async def _send(
        self, board: Board, topic: str, value: object, writes: Callable[[View], list[Write]]
    ) -> None:
        """Send an operation. `writes` records its effect, given what the device shows as it reads the operation."""
        typed = unicodedata.normalize(self._choices.choice(["NFC", "NFD"]), topic)
        payload = b"" if value is None else json.dumps(value).encode()
        client = await board.connect_held_agent((typed, payload))
        if topic.startswith(("table/", "count/")) and not topic.endswith(("/put", "/add")):
            await self._await_catch_up(board)
        self._tell(f"{topic} at {board.name}")
        written = writes(board.read(written_values))
        client.release()
        await self._await_outcome(board, client, written, dies=self._dies)

    async def _await_catch_up(self, board: Board) -> None:
        async with asyncio.timeout(CATCH_UP_S):
            while board.read(lambda device: device.world.catch_up) == "catching_up":  # noqa: ASYNC110 - the device is another process
                await asyncio.sleep(POLL_S)

    def _delete_all(self, board: Board, keys: Iterable[Key]) -> list[Write]:
        return [self._record(board, each, None) for each in keys]


def keys_in(view: View, kind: str, origin: str) -> list[Key]:
    """Return the records of a table, the additions to a counter, or the obstacles of a device."""
    return sorted(each for each in view if each.kind == kind and each.origin == origin)
