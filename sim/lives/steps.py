"""The steps of a life: what programs and operators write, and what happens to the fleet.

Each step has its own source of randomness, so that the others stay much the same when shrinking leaves it out.
"""

from __future__ import annotations

import asyncio
import json
import shutil
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final, TypeVar

from flockmq_agent.contract.errors import AgentError
from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.contract.payloads.hall import hall_setting
from sim.devices.releases import PRESENT, Release
from sim.lives.agents import SetOperation
from sim.lives.board import UNSTORED_S
from sim.lives.programs import ORDERS, is_open
from sim.lives.view import (
    AGENT_BASE,
    AGENT_COUNTER,
    COUNT_BASE,
    STAMPED_KINDS,
    Key,
    status_incarnations,
    topic_of,
    written_values,
)
from sim.lives.write import Write
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sim.lives.agents import AgentClient
    from sim.lives.board import Board, Image
    from sim.lives.fleet import Fleet

__all__ = ["CHECK", "EVENTS", "OPERATIONS", "WRITES", "Step", "draw_steps", "remove_device"]

T = TypeVar("T")

WRITES: Final = {
    "retain": 5,
    "delete": 3,
    "order": 3,
    "reading": 4,
    "remove": 1,
    "count": 3,
    "setting": 1,
    "hall": 1,
    "model": 1,
}
OPERATIONS: Final = {"add": 3, "insert": 4, "erase": 3, "race": 1, "interrupt": 1}
"""What agents do: add to a counter, add to a set, remove from it, both at once on the two sides of a split, or one
of these while their device dies."""
EVENTS: Final = {
    "off": 2,
    "on": 2,
    "restart": 2,
    "split": 3,
    "heal": 1,
    "weeks": 2,
    "holidays": 1,
    "shelve": 1,
    "join": 1,
    "bench": 1,
    "wipe": 1,
    "replace": 1,
    "backup": 1,
    "restore": 2,
    "retire": 1,
    "renew": 1,
    "rotate": 2,
    "dismiss": 1,
    "upgrade": 3,
}
"""The kinds of steps with their weights. Each is a method of `Step`."""
CHECK: Final = "check"
"""The step in which the fleet has a quiet period, and is checked."""
ROUNDS: Final = 2
EVENTS_IN_ROUND: Final = 5
KINDS_SHARE: Final = 0.6
"""The share of the kinds of events that a seed draws from. With fewer kinds, the same ones meet more often."""
PAUSES_S: Final = 0.01, 0.01, 0.1, 0.1, 0.3, 0.6, 2.5
BOARDS_MAX: Final = 5
TOPICS: Final = 5
COUNT_PLACES: Final = 10
"""The counts that share a counter. A device refuses an amount above a million."""
OPERATIONS_SHARE: Final = 0.6
"""The share of the other steps that an operation follows."""
ELEMENTS: Final = "jobs/dig", "jobs/dig", "jobs/fetch", "docks/north"
"""Few, so that the two sides of a split often change the same one."""
ID_SHARE: Final = 0.5
"""The share of additions that have an id, and are sent twice."""
ACKNOWLEDGED_S: Final = 30.0
HELD_S: Final = 7.0
"""Longer than an operation may wait for its device to catch up."""
WITNESS_POLL_S: Final = 0.02
DEATH_S: Final = 0.0, 0.0005, 0.001, 0.002, 0.005, 0.02
"""How long after an agent has sent its operation the device may die."""
LEAF_SHARE: Final = 0.35
REPORTS_SHARE: Final = 0.4
"""The share of the weeks in which each board publishes so much that its disk drops its earlier messages."""
REPORTS: Final = 12
REPORT_BYTES: Final = 100_000
SILENCE_S: Final = 8.0
"""How long an operator waits before removing a device that was switched off, so that it no longer counts as alive."""


def draw_steps(seed: int) -> list[str]:
    """Return the names of a life's steps, such as `restore.12`."""
    random = stream(seed, "steps")
    events = random.sample(list(EVENTS), round(KINDS_SHARE * len(EVENTS)))

    def writes(number: int) -> list[str]:
        return random.choices(list(WRITES), list(WRITES.values()), k=number)

    kinds = writes(4) + ["backup"] * ("restore" in events) + writes(4)
    for number in range(ROUNDS):
        kinds += [CHECK] * bool(number)
        for event in random.choices(events, [EVENTS[each] for each in events], k=EVENTS_IN_ROUND):
            kinds += [event, *writes(random.randint(1, 4))]
    steps, agents = [], stream(seed, "agents")
    for number, kind in enumerate(kinds, 1):
        steps.append(f"{kind}.{number}")
        if agents.random() < OPERATIONS_SHARE:
            (operation,) = agents.choices(list(OPERATIONS), list(OPERATIONS.values()))
            steps.append(f"{operation}.{number}")
    return steps


class _ImpossibleError(Exception):
    """The fleet has nothing to which a step could happen."""


class Step:
    """One step of a life."""

    def __init__(self, fleet: Fleet, seed: int, name: str) -> None:
        self._fleet, self._office, self._name = fleet, fleet.office, name
        self._random, self._reports = stream(seed, name), stream(seed, f"{name} reports")
        self._agents = stream(seed, f"{name} agents")

    async def run(self) -> None:
        """Take the step if it is possible, and pause."""
        kind = self._name.partition(".")[0]
        with suppress(_ImpossibleError):
            await getattr(self, f"_{kind}")()
            self._fleet.ledger.counts[kind] += 1
            await self._pause()

    async def send_order(self, board: Board) -> None:
        """Publish a message that all present subscribers must get."""
        fleet, number = self._fleet, self._fleet.next_number()
        for each in fleet.boards:
            if each.reader.is_subscribed:
                each.reader.owed.add(number)
        await board.publish(ORDERS, b"%d" % number)
        write = Write(
            Key("order", str(number)),
            number,
            number,
            board.name,
            fleet.ledger.now(),
        )
        fleet.history.orders[number], board.holdings[write] = write, 0
        self._tell(f"order {number} at {board.name}")

    # Writes.

    async def _order(self) -> None:
        await self.send_order(self._running())

    async def _retain(self, board: Board | None = None, topic: str = "") -> None:
        board, number = board or self._running(), self._fleet.next_number()
        key = Key("retained", topic or f"kept/{self._random.randrange(TOPICS)}")
        await self._write_retained(board, key, number)

    async def _delete(self) -> None:
        board = self._running()
        # A second deletion of an episode's or a hazard's topic would hide that its value has come back.
        ordinary = {Key("retained", f"kept/{number}") for number in range(TOPICS)}
        key = self._pick(each for each in self._fleet.history.writes if each in ordinary)
        await self._write_retained(board, key, None)

    async def _write_retained(self, board: Board, key: Key, number: int | None) -> None:
        write = self._record(board, key, number)
        await board.publish(key.name, b"" if number is None else b"%d" % number, retain=True)
        board.holdings[write] = 0

    async def _reading(self, board: Board | None = None, name: str = "") -> None:
        board, number = board or self._running(), self._fleet.next_number()
        key = Key("reading", f"{board.name}/{name or self._pick(['door', 'door', 'window'])}")
        await board.publish(
            topic_of(key), b'{"number": %d, "open": %d}' % (number, is_open(number))
        )
        write = self._record(board, key, number)
        board.holdings[write] = write.at_s

    async def _remove(self, chosen: Key | None = None) -> None:
        boards = {each.name: each for each in self._fleet.running}
        readings = (each for each in self._fleet.history.writes if each.kind == "reading")
        key = chosen or self._pick(each for each in readings if each.origin in boards)
        await boards[key.origin].publish(topic_of(key), b"")
        write = self._record(boards[key.origin], key, None)
        boards[key.origin].holdings[write] = write.at_s

    async def _count(self, board: Board | None = None) -> None:
        board = board or self._running()
        counted = sum(each.name.startswith("gate") for each in self._fleet.history.writes)
        name, place = f"gate-{counted // COUNT_PLACES}", counted % COUNT_PLACES
        board.turnstile.counts.put_nowait((name, COUNT_BASE**place))
        write = self._record(board, Key("count", f"{name}/{place}"), 1)
        board.holdings[write] = write.at_s

    async def _setting(self) -> None:
        name, number = self._pick(["speed", "load"]), self._fleet.next_number()
        await self._set(name, number, Key("setting", name), number)

    async def _hall(self) -> None:
        number = 100 + self._fleet.next_number()
        shelf = {"outline": [[3, 3], [13, 3], [13, 4], [3, 4]], "height_m": number / 100}
        plan = {"walls": [[0, 0], [16, 0], [16, 10], [0, 10]], "solid": [shelf]}
        await self._set(hall_setting("map"), plan, Key("hall", "map"), number)

    async def _set(self, name: str, value: object, key: Key, number: int) -> None:
        board, operator = self._with_right_time(), self._pick(self._office.operators)
        try:
            counter = await self._office.change_setting(operator, board, name, value)
        except AgentError as error:
            self._tell(f"the command fails: {error}")
            self._record(board, key, number, 0, operator)
        else:
            board.holdings[self._record(board, key, number, counter, operator)] = 0

    async def _model(self, board: Board | None = None, name: str = "detector") -> None:
        board, operator = board or self._with_right_time(), self._pick(self._office.operators)
        key, number = Key("model", name), self._fleet.next_number()
        counter = await self._office.publish_model(operator, board, key.name, number)
        board.holdings[self._record(board, key, number, counter, operator)] = 0

    def _with_right_time(self) -> Board:
        """Return a board for an operator's command, which may refuse to sign with a wrong clock."""
        return self._pick(each for each in self._fleet.running if not each.clock_error_s)

    # Operations of agents. Earlier releases take none, but must show their results.

    async def _add(self, board: Board | None = None, *, dies: bool = False) -> None:
        board, fleet = board or self._with_operations(), self._fleet
        counted = sum(each.name.startswith(AGENT_COUNTER) for each in fleet.history.writes)
        name, place = f"{AGENT_COUNTER}-{counted // COUNT_PLACES}", counted % COUNT_PLACES
        write = self._record(board, Key("count", f"{name}/{place}"), 1)
        amount, has_id = AGENT_BASE**place, dies or self._agents.random() < ID_SHARE
        payload = json.dumps({"amount": amount, "id": counted} if has_id else amount).encode()
        operation = f"count/{name}/add", payload
        death = await self._operate(board, write, operation, dies=dies)
        # Neighbours may have what a power cut has taken from the disk, together with its id.
        if has_id and (death != "power" or board.holdings.get(write) == 0):
            self._tell("the agent repeats its addition")
            await self._operate(board, write, operation)

    async def _insert(self, board: Board | None = None, *, dies: bool = False) -> None:
        await self._change_set(board or self._with_operations(), "add", dies=dies)

    async def _erase(self, board: Board | None = None, *, dies: bool = False) -> None:
        await self._change_set(board or self._with_operations(), "remove", dies=dies)

    async def _interrupt(self) -> None:
        await self._agents.choice([self._add, self._insert, self._erase])(dies=True)

    async def _race(self) -> None:
        one, element = self._with_operations(), self._agents.choice(ELEMENTS)
        other = self._with_operations(but=one)
        await self._change_set(one, "add", element)
        await self._pause()
        self._cut_off(one)
        for board, verb in self._agents.sample([(one, "add"), (other, "remove")], 2):
            await self._change_set(board, verb, element)
        self._fleet.heal(one)

    async def _change_set(
        self, board: Board, verb: str, chosen: str = "", *, dies: bool = False
    ) -> None:
        history, element = self._fleet.history, Key("set", chosen or self._agents.choice(ELEMENTS))
        name, _, text = element.name.partition("/")
        witness = f"seen-{sum(map(len, history.set_operations.values()))}"
        self._tell(f"{verb} {element.name} at {board.name}")
        write = self._record(board, Key("set", f"{name}/{witness}"), 1)
        before = frozenset(board.read(written_values))
        operations = (f"set/{name}/{verb}", text.encode()), (f"set/{name}/add", witness.encode())
        await self._operate(board, write, *operations, dies=dies)
        if verb == "remove":
            await self._await_witness(board, write)
        after = None if dies else frozenset(board.read(written_values))
        operation = SetOperation(element, write.key, verb == "add", before, after)
        history.set_operations[element].append(operation)

    async def _await_witness(self, board: Board, witness: Write) -> None:
        """Wait for the effect of a removal, which a device that is catching up applies after its acknowledgement.

        The checker, not this wait, finds an acknowledged witness that never appears.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(HELD_S):
                while witness.key not in board.read(written_values):  # noqa: ASYNC110 - a board has no event for this
                    await asyncio.sleep(WITNESS_POLL_S)

    async def _operate(
        self, board: Board, write: Write, *operations: tuple[str, bytes], dies: bool = False
    ) -> str:
        client = await board.connect_agent(*operations)
        return await self._await_outcome(board, client, [write], dies=dies)

    async def _await_outcome(
        self, board: Board, client: AgentClient, writes: list[Write], *, dies: bool
    ) -> str:
        """Note whether an agent's operations are acknowledged. Return how the device has died, if it `dies`."""
        death = ""
        if dies:
            await asyncio.sleep(self._agents.choice(DEATH_S))
        else:
            async with asyncio.timeout(ACKNOWLEDGED_S):
                await client.is_acknowledged.wait()
        if client.is_acknowledged.is_set():
            board.holdings |= dict.fromkeys(writes, 0)
        else:
            self._fleet.ledger.counts["unacknowledged"] += 1
        if dies:
            self._tell(f"{board.name} ends ({(death := self._agents.choice(['kill', 'power']))})")
            await board.end(death)
            await self._start(board)
        return death

    def _with_operations(self, but: Board | None = None) -> Board:
        return self._pick(each for each in self._fleet.running if each is not but)

    # Power, network and time.

    async def _off(self) -> None:
        self._require(len(self._fleet.running) > 1)
        await self._end(self._running())

    async def _on(self) -> None:
        await self._start(self._pick(each for each in self._at_hand() if not each.is_running))

    async def _restart(self) -> None:
        await self._end(board := self._running())
        await self._start(board)

    async def _shelve(self) -> None:
        self._require(len(self._fleet.running) > 2)
        await self._end(board := self._running())
        self._fleet.shelved.append(board)

    async def _split(self) -> None:
        self._cut_off(*self._random.sample(self._fleet.boards, self._pick([1, 1, 2])))

    async def _heal(self) -> None:
        self._tell("the network heals")
        self._fleet.heal(*self._fleet.boards)

    async def _weeks(self) -> None:
        days = self._pick([3, 12, 12, 14, 21, 35])
        if self._reports.random() < REPORTS_SHARE:
            for board in self._fleet.running:
                await self._send_reports(board)
        self._tell(f"{days} days pass")
        await self._fleet.pass_days(days)

    async def _holidays(self) -> None:
        boards = self._fleet.running
        for each in boards:
            await self._end(each)
        await self._weeks()
        for each in self._random.sample(boards, len(boards)):
            await self._start(each)
            await self._pause()

    # Boards and disks.

    async def _join(self) -> None:
        await self._start(self._new_board())

    async def _bench(self) -> None:
        self._cut_off(board := self._new_board())
        await self._start(board)
        await self._weeks()
        await self._heal()

    async def _backup(self) -> None:
        board = self._running()
        # The copy may be restored after the way back, which needs a clean stop.
        may_go_back = board.release.name == PRESENT and len(self._fleet.releases) > 1
        await self._end(board, is_clean=may_go_back)
        self._tell(f"the disk of {board.name} is copied")
        board.back_up()
        await self._start(board)

    async def _restore(self) -> None:
        board = self._pick(each for each in self._at_hand() if each.backup)
        await self._lose_state(board, board.backup)
        await self._commission(board)

    async def _wipe(self) -> None:
        await self._lose_state(board := self._pick(self._at_hand()), None)
        await self._commission(board)

    async def _replace(self) -> None:
        self._require(self._fleet.tags)
        board = self._pick(self._at_hand())
        via = self._running(but=board)
        await self._lose_state(board, None)
        self._tell(f"{board.name} is revoked at {via.name}, and gets a new identity")
        await self._office.revoke(board.name, via)
        shutil.rmtree(board.identity)
        board.backup = None
        self._office.issue(board.name, board.identity)
        await self._commission(board)

    async def _retire(self) -> None:
        fleet = self._fleet
        self._require(len(self._at_hand()) > 2)
        board = self._pick(self._at_hand())
        via = self._running(but=board)
        await self._end(board)
        fleet.boards.remove(board)
        if fleet.tags:
            await self._office.revoke(board.name, via)
        await fleet.wait(SILENCE_S)
        self._tell(f"{board.name} is retired at {via.name}")
        await remove_device(fleet, board.name, via)

    async def _upgrade(self) -> None:
        """Move one board to another release, or all in turn. That may also be the way back."""
        first = self._running()
        code = self._pick(each for each in self._fleet.releases if each is not first.release)
        for board in self._pick([[first], self._fleet.running]):
            if board.release is not code:
                await self._change_release(board, code)
                await self._pause()

    # Trust.

    async def _renew(self) -> None:
        self._require(self._fleet.tags)
        board, via = self._pick(self._fleet.boards), self._running()
        self._tell(f"the certificate of {board.name} is renewed at {via.name}")
        await self._office.renew(board.name, via)

    async def _rotate(self) -> None:
        self._require(self._fleet.tags)
        via = self._running()
        for _ in range(self._pick([1, 3, 4])):
            self._tell(f"the key changes at {via.name}")
            await self._office.rotate_key(via)
            await self._pause()

    async def _dismiss(self) -> None:
        self._require(self._fleet.tags)
        operator, via = self._pick(self._office.operators), self._running()
        self._tell(f"{operator} is revoked at {via.name}")
        await self._office.replace_operator(operator, f"fitter-{self._fleet.next_number()}", via)

    # Parts of several steps.

    def _new_board(self) -> Board:
        fleet = self._fleet
        self._require(len(fleet.boards) < BOARDS_MAX)
        is_leaf = self._random.random() < LEAF_SHARE
        return fleet.add(self._name.replace(".", "-"), self._pick(fleet.releases), is_leaf=is_leaf)

    async def _send_reports(self, board: Board) -> None:
        self._tell(f"{board.name} publishes {REPORTS * REPORT_BYTES / 1e6} MB")
        for _ in range(REPORTS):
            await board.publish("reports", self._reports.randbytes(REPORT_BYTES))

    async def _lose_state(self, board: Board, image: Image | None) -> None:
        other = self._running(but=board)
        await self._end(board)
        self._tell(f"{board.name} gets {'its backup' if image else 'an empty disk'}")
        board.lose_state(image)
        if self._office.messenger is board:  # the authority's last word may be lost with the disk
            await self._office.publish(other)

    async def _commission(self, board: Board) -> None:
        """Start a board that has lost its state. It may work and restart before its first link."""
        starts_alone = self._pick([0, 0, 1, 2])
        if not starts_alone:
            await self._start(board)
            return
        await self._work_alone(board, starts_alone)
        self._tell(f"{board.name} is connected")
        self._fleet.heal(board)

    async def _work_alone(self, board: Board, starts: int) -> None:
        self._cut_off(board)
        for _ in range(starts):
            await self._end(board)
            await self._start(board)
            for write in self._random.sample(
                [self.send_order, self._retain, self._count, self._reading], 3
            ):
                await write(board)
            await self._act_alone(board)
            await self._fleet.wait(self._pick([0.3, 1.5, 1.5, 1.5, 18]))

    async def _act_alone(self, board: Board) -> None:
        """Let the agents of a board work before its first link."""
        for operation in self._agents.sample([self._add, self._insert, self._erase], 2):
            await operation(board)

    async def _start(self, board: Board) -> None:
        self._tell(f"{board} starts")
        await board.start()

    async def _change_release(self, board: Board, code: Release) -> None:
        """Restart a board with another release. As the manual says, the way back begins with a clean stop."""
        await self._end(board, is_clean=board.release.name == PRESENT)
        board.release = code
        await self._start(board)

    async def _end(self, board: Board, *, is_clean: bool = False) -> None:
        if board.is_running:
            how = self._pick("stop" if is_clean else each for each in UNSTORED_S)
            self._tell(f"{board.name} ends ({how})")
            await board.end(how)

    def _cut_off(self, *boards: Board) -> None:
        self._tell(f"{'+'.join(each.name for each in boards)} cannot reach the others")
        self._fleet.split(*boards)

    def _record(
        self,
        board: Board,
        key: Key,
        value: int | None,
        counter: int | None = None,
        operator: str = "",
        *,
        ttl_s: float = inf,
    ) -> Write:
        writes = self._fleet.history.writes[key]
        order = len(writes) if counter is None else counter
        writes.append(
            Write(
                key,
                value,
                order,
                board.name,
                self._fleet.ledger.now(),
                operator,
                board.clock_error_s,
                self._seen(board, key),
                ttl_s,
                board.can_notice_lag,
                board.has_heard_time,
            )
        )
        signed = f", by {operator} with counter {counter}" if operator else ""
        lifetime = f", for {ttl_s} s" if ttl_s < inf else ""
        self._tell(f"{key} = {value} at {board.name}{signed}{lifetime}")
        return writes[-1]

    def _seen(self, board: Board, key: Key) -> frozenset[int]:
        if key.kind not in STAMPED_KINDS or not board.is_running:
            return frozenset()
        history, holdings = self._fleet.history, dict(board.holdings)
        history.observe(holdings, board.read(written_values), self._fleet.ledger.now())
        return frozenset(each.order for each in history.surely_held(key, holdings))

    async def _pause(self) -> None:
        await self._fleet.wait(self._pick(PAUSES_S))

    def _at_hand(self) -> list[Board]:
        return [each for each in self._fleet.boards if each not in self._fleet.shelved]

    def _running(self, but: Board | None = None) -> Board:
        return self._pick(each for each in self._fleet.running if each is not but)

    def _pick(self, choices: Iterable[T]) -> T:
        self._require(listed := list(choices))
        return self._random.choice(listed)

    def _require(self, condition: object) -> None:
        if not condition:
            raise _ImpossibleError

    def _tell(self, text: str) -> None:
        self._fleet.ledger.tell(f"{self._name}: {text}")


async def remove_device(fleet: Fleet, name: str, via: Board) -> None:
    """Do what `flockmq fleet remove` does at a board, and record it."""
    fleet.removed_starts[name] = via.read(status_incarnations).get(name, 0)
    await via.publish(REMOVE_TOPIC, name.encode())
    removal = Write(Key("state", name), None, 0, via.name, fleet.ledger.now())
    fleet.retired[name], via.holdings[removal] = removal, 0
