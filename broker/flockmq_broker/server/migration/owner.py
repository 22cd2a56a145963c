"""The owner's side of session migration: tracks migratable sessions and resolves ownership conflicts.

Decides: a session is migratable if it is persistent, its client is on another machine and was admitted without plugins,
and it subscribes to nothing below `local/`. A session yields to a higher epoch of its lineage, unless its client is
connected and responds. If one connection is contested twice, two clients have the same name, and the local session
starts a lineage of its own.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mqtt.packets import PUBREL, encode_ack
from flockmq_broker.mqtt.reason_codes import SESSION_TAKEN_OVER
from flockmq_broker.mqtt.topic_filters import first_level
from flockmq_broker.server.migration.host import wait_until
from flockmq_broker.server.migration.limits import DRAIN_S, EXACT_MESSAGES_MAX, HAND_OVER_S
from flockmq_broker.server.migration.owned_session import (
    OwnedSession,
    SessionIdentity,
    new_random_id,
)
from flockmq_broker.server.migration.replication.progress_reports import ProgressReporter
from flockmq_broker.server.migration.transfer.subscription_merge import make_offer
from flockmq_broker.server.migration.wire import (
    NUMBER_MAX,
    DirectoryRow,
    FilterOffer,
    ReplicaStatus,
    RowKind,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.channel import MigrationChannel
    from flockmq_broker.server.migration.directory import SessionDirectory
    from flockmq_broker.server.migration.host import MigrationHost
    from flockmq_broker.server.migration.wire import DirectoryNotice

__all__ = ["SessionOwner", "session_key"]

logger = get_logger(__name__)


def session_key(name: str, client: AdmittedClient) -> int | None:
    """Return the session key: a hash of the session's name and its client's roles.

    Returns None if this device's plugins took part in admitting the client, so that its session must not migrate.
    """
    if client.depends_on_plugins:
        return None
    by_certificate = "" if client.holder is None else client.holder.identity.role
    by_password = "" if client.user is None else client.user.role
    return text_hash(f"{name}\0{by_certificate}\0{by_password}") >> 11


class SessionOwner:
    """The migratable sessions that one device owns.

    Args:
        host: The device's services.
        channel: Sends requests to other devices.
        directory: The directory in which the sessions are listed.
        reported: Returns the sessions that may currently be reported to the replica holder.
    """

    def __init__(
        self,
        host: MigrationHost,
        channel: MigrationChannel,
        directory: SessionDirectory,
        reported: Callable[[], list[OwnedSession]],
    ) -> None:
        self.sessions: dict[str, OwnedSession] = {}
        """The sessions by name."""
        self.lineages: dict[int, OwnedSession] = {}
        self.is_leaving = False
        """Whether the device is shutting down."""
        self.reports = ProgressReporter(host, channel, directory, reported)
        self._host, self._channel, self._directory = host, channel, directory

    def start(self) -> None:
        """Resume the stored sessions. An earlier release may have removed some of them in the meantime."""
        for name, stored in self._host.take_stored("session", SessionIdentity):
            if (session := self._host.router.sessions.get(name)) is not None:
                self._add(OwnedSession(self._host, session, stored))
            else:
                self._host.store("session", name, None)
        self._host.spawn(self.reports.run(lambda: bool(self.sessions)))

    def hold(self, session: Session, name: SessionIdentity) -> OwnedSession:
        """Register a session as migratable."""
        name.others = self._directory.others(name)
        held = OwnedSession(self._host, session, name)
        self._add(held)
        held.store()
        return held

    def give_up(self, held: OwnedSession) -> None:
        """Remove a session that continues on another device, and offer that device any filters that it may lack."""
        name, winner = held.name, self._conflicting_owner(held)
        if name.ahead_ms and winner is not None and winner[1].has is not RowKind.END:
            filters = dict(held.session.subscriptions)
            offer = FilterOffer(held.session.client_id, name.key, name.line, filters, name.ahead_ms)
            self._host.spawn(make_offer(self._host, self._channel, winner[0], offer))
        self._forget(held, RowKind.NOTHING)
        if held.session.output is not None:
            held.session.output.close("its session has moved", SESSION_TAKEN_OVER)
        if not held.session.is_removed:
            self._host.router.remove_session(held.session)

    async def leave(self) -> None:
        """Prepare for shutdown: drain in-flight messages, disconnect the clients, and wait for exact replicas."""
        if not self.sessions or not await self.reports.find_replica_holder():
            return
        connected = [each for each in self.sessions.values() if each.session.output is not None]
        for held in connected:
            held.session.window.messages_max = 0
        await wait_until(
            lambda: all(h.session.output is None or h.session.window.is_empty for h in connected),
            DRAIN_S,
        )
        self.is_leaving = True
        self._host.router.wills.close()  # the wills are left to the next start
        for held in list(self.sessions.values()):
            if (output := held.session.output) is not None:
                output.close("the broker is shutting down")
            held.wants_exact, held.is_changed = not held.doubtful_ids, True
        self.reports.wake()
        await wait_until(self._are_handed_over, HAND_OVER_S)

    def _are_handed_over(self) -> bool:
        return self._directory.replica_holder not in self._host.linked or all(
            not held.wants_exact or held.replica_status is ReplicaStatus.NO_ROOM
            for held in self.sessions.values()
        )

    # Client events.

    def on_connected(self, session: Session, key: int | None, address: str) -> None:
        """Record that a client has connected. Without a key, its session is not migratable."""
        held = self.sessions.get(session.client_id)
        if not session.expiry_s or any(map(_is_local, session.subscriptions)):
            key = None
        if held is not None and held.name.key != key:
            self._forget(held, RowKind.END)
            held = None
        if key is None:
            return
        if held is None:
            held = self.hold(
                session, SessionIdentity(key, new_random_id(), self._host.epoch_above(0))
            )
        elif (
            self._directory.replica_holder
            and self._directory.replica_holder not in self._host.linked
        ):
            # The replica holder is unreachable, and its replica may be in use.
            self._set_epoch(held, self._host.epoch_above(held.name.epoch))
        held.address, held.connection_id, held.may_have_delivered = address, new_random_id(), True
        held.is_changed, held.is_defended, held.wants_exact = True, False, False
        held.is_requested_elsewhere = False
        for packet_id in held.doubtful_ids:
            session.replies.reply(encode_ack(PUBREL, packet_id))
        held.doubtful_ids = []
        self.reports.wake()

    def on_left(self, session: Session) -> None:
        """Record that a client's connection has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            if (
                self._directory.replica_holder
                and self._directory.replica_holder not in self._host.linked
            ):
                # This epoch beats the replica holder's tombstone for an expired replica, but loses to a migration.
                self._set_epoch(held, min(held.name.epoch + 2, NUMBER_MAX))
            held.is_changed, held.wants_exact = True, session.waiting <= EXACT_MESSAGES_MAX
            self.reports.wake()

    def on_filter(self, session: Session, topic_filter: str) -> None:
        """Record that a subscription was added, changed or removed."""
        if (held := self.sessions.get(session.client_id)) is None:
            return
        if _is_local(topic_filter):
            self._forget(held, RowKind.END)
        else:
            held.on_filter(topic_filter)
            self.reports.wake()

    def defers_reply(self, session: Session, answer: Callable[[], None]) -> bool:
        """Return whether a SUBACK or UNSUBACK must wait for the replica. If so, the callback sends it later."""
        held = self.sessions.get(session.client_id)
        return held is not None and self.reports.defers_reply(held, answer)

    def on_removed(self, session: Session) -> None:
        """Record that a session has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            self._forget(held, RowKind.END)

    # Conflicting claims of other devices.

    def on_notice(self, notice: DirectoryNotice) -> None:
        """Give up the sessions that a notice shows to be superseded. Probe those that are connected first."""
        for row in notice.sessions:
            held = self.lineages.get(row.line)
            if held is None or held.is_contested or self._conflicting_owner(held) is None:
                continue
            if held.session.output is None:
                logger.info("the session of %s has moved or ended", held.session.client_id)
                self.give_up(held)
            else:
                held.is_contested = True
                self._host.spawn(self._resolve_conflict(held))

    def _conflicting_owner(self, held: OwnedSession) -> tuple[str, DirectoryRow] | None:
        """Return the owner with the highest epoch and its row; None if that owner is this device."""
        device, row = self._directory.rows(held.name.key, held.name.line)[0]
        holder = row.holder or device
        return None if holder == self._host.device else (holder, row)

    async def _resolve_conflict(self, held: OwnedSession) -> None:
        # The client's machine is known to be up and answers TCP probes, so only an MQTT packet is proof.
        if is_requested_elsewhere := held.is_requested_elsewhere:
            is_alive = await held.sends_again()
        else:
            is_alive = await held.is_alive(asyncio.get_running_loop().time())
        held.is_contested = held.is_requested_elsewhere = False
        if (
            self.lineages.get(held.name.line) is not held
            or (winner := self._conflicting_owner(held)) is None
        ):
            return
        if not is_alive:
            self.give_up(held)
        elif held.is_defended or is_requested_elsewhere:
            self._forget(held, RowKind.NOTHING)
            held.name = SessionIdentity(held.name.key, new_random_id(), held.name.epoch)
            self._add(held)
            self._set_epoch(held, held.name.epoch)
            held.reported = {}
        else:
            held.is_defended = True
            self._set_epoch(held, self._host.epoch_above(winner[1].epoch))

    def _add(self, held: OwnedSession) -> None:
        self.sessions[held.session.client_id] = self.lineages[held.name.line] = held
        self._directory.put(held.row)
        self.reports.wake()

    def _set_epoch(self, held: OwnedSession, epoch: int) -> None:
        held.name.epoch = epoch
        held.store()
        self._directory.put(held.row)

    def _forget(self, held: OwnedSession, kind: RowKind) -> None:
        name = held.name
        del self.sessions[held.session.client_id], self.lineages[name.line]
        self._host.store("session", held.session.client_id, None)
        # Raise the epoch by only one. A stale session that expires must not end a migration that this device has not
        # learnt of yet.
        self._directory.put(
            DirectoryRow(name.key, name.line, min(name.epoch + 1, NUMBER_MAX), kind)
        )


def _is_local(topic_filter: str) -> bool:
    return first_level(topic_filter) == "local"
