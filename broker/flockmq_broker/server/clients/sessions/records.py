"""Stores what the broker has learnt about the clients of persistent sessions, for eviction and their rights.

The records are values of the delivery log. A session of a one-off client without a
certificate or amqtt has none, and the record of a client that keeps returning changes once a day.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.wall_clock import is_synchronised
from flockmq_broker.server.clients.sessions.session_record import NO_RECORD, SessionRecord

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.storage.delivery_log.entries import LogEntries

logger = get_logger(__name__)

_PREFIX: Final = "session "
_DAY_S: Final = 86_400


def today() -> int:
    """Return the days since 1970; 0 if the clock is not synchronised."""
    return int(time.time()) // _DAY_S if is_synchronised() else 0


class SessionRecords:
    """The records of one broker's sessions.

    Args:
        entries: The delivery log's entries, with which the records are stored.
    """

    def __init__(self, entries: LogEntries) -> None:
        self._entries = entries

    def restore(self, values: Mapping[str, bytes], sessions: Mapping[str, Session]) -> None:
        """Give stored sessions their records, and delete those of sessions that an earlier release has removed."""
        for key, value in values.items():
            if not key.startswith(_PREFIX):
                continue
            if (session := sessions.get(key.removeprefix(_PREFIX))) is None:
                self._entries.set_value(key, None)
                continue
            try:
                session.record = msgspec.json.decode(value, type=SessionRecord)
            except ValueError:
                logger.error("the record of session %s is damaged, and ignored", session.client_id)

    def on_admitted(self, session: Session, *, has_amqtt: bool) -> None:
        """Record the certificate with which a session's client has connected, and where."""
        record, holder, login = session.record, session.client.holder, session.client.amqtt
        if holder is not None:
            record = replace(record, certificate_serial=holder.certificate.serial)
        if has_amqtt:
            is_near = login is not None and login.is_amqtt_only and not login.is_remote
            record = replace(record, is_at_own_port=login is None, is_near=is_near)
        self._set(session, record)

    def on_resumed(self, session: Session) -> None:
        """Record that a client has returned to its session."""
        self._set(session, replace(session.record, is_established=True, seen_day=today()))

    def on_left(self, session: Session) -> None:
        """Record that a client has left its session."""
        first_ns, last_ns = session.used_ns
        if session.record.is_established or last_ns - first_ns >= _DAY_S * 1_000_000_000:
            self.on_resumed(session)

    def forget(self, session: Session) -> None:
        """Delete the record of a session that ends."""
        self._set(session, NO_RECORD)

    def _set(self, session: Session, record: SessionRecord) -> None:
        if record != session.record and not session.clean:
            value = None if record == NO_RECORD else msgspec.json.encode(record)
            self._entries.set_value(_PREFIX + session.client_id, value)
        session.record = record
