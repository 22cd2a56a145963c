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
from flockmq_broker.server.migration.local_session import Held, Name, new_number
from flockmq_broker.server.migration.replication.progress_reports import Reports
from flockmq_broker.server.migration.transfer.subscription_merge import make_offer
from flockmq_broker.server.migration.wire import NUMBER_MAX, Has, Offer, Row, Verdict

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.channel import Channel
    from flockmq_broker.server.migration.directory import Directory
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.wire import Notice

__all__ = ["Holder", "key_of"]

logger = get_logger(__name__)


def key_of(name: str, client: AdmittedClient) -> int | None:
    """Return the session key: a hash of the session's name and its client's roles.

    Returns None if this device's plugins took part in admitting the client, so that its session must not migrate.
    """
    if client.plugin_user is not None or client.access is not None:
        return None
    by_certificate = "" if client.holder is None else client.holder.identity.role
    by_password = "" if client.user is None else client.user.role
    return text_hash(f"{name}\0{by_certificate}\0{by_password}") >> 11


class Holder:
    """The migratable sessions that one device owns.

    Args:
        host: The device's services.
        channel: Sends requests to other devices.
        directory: The directory in which the sessions are listed.
        reported: Returns the sessions that may currently be reported to the replica holder.
    """

    def __init__(
        self, host: Host, channel: Channel, directory: Directory, reported: Callable[[], list[Held]]
    ) -> None:
        self.sessions: dict[str, Held] = {}
        """The sessions by name."""
        self.lines: dict[int, Held] = {}
        self.is_leaving = False
        """Whether the device is shutting down."""
        self.reports = Reports(host, channel, directory, reported)
        self._host, self._channel, self._directory = host, channel, directory

    def start(self) -> None:
        """Resume the stored sessions. An earlier release may have removed some of them in the meantime."""
        for name, stored in self._host.take_stored("session", Name):
            if (session := self._host.router.sessions.get(name)) is not None:
                self._add(Held(self._host, session, stored))
            else:
                self._host.store("session", name, None)
        self._host.spawn(self.reports.run(lambda: bool(self.sessions)))

    def hold(self, session: Session, name: Name) -> Held:
        """Register a session as migratable."""
        name.others = self._directory.others(name)
        held = Held(self._host, session, name)
        self._add(held)
        held.store()
        return held

    def give_up(self, held: Held) -> None:
        """Remove a session that continues on another device, and offer that device any filters that it may lack."""
        name, winner = held.name, self._conflicting_owner(held)
        if name.ahead_ms and winner is not None and winner[1].has is not Has.END:
            filters = dict(held.session.subscriptions)
            offer = Offer(held.session.client_id, name.key, name.line, filters, name.ahead_ms)
            self._host.spawn(make_offer(self._host, self._channel, winner[0], offer))
        self._forget(held, Has.NOTHING)
        if held.session.output is not None:
            held.session.output.close("its session has moved", SESSION_TAKEN_OVER)
        if not held.session.is_removed:
            self._host.router.remove_session(held.session)

    async def leave(self) -> None:
        """Prepare for shutdown: drain in-flight messages, disconnect the clients, and wait for exact replicas."""
        if not self.sessions or not await self.reports.find_keeper():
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
        return self._directory.keeper not in self._host.linked or all(
            not held.wants_exact or held.verdict is Verdict.NO_ROOM
            for held in self.sessions.values()
        )

    # Client events.

    def on_connected(self, session: Session, key: int | None, address: str) -> None:
        """Record that a client has connected. Without a key, its session is not migratable."""
        held = self.sessions.get(session.client_id)
        if not session.expiry_s or any(map(_is_local, session.subscriptions)):
            key = None
        if held is not None and held.name.key != key:
            self._forget(held, Has.END)
            held = None
        if key is None:
            return
        if held is None:
            held = self.hold(session, Name(key, new_number(), self._host.epoch_above(0)))
        elif self._directory.keeper and self._directory.keeper not in self._host.linked:
            # The replica holder is unreachable, and its replica may be in use.
            self._set_epoch(held, self._host.epoch_above(held.name.epoch))
        held.address, held.visit, held.is_visited = address, new_number(), True
        held.is_changed, held.is_defended, held.wants_exact = True, False, False
        held.is_given_away = False
        for packet_id in held.doubtful_ids:
            session.replies.reply(encode_ack(PUBREL, packet_id))
        held.doubtful_ids = []
        self.reports.wake()

    def on_left(self, session: Session) -> None:
        """Record that a client's connection has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            if self._directory.keeper and self._directory.keeper not in self._host.linked:
                # This epoch beats the replica holder's tombstone for an expired replica, but loses to a migration.
                self._set_epoch(held, min(held.name.epoch + 2, NUMBER_MAX))
            held.is_changed, held.wants_exact = True, session.waiting <= EXACT_MESSAGES_MAX
            self.reports.wake()

    def on_filter(self, session: Session, topic_filter: str) -> None:
        """Record that a subscription was added, changed or removed."""
        if (held := self.sessions.get(session.client_id)) is None:
            return
        if _is_local(topic_filter):
            self._forget(held, Has.END)
        else:
            held.on_filter(topic_filter)
            self.reports.wake()

    def delays(self, session: Session, answer: Callable[[], None]) -> bool:
        """Return whether a SUBACK or UNSUBACK must wait for the replica. If so, the callback sends it later."""
        held = self.sessions.get(session.client_id)
        return held is not None and self.reports.delays(held, answer)

    def on_removed(self, session: Session) -> None:
        """Record that a session has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            self._forget(held, Has.END)

    # Conflicting claims of other devices.

    def on_notice(self, notice: Notice) -> None:
        """Give up the sessions that a notice shows to be superseded. Probe those that are connected first."""
        for row in notice.sessions:
            held = self.lines.get(row.line)
            if held is None or held.is_contested or self._conflicting_owner(held) is None:
                continue
            if held.session.output is None:
                logger.info("the session of %s has moved or ended", held.session.client_id)
                self.give_up(held)
            else:
                held.is_contested = True
                self._host.spawn(self._resolve_conflict(held))

    def _conflicting_owner(self, held: Held) -> tuple[str, Row] | None:
        """Return the owner with the highest epoch and its row; None if that owner is this device."""
        device, row = self._directory.rows(held.name.key, held.name.line)[0]
        holder = row.holder or device
        return None if holder == self._host.device else (holder, row)

    async def _resolve_conflict(self, held: Held) -> None:
        # The client's machine is known to be up and answers TCP probes, so only an MQTT packet is proof.
        if is_given_away := held.is_given_away:
            is_alive = await held.speaks()
        else:
            is_alive = await held.is_alive(asyncio.get_running_loop().time())
        held.is_contested = held.is_given_away = False
        if (
            self.lines.get(held.name.line) is not held
            or (winner := self._conflicting_owner(held)) is None
        ):
            return
        if not is_alive:
            self.give_up(held)
        elif held.is_defended or is_given_away:
            self._forget(held, Has.NOTHING)
            held.name = Name(held.name.key, new_number(), held.name.epoch)
            self._add(held)
            self._set_epoch(held, held.name.epoch)
            held.reported = {}
        else:
            held.is_defended = True
            self._set_epoch(held, self._host.epoch_above(winner[1].epoch))

    def _add(self, held: Held) -> None:
        self.sessions[held.session.client_id] = self.lines[held.name.line] = held
        self._directory.put(held.row)
        self.reports.wake()

    def _set_epoch(self, held: Held, epoch: int) -> None:
        held.name.epoch = epoch
        held.store()
        self._directory.put(held.row)

    def _forget(self, held: Held, kind: Has) -> None:
        name = held.name
        del self.sessions[held.session.client_id], self.lines[name.line]
        self._host.store("session", held.session.client_id, None)
        # Raise the epoch by only one. A stale session that expires must not end a migration that this device has not
        # learnt of yet.
        self._directory.put(Row(name.key, name.line, min(name.epoch + 1, NUMBER_MAX), kind))


def _is_local(topic_filter: str) -> bool:
    return first_level(topic_filter) == "local"
