"""Brings a client's session to the device that it connects to: from its holder if that answers, else from its copy.

Decides: which session a client gets. One that is here counts, since a stale one is dropped as soon as that is known.
Otherwise it is the newest that the directory has under its name and roles. A clean start ends all of these.

Assumes: one event loop. On failure: if the session cannot be fetched in time, the client is told to try again, and the
fetch goes on. If no device that has it answers, the client gets a new session, and the loss is named. The source keeps
a session until this device has it on its disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING
from weakref import WeakSet

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.clients.shared_subscriptions.registry import PREFIX
from flockmq_broker.server.links.manager import LINKS_MAX
from flockmq_broker.server.migration.channel import Channel
from flockmq_broker.server.migration.directory import Directory
from flockmq_broker.server.migration.host import NotMoved, wait_until
from flockmq_broker.server.migration.limits import (
    ANSWER_S,
    CALL_S,
    CONNECT_S,
    FETCHES_MAX,
    LAST_ANSWER_S,
    LOST_ANSWER_S,
    START_S,
)
from flockmq_broker.server.migration.local_session import Name
from flockmq_broker.server.migration.local_sessions import Holder, key_of
from flockmq_broker.server.migration.replication.replica_store import Keeper
from flockmq_broker.server.migration.transfer.fetch import Fetch, Fetched, is_in_flight
from flockmq_broker.server.migration.transfer.restore import doubtful_ids, name_losses, open_session
from flockmq_broker.server.migration.transfer.source import Lender
from flockmq_broker.server.migration.transfer.subscription_merge import take_offer
from flockmq_broker.server.migration.wire import Ask, Has, Offer, Open, Report, Row
from flockmq_broker.storage.delivery_log.losses import Cause, Movable
from flockmq_broker.topics.clients_topic import MOVING_PART

if TYPE_CHECKING:
    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.local_session import Held
    from flockmq_broker.server.migration.wire import Filters, Notice, Request

__all__ = ["Moving"]

logger = get_logger(__name__)


class Moving:
    """The sessions that move to and from one device; it is the `Moves` of its router."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._channel = Channel(host, self._serve)
        self.directory = Directory(host)
        self.holder = Holder(host, self._channel, self.directory, self._reported)
        self.keeper = Keeper(host, self._channel, self.directory)
        self._lender = Lender(host, self.holder, self.keeper)
        self._arriving: dict[str, asyncio.Task[None]] = {}
        """By name."""
        self._failed: WeakSet[asyncio.Task[None]] = WeakSet()
        self._mending = asyncio.Semaphore(FETCHES_MAX)
        self._gaps = 0
        self._lost: deque[str] = deque(maxlen=LINKS_MAX)
        """The last neighbours whose links have ended, and are not up again."""
        self.keeps_copies = True
        """Whether neighbours may choose this device as their keeper."""
        self.directory.on_notice = self._on_notice
        self.on_left, self.on_filter = self.holder.on_left, self.holder.on_filter
        self.on_removed, self.delays = self.holder.on_removed, self.holder.delays
        self.on_compared = host.compared.note

    # Called by the node.

    def start(self) -> None:
        """Go on with what was stored. Call before any message arrives."""
        self.directory.start()
        self.holder.start()
        self.keeper.start()

    async def stop(self) -> list[asyncio.Task[None]]:
        """Hand the sessions to the keeper, while the links are still up. Returns the tasks that it has cancelled."""
        await self.holder.leave()
        self.keeper.close()
        return self._host.close()

    def on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - called for each link
        """Note that the link to a neighbour came up or went down."""
        if peer in self._lost:
            self._lost.remove(peer)
        if up:
            self._host.linked.add(peer)
            self.directory.on_link_up()
        else:
            self._host.linked.discard(peer)
            self._lost.append(peer)
            self.keeper.on_link_down(peer)
        self.holder.reports.on_link(peer, up=up)

    # Called by the broker: see `Moves`.

    async def bring(self, name: str, client: AdmittedClient, address: str, *, clean: bool) -> bool:
        """Bring a session here if it is elsewhere. Return False if its client must try again."""
        key = key_of(name, client)
        if key is not None and not clean:
            await wait_until(lambda: self.directory.is_known, START_S)
            if (held := self.holder.sessions.get(name)) is not None and held.is_contested:
                self.holder.give_up(held)
            if name not in self._host.router.sessions and self.directory.lines(key):
                self._begin(Open(name, key, 0, address))
        if (task := self._arriving.get(name)) is not None:
            if clean:
                task.cancel()
            await asyncio.wait([task], timeout=CONNECT_S)
            if not task.done():
                return False
            if not clean and (task.cancelled() or task.exception() or task in self._failed):
                return False
        return not self.holder.is_leaving

    def on_connected(self, session: Session, address: str, *, clean: bool) -> None:
        """Note that a client has connected; without an address it is on this machine."""
        key = key_of(session.client_id, session.client) if address else None
        for rows in self.directory.lines(key) if key is not None and clean else ():
            row = rows[0][1]
            if (copy := self.keeper.copies.get(row.line)) is not None:
                self.keeper.remove(copy)
            self.directory.put(Row(row.key, row.line, self._host.epoch_above(row.epoch), Has.END))
        self.holder.on_connected(session, key, address)

    def statistics(self) -> Movable:
        """Return how many sessions can move, and how many of them have a copy."""
        keeper, sessions = self.directory.keeper, self.holder.sessions.values()
        is_there = keeper in self._host.linked
        copied = sum(is_there and held.is_copied for held in sessions)
        return Movable(len(sessions), copied, keeper if copied else "", len(self.keeper.copies))

    def on_message(self, payload: bytes, sender: str) -> None:
        """Take a message of another device that begins with MOVING_PART or MOVING_LIST."""
        if payload.startswith(MOVING_PART):
            self._channel.on_message(payload, sender)
        else:
            # Not now, in the middle of a turn's messages.
            self._host.spawn(self._read_notice(payload, sender))

    # Other devices.

    async def _read_notice(self, payload: bytes, sender: str) -> None:
        self.directory.on_message(payload, sender)

    def _on_notice(self, sender: str, notice: Notice) -> None:
        self.holder.on_notice(notice)
        self.keeper.on_notice(sender, notice)

    async def _serve(self, sender: str, request: Request) -> object:
        if isinstance(request, Report):
            if any(each.line in self.holder.lines for each in request.sessions):
                raise NotMoved("a session of the report has moved here")
            return self.keeper.on_report(sender, request)
        if isinstance(request, Ask):
            return self._lender.has(request.line) if request.line else self.keeps_copies
        if isinstance(request, Offer):
            take_offer(self._host, self.holder.lines.get(request.line), request)
            return None
        if isinstance(request, Open):
            return await self._lender.open(sender, request)
        return await self._lender.go_on(sender, request)

    def _reported(self) -> list[Held]:
        """Return the sessions to report about. After a gap, the keeper may have more of them than this device."""
        sessions = self.holder.sessions
        if self._gaps != (gaps := self._host.gaps()):
            self._gaps = gaps
            for name, held in sessions.items():
                if not held.is_visited:
                    self._begin(Open(name, held.name.key, held.name.line, ""))
        return [
            held
            for name, held in sessions.items()
            if not held.is_contested and name not in self._arriving
        ]

    # Sessions that arrive.

    def _begin(self, request: Open) -> None:
        if request.name not in self._arriving:
            task = self._arriving[request.name] = self._host.spawn(self._arrive(request))
            # Not in the task, which may be cancelled before it begins.
            task.add_done_callback(lambda _: self._arriving.pop(request.name))

    async def _arrive(self, request: Open) -> None:
        try:
            await (self._mend(request) if request.line else self._find(request))
        except (NotMoved, StoreFailed) as error:
            level = logging.WARNING if request.address else logging.INFO
            logger.log(level, "the session of %s cannot be fetched: %s", request.name, error)
            if request.address:
                self._failed.add(self._arriving[request.name])

    async def _find(self, request: Open) -> None:
        """Fetch the newest session with a name, from the first device that answers."""
        rows = next(iter(self.directory.lines(request.key)), [])
        if not rows:
            return
        device, newest = rows[0]
        holder, request.line = newest.holder or device, newest.line
        sources = [holder] if self.directory.lists(holder, newest.key, newest.line) else []
        sources += [device for device, row in rows if row.holder == holder]
        for source in sources:
            if source == self._host.device:
                await self._take_copy(request, newest.epoch)
                return
            seconds = self._patience_s(source, is_last=source == sources[-1])
            try:
                has = await self._channel.call(source, Ask(request.line), bool, seconds)
            except NotMoved:
                continue
            if has:
                fetched = await Fetch(self._host, self._channel, source, request).run()
                if fetched is not None:
                    fetched.state.is_whole &= source == holder or not _shares(fetched.filters)
                    await self._settle_in(request, fetched, newest.epoch, holder)
                return
        now = [
            each[0] for each in self.directory.lines(request.key) if each[0][1].line == newest.line
        ]
        if now == rows[:1]:
            self._host.lose(request.name, 0, Cause.UNREACHABLE)
        elif now:
            raise NotMoved("it has moved meanwhile")

    def _patience_s(self, source: str, *, is_last: bool) -> float:
        """Return how long a device may take to say that it has a session."""
        if is_last:
            return CALL_S if source in self._host.linked else LAST_ANSWER_S
        return LOST_ANSWER_S if source in self._lost else ANSWER_S

    async def _mend(self, request: Open) -> None:
        """Replace a session of this device by its copy, if that has messages that the mesh has given up here."""
        async with self._mending:
            held, keeper = self.holder.sessions.get(request.name), self.directory.keeper
            if held is None or keeper not in self._host.linked:
                return
            session, visit = held.session, held.visit
            fetched = await Fetch(
                self._host, self._channel, keeper, request, needs_whole=True
            ).run()
        if fetched is None:
            return
        has_more = fetched.reader.waiting > session.waiting + len(session.window.unfinished())
        is_same = fetched.filters == session.subscriptions and held.visit == visit
        if has_more and is_same and self.holder.sessions.get(request.name) is held:
            self.holder.give_up(held)
            await self._settle_in(request, fetched, held.name.epoch, keeper, is_only=True)
        else:
            self._host.log.close(fetched.reader)

    async def _take_copy(self, request: Open, epoch: int) -> None:
        if (copy := await self._lender.copy_of(request)) is None:
            return
        await copy.drop_done()
        reader, limits = copy.reader, self._host.router.limits
        found = await reader.read(
            reader.position, limits.inflight_messages_max, 4 * limits.inflight_bytes_max
        )
        if copy.is_closed:
            raise NotMoved("its copy has changed meanwhile")
        copy.state.is_whole &= not _shares(copy.filters)
        copy.use_log()
        copy.store()
        self.keeper.remove(copy, passes_on=True)
        fetched = Fetched(
            copy.filters, copy.state, reader, list(takewhile(is_in_flight, found.entries))
        )
        await self._settle_in(request, fetched, epoch, copy.record.holder, is_only=True)

    async def _settle_in(
        self, request: Open, fetched: Fetched, epoch: int, source: str, *, is_only: bool = False
    ) -> None:
        """Make a session of what has arrived, and claim it once it is stored, or at once if it `is_only` here."""
        host, name = self._host, request.name
        if name in host.router.sessions:  # a program of this machine has taken its name
            host.log.close(fetched.reader)
            return
        doubtful = doubtful_ids(fetched)
        session = open_session(host, name, fetched)
        try:
            if not is_only:
                await host.saved()
        except BaseException:
            if not session.is_removed and session.output is None:
                host.router.remove_session(session)
            raise
        if session.is_removed or session.output is not None:
            return
        if (copy := self.keeper.copies.get(request.line)) is not None:
            self.keeper.remove(copy)
        epoch = host.epoch_above(max(epoch, fetched.state.epoch))
        known = Name(request.key, request.line, epoch, fetched.state.ahead_ms, frozenset({source}))
        held = self.holder.hold(session, known)
        held.doubtful_ids = doubtful
        name_losses(host, name, fetched)
        logger.info("the session of %s has moved here, with %d messages", name, session.waiting)


def _shares(filters: Filters) -> bool:
    """Return whether a session has shared subscriptions. A copy lacks what waited for them at its holder."""
    return any(each.startswith(PREFIX) for each in filters)
