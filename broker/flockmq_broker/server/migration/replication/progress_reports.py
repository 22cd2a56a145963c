"""Chooses the neighbour that keeps the copies of this device's sessions, and tells it how far their clients have come.

A report goes out at once when a client comes, goes or changes its filters, and each tick while messages are done.
Nothing is sent about sessions that rest. On failure: without a keeper, sessions move only while this device runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.migration.host import NotMoved, wait_until
from flockmq_broker.server.migration.limits import (
    ANSWER_S,
    ASK_AGAIN_S,
    KEEPER_AWAY_S,
    LAST_ANSWER_S,
    LOOK_S,
    RETRY_S,
    SUBACK_S,
    TICK_S,
)
from flockmq_broker.server.migration.wire import Ask, Progress, Report, Verdict

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.migration.channel import Channel
    from flockmq_broker.server.migration.checkpoints import Vector
    from flockmq_broker.server.migration.directory import Directory
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.local_session import Held

__all__ = ["Reports"]


class Reports:
    """The reports of one device.

    Args:
        host: The device.
        channel: To the keeper.
        directory: Names the keeper, and shows which copies it has.
        sessions: Returns the sessions to report about.
    """

    def __init__(
        self, host: Host, channel: Channel, directory: Directory, sessions: Callable[[], list[Held]]
    ) -> None:
        self._host, self._channel, self._directory = host, channel, directory
        self._sessions = sessions
        self._woken = asyncio.Event()
        self._heard_s = time.monotonic()
        """When the keeper was last known to be there."""
        self._asked_s: dict[str, float] = {}
        """By neighbour that has not answered: when it was asked."""
        self._is_reset = False
        """Whether the keeper may know nothing of earlier reports."""
        self._answers: dict[Held, tuple[asyncio.TimerHandle, list[Callable[[], None]]]] = {}
        """Those that wait for a copy, with the end of their time."""

    def wake(self) -> None:
        """Report what has changed now."""
        self._woken.set()

    def delays(self, held: Held, answer: Callable[[], None]) -> bool:
        """Return whether an answer to a client waits until the copy has its filters, for SUBACK_S at most.

        After that time none waits until the copy has caught up, or a client with 500 filters would wait for each.
        """
        if held not in self._answers:
            if held.is_copy_late or not self._awaits_copy(held):
                return False
            timer = asyncio.get_running_loop().call_later(SUBACK_S, self._answer, held)
            self._answers[held] = timer, []
            self.wake()
        self._answers[held][1].append(answer)
        return True

    def _awaits_copy(self, held: Held) -> bool:
        keeper = self._directory.keeper
        is_there = keeper in self._host.linked and keeper not in self._asked_s
        return is_there and not held.is_copied and held.verdict is not Verdict.NO_ROOM

    def _answer(self, held: Held) -> None:
        timer, answers = self._answers.pop(held)
        timer.cancel()
        held.is_copy_late = self._awaits_copy(held)
        for answer in answers:
            answer()

    def on_link(self, peer: str, *, up: bool) -> None:
        """Note that the link to a neighbour came up or went down."""
        self._asked_s.pop(peer, None)
        if peer == self._directory.keeper:
            self._heard_s, self._is_reset = time.monotonic(), True
        if up:
            self.wake()

    async def find_keeper(self) -> bool:
        """Wait no longer for a keeper that is away, since the device stops. Return whether there is one soon."""
        linked, directory = self._host.linked, self._directory
        if directory.keeper and directory.keeper not in linked:
            self._heard_s = -math.inf
            self.wake()
            await wait_until(lambda: not linked or directory.keeper in {"", *linked}, ANSWER_S)
        return directory.keeper in linked

    async def run(self, has_sessions: Callable[[], bool]) -> None:
        """Report until cancelled."""
        while True:
            for held in [each for each in self._answers if not self._awaits_copy(each)]:
                self._answer(held)
            pause_s = LOOK_S if self._answers else TICK_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(
                    pause_s if has_sessions() and self._host.linked else None
                ):
                    await self._woken.wait()
            self._woken.clear()
            if not has_sessions() or not self._host.linked:
                continue
            keeper = self._directory.keeper
            try:
                if keeper in self._host.linked and keeper not in self._asked_s:
                    await self._report(keeper)
                    self._heard_s = time.monotonic()
                elif not keeper or time.monotonic() - self._heard_s > KEEPER_AWAY_S:
                    await self._choose()
            except NotMoved:
                self._is_reset = True
                if time.monotonic() - self._heard_s > KEEPER_AWAY_S:
                    self._asked_s[keeper] = time.monotonic()
                await asyncio.sleep(RETRY_S)
            if self._woken.is_set():
                await asyncio.sleep(LOOK_S)  # so that a thousand filters make few reports

    async def _choose(self) -> None:
        """Find a neighbour that answers. Release 0.1.0, without a boot number, would show the question to clients."""
        host, now_s = self._host, time.monotonic()
        self._asked_s = {n: at_s for n, at_s in self._asked_s.items() if now_s - at_s < ASK_AGAIN_S}
        for name in sorted(host.linked, key=lambda each: text_hash(f"{host.device}\0{each}")):
            if name not in self._asked_s and host.mesh.boot_of(name):
                try:
                    is_willing = await self._channel.call(name, Ask(0), bool, LAST_ANSWER_S)
                except NotMoved:
                    is_willing = False
                if not is_willing:
                    if name in host.linked:
                        self._asked_s[name] = time.monotonic()
                    continue
                self._directory.name_keeper(name)
                self._heard_s, self._is_reset = time.monotonic(), True
                self.wake()
                return
        self._directory.name_keeper("")

    async def _report(self, keeper: str) -> None:
        if not self._host.settle():
            return
        vector, is_reset, self._is_reset = self._host.passed(), self._is_reset, False
        now_s = time.monotonic()
        due: list[tuple[Held, Vector]] = []
        report = Report([], [])
        places: dict[tuple[int, int], int] = {}
        # Those in use come first, also when their copies are fetched.
        for held in sorted(self._sessions(), key=lambda each: not each.is_visited):
            held.follow(vector)
            name = held.name
            if is_reset or not self._directory.lists(keeper, name.key, name.line):
                held.verdict = max(held.verdict, Verdict.MISSING)
                held.reported = {}
            has_news = held.verdict is Verdict.WAITING and held.done != held.reported
            is_missing = held.verdict >= Verdict.MISSING and held.pauses_until_s <= now_s
            if not (held.is_changed or has_news or is_missing):
                continue
            pair = id(held.reported), id(held.done)  # most sessions share both
            if pair not in places:
                places[pair] = len(report.vectors)
                report.vectors.append(dict(held.done.items() - held.reported.items()))
            session = held.session.client_id
            state = held.version, held.standing, held.wants_exact, places[pair]
            report.sessions.append(Progress(session, name.key, name.line, *state))
            held.is_changed = False
            due.append((held, held.done))
        if not due:
            return
        verdicts: list[Verdict] = await self._channel.call(
            keeper, report, list[Verdict], LAST_ANSWER_S
        )
        for (held, done), sent, verdict in zip(due, report.sessions, verdicts, strict=False):
            held.verdict, held.copied_version = verdict, sent.version
            held.pauses_until_s = now_s + KEEPER_AWAY_S * (verdict is Verdict.NO_ROOM)
            held.reported = done if verdict < Verdict.MISSING and not held.is_changed else {}
            if verdict < Verdict.MISSING and not held.is_changed:
                held.wants_exact = held.is_copy_late = False
                held.is_visited = held.session.output is not None
                rows = self._directory.rows(held.name.key, held.name.line)
                if (self._host.device, held.row) in rows:  # it has not left meanwhile
                    held.on_copied(keeper, self._directory.others(held.name))
