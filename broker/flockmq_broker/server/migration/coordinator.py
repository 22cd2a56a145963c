"""Session migration's entry point: fetches a connecting client's session from its owner, or else its replica.

Decides: which session a client gets. A local session wins, since a superseded one is dropped as soon as that is known.
Otherwise the client gets the newest session that the directory lists under its name and roles. A clean start ends all
of these sessions.

Assumes: one event loop. On failure: if the session cannot be fetched in time, the client is refused so that it retries,
and the fetch continues. If no device that has the session responds, the client gets a new session, and the loss is
recorded. The source keeps a session until this device has it on disk.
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
from flockmq_broker.server.migration.channel import MigrationChannel
from flockmq_broker.server.migration.directory import SessionDirectory
from flockmq_broker.server.migration.host import MigrationError, wait_until
from flockmq_broker.server.migration.limits import (
    ANSWER_S,
    CALL_S,
    CONNECT_S,
    FETCHES_MAX,
    LAST_ANSWER_S,
    LOST_ANSWER_S,
    START_S,
)
from flockmq_broker.server.migration.owned_session import SessionIdentity
from flockmq_broker.server.migration.owner import SessionOwner, session_key
from flockmq_broker.server.migration.replication.replica_holder import ReplicaHolder
from flockmq_broker.server.migration.transfer.fetch import (
    FetchedSession,
    SessionFetch,
    is_in_flight,
)
from flockmq_broker.server.migration.transfer.restore import (
    doubtful_ids,
    open_session,
    record_losses,
)
from flockmq_broker.server.migration.transfer.source import TransferSource
from flockmq_broker.server.migration.transfer.subscription_merge import accept_offer
from flockmq_broker.server.migration.wire import (
    DirectoryRow,
    FilterOffer,
    OpenRequest,
    ProbeRequest,
    ProgressReport,
    RowKind,
)
from flockmq_broker.storage.delivery_log.losses import LossCause, MigrationStatistics
from flockmq_broker.topics.clients_topic import MIGRATION_RPC_PREFIX

if TYPE_CHECKING:
    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.host import MigrationHost
    from flockmq_broker.server.migration.owned_session import OwnedSession
    from flockmq_broker.server.migration.wire import DirectoryNotice, Filters, MigrationRequest

__all__ = ["SessionMigration"]

logger = get_logger(__name__)


class SessionMigration:
    """Migrates sessions to and from one device. Implements `MigrationHooks` for the device's router."""

    def __init__(self, host: MigrationHost) -> None:
        self._host = host
        self._channel = MigrationChannel(host, self._serve)
        self.directory = SessionDirectory(host)
        self.holder = SessionOwner(host, self._channel, self.directory, self._reported)
        self.replica_holder = ReplicaHolder(host, self._channel, self.directory)
        self._transfer_source = TransferSource(host, self.holder, self.replica_holder)
        self._arriving: dict[str, asyncio.Task[None]] = {}
        """The running fetches, by session name."""
        self._failed: WeakSet[asyncio.Task[None]] = WeakSet()
        self._repair_slots = asyncio.Semaphore(FETCHES_MAX)
        self._gaps = 0
        self._lost_neighbours: deque[str] = deque(maxlen=LINKS_MAX)
        """The most recent neighbours whose links went down and have not come up again."""
        self.accepts_replicas = True
        """Whether neighbours may choose this device as their replica holder."""
        self.directory.on_notice = self._on_notice
        self.on_left, self.on_filter = self.holder.on_left, self.holder.on_filter
        self.on_removed, self.defers_reply = self.holder.on_removed, self.holder.defers_reply
        self.on_compared = host.compared.note

    # Called by the node.

    def start(self) -> None:
        """Resume from the stored state. Call this before any message arrives."""
        self.directory.start()
        self.holder.start()
        self.replica_holder.start()

    async def stop(self) -> list[asyncio.Task[None]]:
        """Hand the sessions to the replica holder while the links are still up. Return the cancelled tasks."""
        await self.holder.leave()
        self.replica_holder.close()
        return self._host.close()

    def on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - called for each link
        """Note that the link to a neighbour came up or went down."""
        if peer in self._lost_neighbours:
            self._lost_neighbours.remove(peer)
        if up:
            self._host.linked.add(peer)
            self.directory.on_link_up()
        else:
            self._host.linked.discard(peer)
            self._lost_neighbours.append(peer)
            self.replica_holder.on_link_down(peer)
        self.holder.reports.on_link(peer, up=up)

    # Called by the broker: see `MigrationHooks`.

    async def fetch_session(
        self, name: str, client: AdmittedClient, address: str, *, clean: bool
    ) -> bool:
        """Fetch a client's session if another device has it. Return False if the client must retry."""
        key = session_key(name, client)
        if key is not None and not clean:
            await wait_until(lambda: self.directory.is_loaded, START_S)
            if (held := self.holder.sessions.get(name)) is not None and held.is_contested:
                self.holder.give_up(held)
            if name not in self._host.router.sessions and self.directory.lineages(key):
                self._start_fetch(OpenRequest(name, key, 0, address))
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
        """Record that a client has connected. An empty address means a client on this machine."""
        key = session_key(session.client_id, session.client) if address else None
        for rows in self.directory.lineages(key) if key is not None and clean else ():
            row = rows[0][1]
            if (replica := self.replica_holder.replicas.get(row.line)) is not None:
                self.replica_holder.remove(replica)
            self.directory.put(
                DirectoryRow(row.key, row.line, self._host.epoch_above(row.epoch), RowKind.END)
            )
        self.holder.on_connected(session, key, address)

    def statistics(self) -> MigrationStatistics:
        """Return the numbers of migratable and replicated sessions, and of the replicas kept here."""
        replica_holder, sessions = self.directory.replica_holder, self.holder.sessions.values()
        is_linked = replica_holder in self._host.linked
        copied = sum(is_linked and held.is_replicated for held in sessions)
        return MigrationStatistics(
            len(sessions),
            copied,
            replica_holder if copied else "",
            len(self.replica_holder.replicas),
        )

    def on_message(self, payload: bytes, sender: str) -> None:
        """Handle another device's message that begins with MOVING_PART or MOVING_LIST."""
        if payload.startswith(MIGRATION_RPC_PREFIX):
            self._channel.on_message(payload, sender)
        else:
            # Deferred to a task, since this call comes in the middle of a turn's deliveries.
            self._host.spawn(self._read_notice(payload, sender))

    # Notices and requests of other devices.

    async def _read_notice(self, payload: bytes, sender: str) -> None:
        self.directory.on_message(payload, sender)

    def _on_notice(self, sender: str, notice: DirectoryNotice) -> None:
        self.holder.on_notice(notice)
        self.replica_holder.on_notice(sender, notice)

    async def _serve(self, sender: str, request: MigrationRequest) -> object:
        if isinstance(request, ProgressReport):
            if any(each.line in self.holder.lineages for each in request.sessions):
                raise MigrationError("a session of the report has moved here")
            return self.replica_holder.on_report(sender, request)
        if isinstance(request, ProbeRequest):
            return (
                self._transfer_source.has(request.line) if request.line else self.accepts_replicas
            )
        if isinstance(request, FilterOffer):
            accept_offer(self._host, self.holder.lineages.get(request.line), request)
            return None
        if isinstance(request, OpenRequest):
            return await self._transfer_source.open(sender, request)
        return await self._transfer_source.continue_transfer(sender, request)

    def _reported(self) -> list[OwnedSession]:
        """Return the sessions to include in progress reports.

        After a gap in the mesh, a replica may have more messages than its session, so this also starts their repair.
        """
        sessions = self.holder.sessions
        if self._gaps != (gaps := self._host.gaps()):
            self._gaps = gaps
            for name, held in sessions.items():
                if not held.may_have_delivered:
                    self._start_fetch(OpenRequest(name, held.name.key, held.name.line, ""))
        return [
            held
            for name, held in sessions.items()
            if not held.is_contested and name not in self._arriving
        ]

    # Incoming sessions.

    def _start_fetch(self, request: OpenRequest) -> None:
        if request.name not in self._arriving:
            task = self._arriving[request.name] = self._host.spawn(self._run_fetch(request))
            # Clean up in a callback, since the task may be cancelled before it starts.
            task.add_done_callback(lambda _: self._arriving.pop(request.name))

    async def _run_fetch(self, request: OpenRequest) -> None:
        try:
            await (
                self._repair_from_replica(request) if request.line else self._fetch_newest(request)
            )
        except (MigrationError, StoreFailed) as error:
            level = logging.WARNING if request.address else logging.INFO
            logger.log(level, "the session of %s cannot be fetched: %s", request.name, error)
            if request.address:
                self._failed.add(self._arriving[request.name])

    async def _fetch_newest(self, request: OpenRequest) -> None:
        """Fetch the newest session with the requested name from the first source that responds."""
        rows = next(iter(self.directory.lineages(request.key)), [])
        if not rows:
            return
        device, newest = rows[0]
        holder, request.line = newest.holder or device, newest.line
        sources = [holder] if self.directory.is_listed(holder, newest.key, newest.line) else []
        sources += [device for device, row in rows if row.holder == holder]
        for source in sources:
            if source == self._host.device:
                await self._promote_replica(request, newest.epoch)
                return
            seconds = self._probe_timeout_s(source, is_last=source == sources[-1])
            try:
                has_session = await self._channel.call(
                    source, ProbeRequest(request.line), bool, seconds
                )
            except MigrationError:
                continue
            if has_session:
                fetched = await SessionFetch(self._host, self._channel, source, request).run()
                if fetched is not None:
                    fetched.state.is_whole &= source == holder or not _has_shared_subscriptions(
                        fetched.filters
                    )
                    await self._install(request, fetched, newest.epoch, holder)
                return
        newest_now = [
            each[0]
            for each in self.directory.lineages(request.key)
            if each[0][1].line == newest.line
        ]
        if newest_now == rows[:1]:
            self._host.lose(request.name, 0, LossCause.UNREACHABLE)
        elif newest_now:
            raise MigrationError("the session moved to another device during the search")

    def _probe_timeout_s(self, source: str, *, is_last: bool) -> float:
        """Return how long a source may take to confirm that it has a session."""
        if is_last:
            return CALL_S if source in self._host.linked else LAST_ANSWER_S
        return LOST_ANSWER_S if source in self._lost_neighbours else ANSWER_S

    async def _repair_from_replica(self, request: OpenRequest) -> None:
        """Replace a local session by its replica if the replica has messages that were lost here in a gap."""
        async with self._repair_slots:
            held, replica_holder = (
                self.holder.sessions.get(request.name),
                self.directory.replica_holder,
            )
            if held is None or replica_holder not in self._host.linked:
                return
            session, connection_id = held.session, held.connection_id
            fetched = await SessionFetch(
                self._host, self._channel, replica_holder, request, needs_whole=True
            ).run()
        if fetched is None:
            return
        has_more = fetched.reader.waiting > session.waiting + len(session.window.unfinished())
        is_same = fetched.filters == session.subscriptions and held.connection_id == connection_id
        if has_more and is_same and self.holder.sessions.get(request.name) is held:
            self.holder.give_up(held)
            await self._install(request, fetched, held.name.epoch, replica_holder, is_only=True)
        else:
            self._host.log.close(fetched.reader)

    async def _promote_replica(self, request: OpenRequest, epoch: int) -> None:
        if (replica := await self._transfer_source.replica_for(request)) is None:
            return
        await replica.drop_done()
        reader, limits = replica.reader, self._host.router.limits
        batch = await reader.read(
            reader.position, limits.inflight_messages_max, 4 * limits.inflight_bytes_max
        )
        if replica.is_closed:
            raise MigrationError("the session's replica changed while it was read")
        replica.state.is_whole &= not _has_shared_subscriptions(replica.filters)
        replica.use_log()
        replica.store()
        self.replica_holder.remove(replica, keep_reader=True)
        fetched = FetchedSession(
            replica.filters, replica.state, reader, list(takewhile(is_in_flight, batch.entries))
        )
        await self._install(request, fetched, epoch, replica.record.holder, is_only=True)

    async def _install(
        self,
        request: OpenRequest,
        fetched: FetchedSession,
        epoch: int,
        source: str,
        *,
        is_only: bool = False,
    ) -> None:
        """Open a fetched session, and claim ownership once it is durable.

        With `is_only`, no other device keeps the session until then, so it is claimed at once.
        """
        host, name = self._host, request.name
        if name in host.router.sessions:  # a local program has taken the name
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
        if (replica := self.replica_holder.replicas.get(request.line)) is not None:
            self.replica_holder.remove(replica)
        epoch = host.epoch_above(max(epoch, fetched.state.epoch))
        identity = SessionIdentity(
            request.key, request.line, epoch, fetched.state.ahead_ms, frozenset({source})
        )
        held = self.holder.hold(session, identity)
        held.doubtful_ids = doubtful
        record_losses(host, name, fetched)
        logger.info("the session of %s has moved here, with %d messages", name, session.waiting)


def _has_shared_subscriptions(filters: Filters) -> bool:
    """Return whether filters include a shared subscription. A replica lacks the messages of these."""
    return any(each.startswith(PREFIX) for each in filters)
