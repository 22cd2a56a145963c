"""The sessions of this device that may move: which they are, and what happens if another device claims one.

Decides: a session may move if it is persistent, its client is on another machine and was admitted without plugins, and
it subscribes to nothing below `local/`. A session gives way to a higher epoch of its line, unless its client is
connected and answers. If that happens twice, two clients have the same name, and this one gets a line of its own.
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
    """Return the hash of a session's name and its client's roles; None if plugins of this device have a say."""
    if client.plugin_user is not None or client.access is not None:
        return None
    by_certificate = "" if client.holder is None else client.holder.identity.role
    by_password = "" if client.user is None else client.user.role
    return text_hash(f"{name}\0{by_certificate}\0{by_password}") >> 11


class Holder:
    """The sessions of one device that may move.

    Args:
        host: The device.
        channel: To other devices.
        directory: Where the sessions are listed.
        reported: Returns the sessions that the keeper may hear about now.
    """

    def __init__(
        self, host: Host, channel: Channel, directory: Directory, reported: Callable[[], list[Held]]
    ) -> None:
        self.sessions: dict[str, Held] = {}
        """By name."""
        self.lines: dict[int, Held] = {}
        self.is_leaving = False
        """Whether the device stops."""
        self.reports = Reports(host, channel, directory, reported)
        self._host, self._channel, self._directory = host, channel, directory

    def start(self) -> None:
        """Go on with the stored sessions. An earlier release may have removed one since."""
        for name, stored in self._host.take_stored("session", Name):
            if (session := self._host.router.sessions.get(name)) is not None:
                self._add(Held(self._host, session, stored))
            else:
                self._host.store("session", name, None)
        self._host.spawn(self.reports.run(lambda: bool(self.sessions)))

    def hold(self, session: Session, name: Name) -> Held:
        """Let a session move from now on."""
        name.others = self._directory.others(name)
        held = Held(self._host, session, name)
        self._add(held)
        held.store()
        return held

    def give_up(self, held: Held) -> None:
        """Remove a session that goes on elsewhere, and offer its filters there if they may be news."""
        name, rival = held.name, self._rival_of(held)
        if name.ahead_ms and rival is not None and rival[1].has is not Has.END:
            filters = dict(held.session.subscriptions)
            offer = Offer(held.session.client_id, name.key, name.line, filters, name.ahead_ms)
            self._host.spawn(make_offer(self._host, self._channel, rival[0], offer))
        self._forget(held, Has.NOTHING)
        if held.session.output is not None:
            held.session.output.close("its session has moved", SESSION_TAKEN_OVER)
        if not held.session.is_removed:
            self._host.router.remove_session(held.session)

    async def leave(self) -> None:
        """Let clients acknowledge what they have, disconnect them, and have the keeper make exact copies."""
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
        self._host.router.wills.close()  # they are left to the next start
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

    # What clients do.

    def on_connected(self, session: Session, key: int | None, address: str) -> None:
        """Note that a client has connected. Without a key, its session must stay."""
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
            self._rise(held, self._host.epoch_above(held.name.epoch))  # the copy may be in use
        held.address, held.visit, held.is_visited = address, new_number(), True
        held.is_changed, held.is_defended, held.wants_exact = True, False, False
        held.is_given_away = False
        for packet_id in held.doubtful_ids:
            session.replies.reply(encode_ack(PUBREL, packet_id))
        held.doubtful_ids = []
        self.reports.wake()

    def on_left(self, session: Session) -> None:
        """Note that a client's connection has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            if self._directory.keeper and self._directory.keeper not in self._host.linked:
                # Above the end that the keeper gives to an expired copy, but below a move.
                self._rise(held, min(held.name.epoch + 2, NUMBER_MAX))
            held.is_changed, held.wants_exact = True, session.waiting <= EXACT_MESSAGES_MAX
            self.reports.wake()

    def on_filter(self, session: Session, topic_filter: str) -> None:
        """Note that a subscription has begun, changed or ended."""
        if (held := self.sessions.get(session.client_id)) is None:
            return
        if _is_local(topic_filter):
            self._forget(held, Has.END)
        else:
            held.on_filter(topic_filter)
            self.reports.wake()

    def delays(self, session: Session, answer: Callable[[], None]) -> bool:
        """Return whether the answer to a change of filters waits for the copy. It is then called later."""
        held = self.sessions.get(session.client_id)
        return held is not None and self.reports.delays(held, answer)

    def on_removed(self, session: Session) -> None:
        """Note that a session has ended."""
        if (held := self.sessions.get(session.client_id)) is not None:
            self._forget(held, Has.END)

    # What other devices claim.

    def on_notice(self, notice: Notice) -> None:
        """Give up the sessions that a notice shows to be stale."""
        for row in notice.sessions:
            held = self.lines.get(row.line)
            if held is None or held.is_contested or self._rival_of(held) is None:
                continue
            if held.session.output is None:
                logger.info("the session of %s has moved or ended", held.session.client_id)
                self.give_up(held)
            else:
                held.is_contested = True
                self._host.spawn(self._contest(held))

    def _rival_of(self, held: Held) -> tuple[str, Row] | None:
        """Return the other holder with the highest epoch, and its row; None if this device's is the highest."""
        device, row = self._directory.rows(held.name.key, held.name.line)[0]
        holder = row.holder or device
        return None if holder == self._host.device else (holder, row)

    async def _contest(self, held: Held) -> None:
        if is_given_away := held.is_given_away:  # its machine answers probes in any case
            is_alive = await held.speaks()
        else:
            is_alive = await held.is_alive(asyncio.get_running_loop().time())
        held.is_contested = held.is_given_away = False
        if self.lines.get(held.name.line) is not held or (rival := self._rival_of(held)) is None:
            return
        if not is_alive:
            self.give_up(held)
        elif held.is_defended or is_given_away:
            self._forget(held, Has.NOTHING)
            held.name = Name(held.name.key, new_number(), held.name.epoch)
            self._add(held)
            self._rise(held, held.name.epoch)
            held.reported = {}
        else:
            held.is_defended = True
            self._rise(held, self._host.epoch_above(rival[1].epoch))

    def _add(self, held: Held) -> None:
        self.sessions[held.session.client_id] = self.lines[held.name.line] = held
        self._directory.put(held.row)
        self.reports.wake()

    def _rise(self, held: Held, epoch: int) -> None:
        held.name.epoch = epoch
        held.store()
        self._directory.put(held.row)

    def _forget(self, held: Held, has: Has) -> None:
        name = held.name
        del self.sessions[held.session.client_id], self.lines[name.line]
        self._host.store("session", held.session.client_id, None)
        # Below a move that this device has not heard of: a stale session that expires must not end that.
        self._directory.put(Row(name.key, name.line, min(name.epoch + 1, NUMBER_MAX), has))


def _is_local(topic_filter: str) -> bool:
    return first_level(topic_filter) == "local"
