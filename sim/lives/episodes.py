"""Episodes: scripted sequences of steps, each of which only one mechanism of replication survives.

The mechanisms overlap, so random steps seldom depend on the rarer ones. A stored message repeats a deletion, for
instance, and then no compacted tombstone is needed. An episode removes these other ways. Each drawn life begins with
one, and an ordinary check follows it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, cast

from flockmq_broker.mqtt import packets
from sim.lives.steps import Step
from sim.lives.view import Key

if TYPE_CHECKING:
    from sim.lives.board import Board
    from sim.lives.write import Write

__all__ = ["EPISODES", "Episode", "draw_episode"]

EPISODES: Final = "spare", "heirs", "blackout", "detour", "rivals"
AWAY_DAYS: Final = 12, 21, 35
"""Longer than the ten days for which a tombstone stays in the retained map."""
SYNC_S: Final = 10.0
"""The time for a board that starts to link, to get all that the others have, and to store it."""
KEEP_ALIVE_S: Final = 2
WILL_S: Final = 20.0
"""The time by which a neighbour has published a will: it waits for the link, the keep-alive and other neighbours."""
_CLEAN_WITH_RETAINED_WILL: Final = 0x2E


def draw_episode(seed: int) -> str:
    """Return the name of a life's first step. Consecutive seeds take turns, so a short sweep has every episode."""
    return f"{EPISODES[seed % len(EPISODES)]}.0"


class Episode(Step):
    """One episode, for a fleet of at least three linked boards."""

    async def _spare(self) -> None:
        """A spare returns with a value that was deleted weeks ago. All others have restarted since."""
        spare, *others = self._cast()
        await self._delete_during_absence(spare, others)
        await self._restart_together(others)
        await self._start(spare)
        await self._fleet.wait(SYNC_S)

    async def _heirs(self) -> None:
        """A spare returns with a value that was deleted weeks ago. All others have got new disks since, one by one."""
        spare, *others = self._cast()
        deletion = await self._delete_during_absence(spare, others)
        for each in others:
            await self._lose_state(each, None)
            await self._start(each)
            await self._fleet.wait(SYNC_S)
            # No user can see that a board knows an old deletion, but the guarantees promise it for every disk.
            if any(deletion in other.holdings for other in others):
                each.holdings[deletion] = 0
        await self._start(spare)
        await self._fleet.wait(SYNC_S)

    async def _blackout(self) -> None:
        """A board loses power together with a client that has a will, and returns with an empty disk."""
        fleet, (board, *others) = self._fleet, self._cast()
        key, number = self._own_key(), fleet.next_number()
        client = _ClientWithWill(key.name, b"%d" % number)
        await fleet.wait(SYNC_S)
        await board.process.spawn(fleet.network.connect(board.machine.address, lambda: client))
        await fleet.wait(KEEP_ALIVE_S)
        self._tell(f"{board.name} and its client lose power")
        await board.end("power")
        will = self._record(board, key, number)
        await fleet.wait(WILL_S)
        for each in others:
            each.holdings.setdefault(will, fleet.ledger.now())
        await self._lose_state(board, None)
        await self._start(board)

    async def _detour(self) -> None:
        """A board counts on a new disk, and the board with its old contribution hears of that through a third one."""
        fleet, (counter, messenger, *others) = self._fleet, self._cast()
        await self._end(messenger)
        await self._contribute_and_lose_disk(counter)
        fleet.split(counter, messenger)
        await self._start(counter)
        await self._start(messenger)
        await self._contribute(counter)
        await fleet.wait(SYNC_S)
        await self._end(counter)
        self._tell(f"{messenger.name} is connected to {others[0].name}")
        fleet.heal(counter, messenger)
        await fleet.wait(SYNC_S)
        await self._restart_together(fleet.running)
        await self._start(counter)
        await fleet.wait(SYNC_S)

    async def _rivals(self) -> None:
        """Both sides of a split change the same settings, with the same counters."""
        one, other, *_ = self._cast()
        office = self._fleet.office
        self._cut_off(one)
        for name in ("first", "second", "third", "fourth"):  # a digest decides each tie
            for board, operator in zip((one, other), office.operators, strict=True):
                key, number = Key("setting", name), self._fleet.next_number()
                counter = await office.change_setting(operator, board, name, number)
                board.holdings[self._record(board, key, number, counter, operator)] = 0
        await self._heal()
        await self._fleet.wait(SYNC_S)

    # Parts of several episodes.

    def _cast(self) -> list[Board]:
        """Return the running boards in a random order."""
        boards = self._fleet.running
        self._require(len(boards) > 2)
        return self._random.sample(boards, len(boards))

    def _own_key(self) -> Key:
        return Key("retained", f"kept/{self._name}")

    async def _write(self, board: Board) -> None:
        await self._retain(board, self._own_key().name)

    async def _delete_during_absence(self, spare: Board, others: list[Board]) -> Write:
        """Delete a value at QoS 0, so that no stored message can repeat the deletion, and let weeks pass."""
        key, deleter = self._own_key(), self._pick(others)
        await self._write(self._pick([spare, *others]))
        await self._fleet.wait(SYNC_S)
        await self._end(spare)
        await deleter.publish(key.name, b"", retain=True, qos=0)
        deletion = self._record(deleter, key, None)
        await self._weeks_pass()
        await self._fleet.wait(SYNC_S)
        return deletion

    async def _contribute(self, board: Board) -> None:
        """Change the board's contribution to a count, and its replica of a set."""
        await self._count(board)
        await self._change_set(board, "add", f"jobs/{self._fleet.next_number()}")

    async def _contribute_and_lose_disk(self, board: Board) -> None:
        await self._contribute(board)
        await self._fleet.wait(SYNC_S)
        await self._lose_state(board, None)

    async def _restart_together(self, boards: list[Board]) -> None:
        """Restart boards, so that they keep only what is on their disks."""
        for each in boards:
            await self._end(each)
        for each in boards:
            await self._start(each)

    async def _weeks_pass(self) -> None:
        self._tell(f"{(days := self._pick(AWAY_DAYS))} days pass")
        await self._fleet.pass_days(days)


class _ClientWithWill(asyncio.Protocol):
    """An MQTT client that leaves a retained will, and sends nothing else."""

    def __init__(self, topic: str, payload: bytes) -> None:
        self._will = packets.string_field(topic) + packets.string_field(payload.decode())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        head = packets.string_field("MQTT") + bytes([4, _CLEAN_WITH_RETAINED_WILL, 0, KEEP_ALIVE_S])
        body = head + packets.string_field("mortal") + self._will
        cast("asyncio.Transport", transport).write(
            packets.fixed_header(packets.CONNECT << 4, len(body)) + body
        )
