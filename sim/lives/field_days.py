"""The scripted days of a season, in each of which the swarm must get a result right although its clocks lag.

The stated limits let a wrong clock decide between concurrent writes, and prolong a lifetime. In a season all clocks are
wrong, so those limits would excuse most faults. Each day here therefore arranges a case in which the devices can know
the right result, and no limit of clocks applies to it. A day has tables, counters and obstacles of its own.
"""

from __future__ import annotations

import json
from math import inf
from typing import TYPE_CHECKING, Final

from sim.lives.agents import SetOperation, SharedReport
from sim.lives.board import CLOCK_UNSTORED_S
from sim.lives.finding import Finding
from sim.lives.fleet import DAY_S
from sim.lives.nights import NIGHT_S
from sim.lives.seasons import BREAKS_S, SeasonStep
from sim.lives.steps import HELD_S
from sim.lives.view import (
    OBSTACLE_SPACING_M,
    SET_COUNTERS,
    SET_UNIT,
    Key,
    placed_obstacles,
    written_values,
)

if TYPE_CHECKING:
    from sim.lives.board import Board
    from sim.lives.write import Write

__all__ = ["FIELD_DAYS", "FieldDay"]

FIELD_DAYS: Final = (
    "dawn", "latecomer", "herald", "barn", "duel", "expiry", "lapse", "shelf", "homecoming",
)  # fmt: skip
"""Each is a method of `FieldDay`. Every season has the first one."""
LATER_S: Final = 1.5
"""The pause that makes a write clearly the later one, since clocks within half a second count as equal."""
LATER_AFTER_BOOT_S: Final = CLOCK_UNSTORED_S + LATER_S
"""The same for boards that have not met since their boot."""
STORED_S: Final = 7.0
"""The time for a write to reach the linked boards, and to be safe from a power cut there."""
HOUR_S: Final = 3_600


class FieldDay(SeasonStep):
    """One scripted day, for a swarm of at least three boards."""

    async def _dawn(self) -> None:
        """One board works late. In the morning another starts first, and its writes to the same keys must win."""
        fleet, (late, early, *others) = self._fleet, await self._cast()
        keys = [
            self._key("record", "plan/goal"),
            self._key("retained", "spray"),
            self._key("total", "stock/set"),
        ]
        fleet.history.ordered_keys.update(keys)
        company = others[: self._pick([0, 1])]
        for board in early, *company:
            await self._switch_off(board)
        await self._work_for(self._pick([600, 2 * HOUR_S]))
        await self._write_all(late, keys)
        await self._take_break(NIGHT_S)

        for board in early, *company:
            await self._start(board)
        report = await self._write_all(early, keys)
        if self._pick([False, False, True]):
            self._tell(f"the process of {early.name} is killed")
            await early.end("kill")
            await self._start(early)
        await self._gather()
        await fleet.wait(HELD_S)
        for board in fleet.running:
            shown = board.read(written_values)
            for write in (fleet.history.writes[key][-1] for key in keys):
                if shown.get(write.key) != write.value:
                    self._find("lost", write, board, "shows last night's value")
            if report.value not in board.read(placed_obstacles)["list"]:
                self._find("lost", report, board, "shows last night's position")

    async def _lapse(self) -> None:
        """A rover is off for a night while the others run. It must not keep a record that they have expired."""
        rover, *_ = boards = await self._cast()
        key = self._key("record", "sightings/walker")
        ended = await self._write(self._pick(boards), key, ttl_s=HOUR_S)
        await self._fleet.wait(STORED_S)
        await self._switch_off(rover)
        await self._work_for(NIGHT_S)
        await self._gather()
        self._expect_gone([ended])

    async def _latecomer(self, *, gets_time: bool = False) -> None:
        """A booting rover's agent undoes yesterday's work. Before they link, the base writes to the same names.

        The base's later writes must stay. Yesterday's must go, unless the rover has restarted meanwhile.
        """
        fleet, (rover, base, *_) = self._fleet, await self._cast()
        await self._change_set(base, "add", self._key("set", "jobs/dig").name)
        await fleet.wait(LATER_S)
        await self._switch_off(rover)
        old_count = self._key("count", "laps/0")
        old_record, dock = self._key("record", "plan/old"), self._key("record", "docks/north")
        for key in old_count, old_record, dock:
            await self._write(base, key)
        await self._work_for(self._pick([300, NIGHT_S]))

        self._cut_off(rover)
        if gets_time:
            await self._ntp(rover)
        await self._start(rover)
        goal, stock = self._key("record", "plan/goal"), self._key("total", "stock/set")
        self._tell(f"the agent of {rover.name} undoes yesterday's work")
        deletions = self._delete_all(rover, [old_count, old_record, dock])
        queued = [self._record(rover, key, fleet.next_number()) for key in (goal, stock)]
        client = await rover.connect_agent(
            (f"count/{old_count.origin}/set", b"0"),
            (f"table/{old_record.origin}/clear", b""),
            (f"table/{dock.name}/remove", b""),
            *map(_operation_for, queued),
        )
        await self._await_outcome(rover, client, [], dies=False)
        await self._remove_job(rover)
        await fleet.wait(LATER_S)

        for key in dock, goal, stock, self._key("record", "plan/new"):
            await self._write(base, key)
            fleet.history.ordered_keys.add(key)
        await self._change_set(base, "add", self._key("set", "jobs/dig").name)
        if self._pick([False, False, True]):
            # A clean stop would end the wait, and leave an ordinary partition.
            self._tell(f"{rover.name} ends ({(how := self._pick(['kill', 'power']))})")
            await rover.end(how)
            await self._start(rover)
        else:
            rover.holdings |= dict.fromkeys(deletions, 0)
            fleet.history.ordered_keys.add(old_record)
        await self._heal()
        await fleet.wait(HELD_S)

    async def _herald(self) -> None:
        """The latecomer gets the time during its boot, while the base and all others have missed a night."""
        await self._take_break(NIGHT_S)
        await self._latecomer(gets_time=True)

    async def _barn(self) -> None:
        """A rover drives away, and a worker replaces its values. The rover gets the time, and all reboot."""
        fleet = self._fleet
        self._require(len(fleet.boards) > 2)
        rover, companion, worker, *_ = self._shuffled()
        job, target = self._key("record", "jobs/dig"), self._key("record", "targets/a")
        keys = [job, target, self._key("retained", "mode"), self._key("retained", "lane")]
        self._random.shuffle(keys)
        await self._take_break(NIGHT_S)
        await self._start(rover)
        for key in keys[:2]:  # before its first link
            await self._write(rover, key)
        await self._gather()
        if self._pick([True, False]):
            self._tell(f"{rover.name} reaches {worker.name} only through others")
            fleet.cut_link(rover, worker)
            await fleet.wait(STORED_S)
        keys.append(self._key("total", "stock/set"))
        for key in keys[2:]:
            await self._write(rover, key)
        await fleet.wait(LATER_S)

        self._cut_off(*(travellers := self._pick([[rover], [rover, companion]])))
        for key in keys:
            await self._write(worker, key, deletes=key == target)
        await fleet.wait(self._pick([0.1, STORED_S]))  # the links may not have timed out yet
        if self._pick([False, False, True]):
            await self._end(rover)
            await self._start(rover)
        await self._ntp(self._pick(travellers))
        await fleet.wait(STORED_S)
        await self._take_break(NIGHT_S)
        await self._gather()

    async def _duel(self) -> None:
        """Two boards that had the fleet's time boot apart, and write the same keys. The later write must win."""
        fleet, (_, *rivals) = self._fleet, await self._cast_with_clocks_days_apart()
        await fleet.wait(STORED_S)
        await self._take_break(NIGHT_S)
        first, second = self._random.sample(rivals[:2], 2)
        self._cut_off(first)
        await self._start(first)
        await self._start(second)
        keys = self._key("total", "stock/set"), self._key("record", "plan/goal")
        fleet.history.ordered_keys.update(keys)
        for board, pause_s in (first, LATER_AFTER_BOOT_S), (second, 0):
            for key in keys:
                await self._write(board, key)
            await fleet.wait(pause_s)
        await self._meet()
        await self._gather()

    async def _expiry(self) -> None:
        """Lifetimes go on after a break: what has ended stays gone, and nothing begins anew or ends early."""
        scout = self._pick((await self._cast_with_clocks_days_apart())[1:])
        ended = await self._write_with_lifetime(scout, "walker", HOUR_S / 6)
        ending = await self._write_with_lifetime(scout, "van", HOUR_S)
        await self._work_for(HOUR_S * 2 / 3)
        lasting = await self._write_with_lifetime(scout, "hole", HOUR_S)
        await self._fleet.wait(STORED_S)
        await self._take_break(self._pick(BREAKS_S[:2]))
        await self._gather()
        self._expect_gone(ended)
        if self._pick([True, False]):
            await self._ntp()
        await self._work_for(HOUR_S / 2)
        self._expect_gone(ending)
        self._expect_shown_until_end(lasting)

    async def _shelf(self) -> None:
        """A rover gets the time after a week on the shelf. Its obstacles must end on all boards."""
        scout, *_ = await self._cast()
        await self._ntp(scout)
        walker = await self._write(scout, self._obstacle_key(scout, "walker"), ttl_s=HOUR_S)
        await self._fleet.wait(STORED_S)
        await self._take_break(7 * DAY_S)
        await (self._gather() if self._pick([True, False]) else self._start(scout))
        if self._pick([True, False]):
            await self._end(scout)
            await self._start(scout)
        await self._ntp(scout)
        await self._gather()
        self._expect_gone([walker])

    async def _homecoming(self) -> None:
        """The base has the time, and writes. Later a rover boots in the field, writes the same keys, and comes home.

        Its writes must win, and so must those with which its companion has replaced some of them.
        """
        fleet, (base, rover, companion, *_) = self._fleet, await self._cast()
        await self._take_break(NIGHT_S)
        await self._ntp(base)
        await self._start(base)
        redated = self._key("record", "rows/a"), self._key("retained", "spray")
        keys = *redated, self._key("total", "stock/set")
        for key in keys:
            await self._write(base, key, deletes=key in redated and self._pick([True, False]))
        await self._work_for(2 * HOUR_S)

        self._cut_off(*(travellers := self._pick([[rover], *[[rover, companion]] * 3])))
        for board in travellers:
            await self._start(board)
        await fleet.wait(STORED_S)
        for key in keys:
            await self._write(rover, key)
        fleet.history.ordered_keys.update(keys)
        if companion in travellers:
            for key in self._key("record", "jobs/dig"), self._key("total", "laps/set"):
                fleet.history.ordered_keys.add(key)
                await self._write(rover, key)
                await fleet.wait(LATER_S)
                await self._write(companion, key)
        if self._pick([True, False]):
            await self._ntp(rover)
        await self._meet()
        await fleet.wait(STORED_S)

    # Boards and time.

    async def _cast(self) -> list[Board]:
        """Return all boards in a random order, once they have met."""
        self._require(len(self._fleet.boards) > 2)
        await self._gather()
        return self._shuffled()

    async def _cast_with_clocks_days_apart(self) -> list[Board]:
        """Return all boards, once they have met. The first has the time, and the next two lag by different days."""
        self._require(len(boards := self._shuffled()) > 2)
        for board in boards[1], boards[0]:
            await self._take_break(2 * DAY_S)
            await self._ntp(board)
            await self._start(board)
        await self._gather()
        return boards

    async def _work_for(self, seconds: float) -> None:
        """Let time pass in one step while the boards run."""
        await self._fleet.wait(LATER_S)
        self._tell(f"{seconds:.0f} s pass")
        self._fleet.skip_days(seconds / DAY_S)
        await self._meet()

    # Writes.

    def _key(self, kind: str, name: str) -> Key:
        prefix = {"retained": "kept/", "count": SET_COUNTERS[0], "total": SET_COUNTERS[0]}
        return Key(kind, f"{prefix.get(kind, '')}{self._name.replace('.', '-')}-{name}")

    def _obstacle_key(self, board: Board, name: str) -> Key:
        return Key("obstacle", f"{board.name}/{self._key('obstacle', name).name}")

    async def _write(
        self, board: Board, key: Key, *, deletes: bool = False, ttl_s: float = inf
    ) -> Write:
        """Give a key a new value, or delete it. A count gets the addition 1."""
        number = None if deletes else 1 if key.kind == "count" else self._fleet.next_number()
        if key.kind == "retained":
            await self._write_retained(board, key, number)
        else:
            if deletes or key.kind == "total":
                await self._await_catch_up(board)
            write = self._record(board, key, number, ttl_s=ttl_s)
            await self._operate(board, write, _operation_for(write))
        return self._fleet.history.writes[key][-1]

    async def _write_all(self, board: Board, keys: list[Key]) -> Write:
        """Give the keys new values, and move the day's shared obstacle. Return that report."""
        fleet = self._fleet
        for key in keys:
            await self._write(board, key)
        key, shown = self._obstacle_key(board, "trailer"), board.read(written_values)
        report = self._record(board, key, fleet.next_number(), ttl_s=HOUR_S)
        observed = frozenset(each for key, each in shown.items() if key.kind == "obstacle")
        fleet.history.shared_reports[key.name.partition("/")[2]].append(
            SharedReport(report, observed)
        )
        await self._operate(board, report, _operation_for(report, is_shared=True))
        await fleet.wait(STORED_S)
        return report

    async def _write_with_lifetime(self, board: Board, name: str, ttl_s: float) -> list[Write]:
        keys = self._obstacle_key(board, name), self._key("record", f"sightings/{name}")
        return [await self._write(board, key, ttl_s=ttl_s) for key in keys]

    async def _remove_job(self, rover: Board) -> None:
        """Remove an element without waiting for the effect. That may undo only the additions that exist by now."""
        history = self._fleet.history
        element, witness = self._key("set", "jobs/dig"), self._key("set", "jobs/begun")
        shown, existing = frozenset(rover.read(written_values)), frozenset(history.writes)
        history.set_operations[element].append(
            SetOperation(
                element, witness, is_addition=False, observed=shown, maybe_observed=existing
            )
        )
        await self._operate(
            rover,
            self._record(rover, witness, 1),
            (f"set/{element.origin}/remove", b"dig"),
            (f"set/{element.origin}/add", b"begun"),
        )

    # Lifetimes, which are checked at once.

    def _expect_gone(self, writes: list[Write]) -> None:
        for write in writes:
            for board in self._fleet.running:
                if write.key in board.read(written_values):
                    self._find("overdue", write, board, "shows it after its lifetime")

    def _expect_shown_until_end(self, writes: list[Write]) -> None:
        for write in writes:
            for board in self._fleet.running:
                is_shown = write.key in board.read(written_values)
                if not is_shown and not write.may_be_absent(self._fleet.ledger.now()):
                    self._find("lost", write, board, "lacks it within its lifetime")

    def _find(self, verdict: str, write: Write, board: Board, text: str) -> None:
        finding = Finding(verdict, write.key, [board], f"{board.name} {text}")
        self._fleet.passing_findings.append(finding)


def _operation_for(write: Write, *, is_shared: bool = False) -> tuple[str, bytes]:
    """Return the topic and the payload with which an agent makes a write."""
    key, number = write.key, write.value
    lifetime = {} if write.ttl_s == inf else {"ttl_s": write.ttl_s}
    if number is None:
        return f"table/{key.name}/remove", b""
    report = {"kind": "person", "x_m": number * OBSTACLE_SPACING_M, "y_m": 0, "shared": is_shared}
    topic, value = {
        "record": (f"table/{key.name}/put", {"number": number, **lifetime}),
        "obstacle": (f"obstacle/{key.name.partition('/')[2]}/report", {**report, **lifetime}),
        "total": (f"count/{key.origin}/set", number * SET_UNIT),
        "count": (f"count/{key.origin}/add", number),
    }[key.kind]
    return topic, json.dumps(value).encode()
