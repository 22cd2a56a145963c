"""Keeps copies of the sessions of neighbours, as their reports ask for.

Decides: when a copy is fetched, and when it ends: if its session has moved or ended, has another keeper, or has expired
while its holder is away.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.migration.checkpoints import covers
from flockmq_broker.server.migration.host import Declined, NotMoved
from flockmq_broker.server.migration.limits import (
    ASK_AGAIN_S,
    COPIES_MAX,
    FETCHES_MAX,
    RETRY_S,
    TICK_S,
)
from flockmq_broker.server.migration.replication.replica import Copy, Record
from flockmq_broker.server.migration.tap import version_of
from flockmq_broker.server.migration.transfer.fetch import Fetch, Fetched
from flockmq_broker.server.migration.wire import NUMBER_MAX, Filters, Has, Open, Row, Verdict
from flockmq_broker.storage.delivery_log.losses import Cause, Kind

if TYPE_CHECKING:
    from flockmq_broker.server.migration.channel import Channel
    from flockmq_broker.server.migration.checkpoints import Vector
    from flockmq_broker.server.migration.directory import Directory
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.wire import Notice, Progress, Report

__all__ = ["Keeper"]

logger = get_logger(__name__)


class Keeper:
    """The copies on one device."""

    def __init__(self, host: Host, channel: Channel, directory: Directory) -> None:
        self.copies: dict[int, Copy] = {}
        """By line."""
        self.fetching: set[int] = set()
        """The lines that are being fetched, or wait for that."""
        self._host, self._channel, self._directory = host, channel, directory
        self._titles: dict[str, Copy] = {}
        self._pausing: set[int] = set()
        """The lines whose last fetch has just failed."""
        self._turns = asyncio.Semaphore(FETCHES_MAX)
        self._has_copies = asyncio.Event()
        self._gaps = 0

    def start(self) -> None:
        """Go on with the stored copies."""
        host = self._host
        filters = dict(host.take_stored("filters", Filters))
        for title, record in host.take_stored("copy", Record):
            if title in filters and (Kind.COPY, title) in host.log.readers:
                lost = (loss for loss in host.log.losses if loss.name == title)
                record.state.is_whole &= not any(lost)
                copy = Copy(host, record, filters[title])
                copy.count_down(is_away=True)
                self._add(copy)
        for reader in list(host.log.readers.values()):
            if reader.kind is Kind.COPY and reader.name not in self._titles:
                host.log.close(reader)
        host.spawn(self._keep())

    def close(self) -> None:
        """Store all messages of the copies, since the device stops."""
        self.note_gaps()
        for copy in self.copies.values():
            copy.use_log()
            copy.store()

    def note_gaps(self) -> None:
        """Note that all copies may lack messages, if the mesh has given some up."""
        if self._gaps != (gaps := self._host.gaps()):
            self._gaps = gaps
            for copy in self.copies.values():
                copy.state.is_whole = False
                copy.store()

    def remove(self, copy: Copy, *, passes_on: bool = False) -> None:
        """End a copy. If it `passes_on` its messages, their reader stays."""
        del self.copies[copy.record.line], self._titles[copy.record.title]
        copy.close()
        if not passes_on:
            self._host.log.close(copy.reader)
        self._directory.put(Row(copy.record.key, copy.record.line, 0, Has.NOTHING))

    def on_link_down(self, peer: str) -> None:
        """Let the sessions of a neighbour that may be dead begin to expire."""
        for copy in self.copies.values():
            if copy.record.holder == peer and copy.ends_s is None:
                copy.count_down(is_away=True)
                copy.use_log()

    def on_notice(self, sender: str, notice: Notice) -> None:
        """End the copies that a notice shows to be outdated."""
        if notice.whole and notice.keeper != self._host.device:
            for copy in [each for each in self.copies.values() if each.record.holder == sender]:
                self.remove(copy)
        for row in notice.sessions:
            if row.line in self.copies:
                self._judge(self.copies[row.line])

    def on_report(self, holder: str, report: Report) -> list[Verdict]:
        """Take a holder's report, and answer for each session."""
        if any(each.vector >= len(report.vectors) for each in report.sessions):
            raise NotMoved("the report lacks a vector")
        self.note_gaps()
        passed = self._host.passed()
        return [
            self._on_progress(holder, each, report.vectors[each.vector], passed)
            for each in report.sessions
        ]

    def _on_progress(self, holder: str, news: Progress, done: Vector, passed: Vector) -> Verdict:
        copy = self.copies.get(news.line)
        if copy is None or copy.record.holder != holder:
            return self._fetch_soon(holder, news)
        state, standing = copy.state, news.standing
        is_new = (standing.visit, standing.left_s is None) != (
            state.standing.visit,
            state.standing.left_s is None,
        )
        state.is_exact &= not is_new
        state.standing = standing
        copy.count_down()
        if news.version != copy.version:
            state.is_whole = False
        else:
            copy.done.update(done)
        if is_new:
            copy.store()
        copy.choose_place()
        if not state.is_whole or (news.wants_exact and not state.is_exact):
            return self._fetch_soon(holder, news)
        self._host.spawn(copy.drop_done())
        return Verdict.WAITING if copy.waiting or not covers(passed, copy.done) else Verdict.DONE

    def _fetch_soon(self, holder: str, news: Progress) -> Verdict:
        if news.line in self._pausing:
            return Verdict.NO_ROOM
        if news.line not in self.fetching:
            count = len(self.copies) + len(self.fetching) + len(self._pausing)
            if count - (news.line in self.copies) >= COPIES_MAX:
                return Verdict.NO_ROOM
            self.fetching.add(news.line)
            self._host.spawn(self._fetch(holder, Open(news.name, news.key, news.line, None)))
        return Verdict.MISSING

    async def _fetch(self, holder: str, request: Open) -> None:
        def on_opened(filters: Filters) -> None:
            copy = self.copies.get(request.line)
            if copy is not None and copy.version != version_of(filters):
                copy.follow(filters)

        try:
            async with self._turns:
                began_s = time.monotonic()
                fetched = await Fetch(self._host, self._channel, holder, request).run(on_opened)
        except NotMoved as error:
            logger.info("no copy of %s can be fetched from %s: %s", request.name, holder, error)
            if not isinstance(error, Declined):
                self._pausing.add(request.line)
                pause_s = min(ASK_AGAIN_S, RETRY_S + 10 * (time.monotonic() - began_s))
                asyncio.get_running_loop().call_later(pause_s, self._pausing.discard, request.line)
            return
        finally:
            self.fetching.discard(request.line)
        if fetched is not None:
            record = Record(request.name, holder, request.key, request.line, fetched.state)
            self._install(record, fetched)

    def _install(self, record: Record, fetched: Fetched) -> None:
        self.note_gaps()
        rows = self._directory.rows(record.key, record.line)
        is_here = any(d == self._host.device and row.has is Has.SESSION for d, row in rows)
        if is_here or self._is_outdated(record):
            self._host.log.close(fetched.reader)
            return
        for old in {self.copies.get(record.line), self._titles.get(record.title)}:
            if old is not None:
                self.remove(old)
        self._host.log.rename(fetched.reader, Kind.COPY, record.title)
        copy = Copy(self._host, record, fetched.filters)
        copy.count_down()
        copy.mark(self._host.vector())
        self._host.store("filters", record.title, fetched.filters)
        copy.store()
        self._add(copy)
        if record.holder not in self._host.linked:
            self.on_link_down(record.holder)

    def _add(self, copy: Copy) -> None:
        self.copies[copy.record.line] = self._titles[copy.record.title] = copy
        self._directory.put(copy.row)
        self._has_copies.set()

    def _is_outdated(self, record: Record) -> bool:
        return any(
            row.epoch > record.state.epoch
            and (row.has is Has.END or (row.holder or device) != record.holder)
            for device, row in self._directory.rows(record.key, record.line)[:1]
        )

    def _judge(self, copy: Copy) -> None:
        """End a copy if its session has ended or moved, and otherwise follow its holder's epoch."""
        _, row = self._directory.rows(copy.record.key, copy.record.line)[0]
        if self._is_outdated(copy.record):
            self.remove(copy)
        elif row.epoch > copy.state.epoch:
            copy.state.epoch = row.epoch
            copy.store()
            self._directory.put(copy.row)

    def expire(self) -> None:
        """End the sessions that have expired while their holders are away."""
        now_s = time.monotonic()
        for copy in [c for c in self.copies.values() if c.ends_s is not None and c.ends_s <= now_s]:
            record = copy.record
            is_held = self._directory.lists(record.holder, record.key, record.line)
            if not is_held or record.holder not in self._host.linked:
                if copy.waiting:
                    self._host.lose(record.name, copy.waiting, Cause.EXPIRED, copy.reader.since_ms)
                self.remove(copy)
                epoch = min(copy.state.epoch + 1, NUMBER_MAX)  # a holder that lives is further
                self._directory.put(Row(record.key, record.line, epoch, Has.END))

    async def _keep(self) -> None:
        while await self._has_copies.wait():
            await asyncio.sleep(TICK_S)
            self.note_gaps()
            self.expire()
            if any(copy.needs_mark for copy in self.copies.values()) and self._host.settle():
                vector = self._host.vector()
                for copy in self.copies.values():
                    if copy.needs_mark:
                        copy.mark(vector)
            for copy in list(self.copies.values()):
                if not copy.is_closed:
                    await copy.drop_done()
                if not copy.is_closed:
                    copy.choose_place()
            if not self.copies:
                self._has_copies.clear()
