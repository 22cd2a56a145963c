"""A migratable session on its owner, and the version vector up to which its client has acknowledged everything."""

from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING

from msgspec import Struct

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.server.migration.checkpoints import Checkpoint, Checkpoints
from flockmq_broker.server.migration.host import wait_until
from flockmq_broker.server.migration.limits import ENDED_FILTERS_MAX, PROBE_S, TICK_S
from flockmq_broker.server.migration.tap import filters_hash
from flockmq_broker.server.migration.wire import (
    DirectoryRow,
    Number,
    ReplicaStatus,
    RowKind,
    SessionStatus,
)

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.migration.checkpoints import VersionVector
    from flockmq_broker.server.migration.host import MigrationHost

__all__ = ["OwnedSession", "SessionIdentity", "new_random_id"]


def new_random_id() -> int:
    """Return a random 53-bit id, which is unique among devices for practical purposes."""
    return secrets.randbits(53)


class SessionIdentity(Struct, array_like=True):
    """The stored identity by which other devices know a session. See `DirectoryRow` for the first three fields."""

    key: Number
    line: Number
    epoch: Number
    ahead_ms: Number = 0
    """Wall time of the first filter change that another device with the session or its replica may lack; 0 if none."""
    others: frozenset[str] = frozenset()
    """The other devices that had the session or its replica. They are stored because the directory lacks them after a
    restart in a partitioned network."""


class OwnedSession:
    """The migration state of one session that this device owns."""

    def __init__(self, host: MigrationHost, session: Session, name: SessionIdentity) -> None:
        self.session, self.name = session, name
        self.address = ""
        """The network address of the session's client."""
        self.connection_id = new_random_id()
        self.may_have_delivered = False
        """Whether the client may have received messages that the replica holder still considers pending."""
        self.is_defended = False
        """Whether this connection has already kept the session against a higher epoch once."""
        self.is_requested_elsewhere = False
        """Whether a client with this connection's address has requested the session on another device."""
        self.is_contested = False
        """Whether another device claims the session, and this connection has not yet proved to be alive."""
        self.retry_after_s = 0.0
        """Monotonic time before which no replica is requested again, since the replica holder had no capacity."""
        self.doubtful_ids: list[int] = []
        """Packet ids that a killed owner may have left unreleased at the client."""
        self.ended: set[int] = set()
        """The hashes of the filters that the client has unsubscribed from since `ahead_ms`."""
        self.is_replica_late = False
        """Whether a SUBACK or UNSUBACK timed out waiting for the replica, which has not caught up since."""
        self.wants_exact = False
        self.is_changed = True
        """Whether the next report must include this session, even if no more messages were acknowledged."""
        self.replica_status = ReplicaStatus.MISSING
        """The status that the replica holder last returned, or WAITING if messages have arrived since."""
        self.replicated_version: int | None = None
        """The hash of the filters in the last report."""
        self.done: VersionVector = {}
        self.reported: VersionVector = {}
        """The last `done` vector that the replica holder has received."""
        self._host, self._router = host, host.router
        self._version: int | None = None
        self._last_id = session.window.last_id
        self._was_busy = False
        self._in_log, self._in_queue = Checkpoints(), Checkpoints()
        """Checkpoints, numbered by log position and by journal serial respectively."""

    @property
    def row(self) -> DirectoryRow:
        """The session's row in the directory."""
        return DirectoryRow(self.name.key, self.name.line, self.name.epoch, RowKind.SESSION)

    @property
    def version(self) -> int:
        """The hash of the session's filters."""
        if self._version is None:
            self._version = filters_hash(self.session.subscriptions)
        return self._version

    @property
    def is_replicated(self) -> bool:
        """Whether the replica holder has confirmed a replica with the current filters."""
        return (
            self.replica_status < ReplicaStatus.MISSING and self.replicated_version == self.version
        )

    @property
    def standing(self) -> SessionStatus:
        """The session's current connection and expiry status."""
        session = self.session
        left_s = None if session.output is not None else self._router.expiry.left_s(session)
        return SessionStatus(self.connection_id, session.expiry_s, left_s, session.window.oldest_id)

    async def is_alive(self, since_s: float) -> bool:
        """Probe the connection for up to PROBE_S. Return whether it shows life after `since_s` (loop time)."""
        output = self.session.output
        if output is None:
            return False
        is_decided = await wait_until(
            lambda: self.session.output is not output or output.is_heard_since(since_s), PROBE_S
        )
        return is_decided and self.session.output is not None

    async def sends_again(self) -> bool:
        """Wait until the client sends another packet (True) or its connection ends (False)."""
        output, since_s = self.session.output, asyncio.get_running_loop().time()
        while output is not None and self.session.output is output:
            if output.heard_s > since_s:
                return True
            await asyncio.sleep(TICK_S)
        return self.session.output is not None

    def store(self) -> None:
        """Store the session's identity."""
        self._host.store("session", self.session.client_id, self.name)

    def on_replicated(self, replica_holder: str, others: frozenset[str]) -> None:
        """Record that the replica holder has the current filters.

        `ahead_ms` is cleared only if no further device has the session or a replica of it.
        """
        name, others = self.name, others | {replica_holder}
        ahead_ms = name.ahead_ms if len(others) > 1 else 0
        if not ahead_ms:
            self.ended.clear()
        if (ahead_ms, others) != (name.ahead_ms, name.others):
            name.ahead_ms, name.others = ahead_ms, others
            self.store()

    def on_filter(self, topic_filter: str) -> None:
        """Record that a subscription was added, changed or removed."""
        if not self.name.ahead_ms:
            self.name.ahead_ms = max(1, self._host.log.entries.clock.now_ms())
            self.store()
        if topic_filter not in self.session.subscriptions and len(self.ended) < ENDED_FILTERS_MAX:
            self.ended.add(text_hash(topic_filter))
        # Discard the checkpoints, since they do not cover the retained messages of a new filter.
        self._version, self.is_changed = None, True
        self._in_log, self._in_queue, self.done, self.reported = (
            Checkpoints(),
            Checkpoints(),
            {},
            {},
        )

    def advance_done(self, vector: VersionVector) -> None:
        """Advance the `done` watermark, given that all messages up to `vector` have been routed to the session."""
        session, reader = self.session, self.session.reader
        oldest = session.oldest_serial
        # The replica also collects the messages that a client with No Local has published itself.
        if session.window.last_id != self._last_id or self._was_busy or session.skips_own:
            self.replica_status = max(self.replica_status, ReplicaStatus.WAITING)
        self._last_id, self._was_busy = session.window.last_id, oldest is not None or bool(reader)
        if session.replaying:
            return
        if reader is not None and reader.waiting:
            self._in_log.add(Checkpoint(reader.end, vector, 0.0))
            queued = self._in_log.take_upto(reader.position)
        else:
            self._in_log.all.clear()
            queued = Checkpoint(0, vector, 0.0)
        if queued is not None and oldest is not None:
            self._in_queue.add(queued._replace(number=self._router.journal.next_serial()))
        if oldest is None and queued is not None:
            self._in_queue.all.clear()
            self.done = queued.vector
        elif done := self._in_queue.take_upto(oldest or self._router.journal.next_serial()):
            self.done = done.vector
