"""Decides what happens to a session when another device has a session of the same client with a higher epoch.

The session waits until the other one has absorbed it, and is removed once it has no connection. That connection is
never closed: neither its address nor its open socket shows whether it is the client's abandoned one, or that of a
second client with the same id. Only an MQTT packet does. A connection that sends one raises its session's epoch above
the other. When both connections have done so twice, both are alive. One session is then marked as a
duplicate, gets a lineage of its own, and is never merged with another lineage.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.migration.host import MigrationError, wait_until
from flockmq_broker.server.migration.limits import (
    ANSWER_S,
    CATCH_UP_S,
    CONNECT_S,
    MEET_S,
    NOTICE_ROWS_MAX,
    PROOFS_MIN,
    UNCLAIMED_S,
)
from flockmq_broker.server.migration.merging.filter_offers import make_offer
from flockmq_broker.server.migration.transfer.search import Source, sources_of
from flockmq_broker.server.migration.wire import FilterOffer, RowKind
from flockmq_broker.storage.delivery_log.losses import LossCause

if TYPE_CHECKING:
    from flockmq_broker.server.migration.channel import MigrationChannel
    from flockmq_broker.server.migration.directory import SessionDirectory
    from flockmq_broker.server.migration.host import MigrationHost
    from flockmq_broker.server.migration.merging.merger import SessionMerger
    from flockmq_broker.server.migration.owned_session import OwnedSession
    from flockmq_broker.server.migration.owner import SessionOwner
    from flockmq_broker.server.migration.wire import DirectoryNotice, MergeTerms

logger = get_logger(__name__)


class ConflictResolver:
    """Resolves the conflicts between one device's sessions and those of other devices."""

    def __init__(
        self,
        host: MigrationHost,
        channel: MigrationChannel,
        directory: SessionDirectory,
        owner: SessionOwner,
        merger: SessionMerger,
    ) -> None:
        self._host, self._channel, self._directory = host, channel, directory
        self._owner, self._merger = owner, merger
        self._started_s = time.monotonic()

    def rival(self, held: OwnedSession) -> Source | None:
        """Return the highest claim that supersedes a session, within its lineage if there is one; else None."""
        name, device = held.name, self._host.device
        higher = [
            source
            for source in (Source(*each) for each in self._directory.rows(name.key))
            if source.rank > (name.epoch, device) and source.owner != device
        ]
        rivals = [each for each in higher if each.row.line == name.line] or [
            each
            for each in higher
            if each.row.has is RowKind.SESSION and each in self._merger.others(held)
        ]
        # An owner's row wins over that of its replica, which has no proofs.
        return max(rivals, key=lambda each: (each.rank, -each.row.has), default=None)

    def has_moved(self, held: OwnedSession) -> bool:
        """Return whether a session is superseded within its lineage, so that the lineage's replica is another's."""
        return (rival := self.rival(held)) is not None and rival.row.line == held.name.line

    def open_conflicts(self) -> tuple[list[str], list[str]]:
        """Return the other sessions of this device's clients: those that await a merge, and those of duplicate ids."""
        unmerged: dict[str, None] = {}
        duplicates: dict[str, None] = {}
        for name, held in self._owner.sessions.items():
            unmerged |= {
                f"{name} on {each}": None for each in held.tracker.history.awaited.values()
            }
            for source in sources_of(self._directory, held.name.key):
                if source.row.line == held.name.line or source.owner == self._host.device:
                    continue
                if held.name.is_duplicate or source.row.is_duplicate:
                    duplicates[f"{name} on {source.owner}"] = None
                elif not held.is_separate and source.rank < (held.name.epoch, self._host.device):
                    unmerged[f"{name} on {source.owner}"] = None
        return list(unmerged), list(duplicates)

    def on_notice(self, sender: str, notice: DirectoryNotice) -> None:
        """Yield to the sessions in a notice that have a higher epoch, and absorb those that have a lower one."""
        histories = (held.tracker.history for held in self._owner.sessions.values())
        is_complete = notice.whole and len(notice.sessions) < NOTICE_ROWS_MAX
        if is_complete and any(sender in each.awaited.values() for each in histories):
            self._host.spawn(self._stop_awaiting(sender))
        for source in (Source(sender, row) for row in notice.sessions):
            if (held := self._owner.with_key(source.row.key)) is not None:
                if source.row.has is RowKind.END:
                    self._owner.check_duplicate(held)
                is_stale_replica = source.row.holder and source.row.line == held.name.line
                is_higher = source.rank > (held.name.epoch, self._host.device)
                if is_higher and source.row.key == held.name.key:
                    self.review(held)
                elif (
                    not is_stale_replica
                    and self.rival(held) is None
                    and source in self._merger.others(held)
                ):
                    self._merger.merge(held, [source])

    def absorb_other_lineages(self, held: OwnedSession) -> None:
        """Start to merge the sessions that the client has begun elsewhere, unless a session is superseded itself."""
        if self.rival(held) is None:
            others = [each for each in self._merger.others(held) if each.row.line != held.name.line]
            if any(s.row.key == held.name.key and s.device in self._host.linked for s in others):
                held.tracker.pause(ANSWER_S)  # the client may have had these messages elsewhere
            self._merger.merge(held, others)

    def review(self, held: OwnedSession) -> None:
        """Remove a superseded session if that loses nothing, or else ask for a merge. Watch its connection."""
        rival = self.rival(held)
        if not held.is_owned or (rival is None and not held.is_absorbed):
            return
        if not (held.is_absorbed or (rival is not None and self._is_contained(held, rival))):
            self._directory.repeat(held.row)
        elif held.session.output is not None:
            self._directory.remove(held.row)
        elif not held.session.is_contested:
            self._give_up(held, rival)
        if held.session.output is not None and not held.session.is_contested:
            held.session.is_contested = True
            self._host.spawn(self._watch_connection(held))

    def allows_merge(self, held: OwnedSession, device: str, terms: MergeTerms) -> bool:
        """Return whether a device may absorb a session: not if its client has spoken here since it connected there.

        Raises:
            MigrationError: The session is unclaimed, and may be that of a local program which is about to reconnect.
        """
        if held.is_unclaimed and time.monotonic() < self._started_s + UNCLAIMED_S:
            raise MigrationError("the session may belong to a program of this device")
        if (silent_s := held.silent_s) is None or (
            terms.connected_s is not None and silent_s > terms.connected_s
        ):
            return True
        if device not in held.refused_merges:
            held.refused_merges.add(device)
            self._defend(held)
        return False

    def release(self, held: OwnedSession, revision: int) -> bool:
        """Record that another session has absorbed a revision of this one. Return False if it has changed since."""
        held.absorbed_revision = revision
        if not held.is_absorbed:
            return False
        self.review(held)
        return True

    async def _stop_awaiting(self, device: str) -> None:
        """Name what sessions may lack as lost if the device that they await is back, and its session is nowhere."""
        # A list that comes by repair may be older than the session, so wait for the device's later notices.
        await asyncio.sleep(MEET_S)
        await wait_until(lambda: not self._host.mesh.lags_behind_neighbours(), CATCH_UP_S)
        for name, held in self._owner.sessions.items():
            history = held.tracker.history
            for line in [line for line, owner in history.awaited.items() if owner == device]:
                rows = [row for key in held.keys for row in self._directory.rows(key, line)]
                if all(row.has is not RowKind.SESSION or row == held.row for _, row in rows):
                    history.stop_awaiting(line)
                    held.tracker.store()
                    self._host.lose(name, 0, LossCause.NOT_IN_COPY)

    def _is_contained(self, held: OwnedSession, rival: Source) -> bool:
        """Return whether a rival of the same lineage makes a merge needless or impossible."""
        device, revision, migrated_s = held.migrated_as or ("", 0, 0.0)
        has_migrated = (device, revision) == (rival.owner, held.revision)
        return rival.row.line == held.name.line and (
            rival.row.has is RowKind.END
            or (has_migrated and migrated_s > time.monotonic() - CONNECT_S)
            or not self._directory.can_merge(rival.owner)
        )

    def _give_up(self, held: OwnedSession, rival: Source | None) -> None:
        name, session, host = held.name, held.session, self._host
        logger.info("the session of %s has moved or ended", session.client_id)
        keeps_will = _may_await_client(rival)
        if rival is None or rival.row.has is not RowKind.END:
            if not keeps_will:
                host.router.wills.session_moved(session.client_id, was_half_open=False)
                # The client has resumed on a third device, which does not know where its will is due.
                if rival is not None and name.will_device not in {"", rival.owner}:
                    host.router.wills.announce_resumed(name.will_device, session.client_id)
            if rival is not None and name.ahead_ms and not self._directory.can_merge(rival.owner):
                filters = dict(session.subscriptions)
                offer = FilterOffer(session.client_id, name.key, name.line, filters, name.ahead_ms)
                host.spawn(make_offer(host, self._channel, rival.owner, offer))
        self._owner.give_up(held, keeps_will=keeps_will)

    async def _watch_connection(self, held: OwnedSession) -> None:
        session, shares = held.session, self._host.router.shares
        shares.client_left(session)  # its jobs go to workers that are known to be alive
        is_alive = await held.sends_again()
        session.is_contested = False
        if session.output is not None:
            shares.client_connected(session)
        if not (held.is_owned and is_alive):
            self._on_abandoned(held)
            return
        held.proofs += 1
        rival = self.rival(held)
        if rival is not None and min(held.proofs, rival.row.proofs) >= PROOFS_MIN:
            logger.warning(
                "two clients have the id %r, here and on %s; give each one its own",
                session.client_id,
                rival.owner,
            )
            self._owner.separate(held)
        else:
            self._defend(held)

    def _on_abandoned(self, held: OwnedSession) -> None:
        """Handle the end of a contested connection. The session may have got more since it was absorbed."""
        keeps_will = _may_await_client(self.rival(held))
        if not keeps_will and (held.is_absorbed or held.migrated_as is not None):
            self._host.router.wills.session_moved(held.session.client_id, was_half_open=True)
        held.absorbed_revision = None
        self.review(held)

    def _defend(self, held: OwnedSession) -> None:
        """Raise a session's epoch above all others, since its client is here, and absorb them."""
        held.absorbed_revision = held.migrated_as = None
        self._owner.claim(held)
        self._merger.merge(held, self._merger.others(held))


def _may_await_client(rival: Source | None) -> bool:
    """Return whether a session may have moved without its client. The row of its replica does not tell."""
    return rival is not None and (rival.row.awaits_client or rival.row.has is RowKind.COPY)
