"""A migratable session on its owner, and the version vector up to which its client has acknowledged everything."""

from __future__ import annotations

import asyncio
import secrets
import time
from typing import TYPE_CHECKING

from msgspec import Struct

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.optional.migration.checkpoints import Checkpoint, Checkpoints
from flockmq_broker.optional.migration.keys import unclaimed_key
from flockmq_broker.optional.migration.limits import TICK_S
from flockmq_broker.optional.migration.merging.tracker import SessionTracker
from flockmq_broker.optional.migration.packet_ids import distant_id
from flockmq_broker.optional.migration.tap import filters_hash
from flockmq_broker.optional.migration.wire import (
    NUMBER_MAX,
    DirectoryRow,
    Number,
    ReplicaStatus,
    RowKind,
    SessionStatus,
)

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.merging.history import SessionHistory
    from flockmq_broker.server.clients.sessions.session import Session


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
    is_duplicate: bool = False
    """Whether another live client uses the same client id. The two sessions then belong to different programs, so they
    are never merged."""
    will_device: str = ""
    """The previous owner, if the session arrived after its client was refused and the client has not connected since.
    The client's will is still due on that device. Empty otherwise."""


class OwnedSession:
    """The migration state of one session that this device owns."""

    def __init__(
        self, host: MigrationHost, session: Session, name: SessionIdentity, history: SessionHistory
    ) -> None:
        self.session, self.name = session, name
        self.tracker = SessionTracker(host, session, history)
        self.connection_id = new_random_id()
        self.connected_s: float | None = None
        """Monotonic time at which the client last connected here."""
        self.proofs = 0
        """See `DirectoryRow.proofs`."""
        self.refused_merges: set[str] = set()
        """The devices that were not allowed to absorb the session during this connection."""
        self.migrated_as: tuple[str, int, float] | None = None
        """The device that has fetched the session for its client, the revision that it has got, and when."""
        self.absorbed_revision: int | None = None
        """The revision that was merged into another session."""
        self.absorbed: dict[tuple[int, str], int] = {}
        """The lineage and owner of the session that this one has absorbed last, with its epoch."""
        self.merge_lock = asyncio.Lock()
        self.pausing: set[tuple[int, str]] = set()
        """The lineages and owners of the sessions for whose merge this one pauses."""
        self.retry_after_s = 0.0
        """Monotonic time before which no replica is requested again, since the replica holder had no capacity."""
        self.doubtful_ids: list[int] = []
        """Packet ids that a killed owner may have left unreleased at the client."""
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
        self.reported_tags = history.subscription_tags
        """The last subscription tags that the replica holder has received."""
        self._host, self._router = host, host.router
        self._version: int | None = None
        session.window.last_id = self._last_id = distant_id(session.window.last_id)
        self._was_busy = False
        self._unlogged: VersionVector | None = None
        """The vector up to which no message waits in the log."""
        self._in_log, self._in_queue = Checkpoints(), Checkpoints()
        """Checkpoints, numbered by log position and by journal serial respectively."""
        session.uses_log |= session.output is None  # see `SessionOwner.on_left`
        self.store()
        self.tracker.store()

    @property
    def row(self) -> DirectoryRow:
        """The session's row in the directory."""
        name = self.name
        return DirectoryRow(
            name.key,
            name.line,
            name.epoch,
            RowKind.SESSION,
            "",
            name.is_duplicate,
            self.proofs,
            bool(name.will_device),
        )

    @property
    def keys(self) -> list[int]:
        """The session's key, and the keys of its client's sessions from before an upgrade or a change of role."""
        former = self.tracker.history.former_key
        return [self.name.key, unclaimed_key(self.session.client_id), *(former or ())[:1]]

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
    def unreported_tags(self) -> dict[int, int] | None:
        """The subscription tags if the replica holder lacks them; otherwise None."""
        tags = self.tracker.history.subscription_tags
        return None if tags is self.reported_tags else tags

    @property
    def standing(self) -> SessionStatus:
        """The session's current connection and expiry status."""
        session = self.session
        left_s = None if session.output is not None else self._router.expiry.left_s(session)
        return SessionStatus(self.connection_id, session.expiry_s, left_s, session.window.oldest_id)

    @property
    def is_owned(self) -> bool:
        """Whether the session still exists and can migrate."""
        return self.session.tracker is self.tracker

    @property
    def is_separate(self) -> bool:
        """Whether the session absorbs no other lineage, since that may be another client's."""
        return self.name.is_duplicate or self.is_unclaimed

    @property
    def is_unclaimed(self) -> bool:
        """Whether the session is from before an upgrade, and its client has not connected since."""
        return self.name.key == unclaimed_key(self.session.client_id)

    @property
    def revision(self) -> int:
        """A hash that changes whenever the session gets something that a copy of it would not collect by itself."""
        tracker = self.tracker
        state = self.connection_id, self.version, tracker.history.merges, tracker.without_id_count
        return text_hash(repr(state)) & NUMBER_MAX

    @property
    def is_absorbed(self) -> bool:
        """Whether another session has everything of this one."""
        return self.absorbed_revision == self.revision

    @property
    def silent_s(self) -> float | None:
        """Seconds since the client last sent data; None if it is not connected."""
        output = self.session.output
        return None if output is None else asyncio.get_running_loop().time() - output.last_seen_s

    async def sends_again(self) -> bool:
        """Wait until the client sends another packet (True) or its connection ends (False)."""
        output, since_s = self.session.output, asyncio.get_running_loop().time()
        while output is not None and self.session.output is output:
            if output.last_seen_s > since_s:
                return True
            await asyncio.sleep(TICK_S)
        return False

    def close(self) -> None:
        """Stop tracking the session, and delete its stored identity and history."""
        self.tracker.close()
        self._host.store("session", self.session.client_id, None)

    def on_connected(self) -> None:
        """Record that the client has connected."""
        self.connection_id, self.connected_s = new_random_id(), time.monotonic()
        self.tracker.connected_clock = self._router.ingress.clock()
        self.is_changed, self.wants_exact = True, False
        self.refused_merges = set()

    def store(self) -> None:
        """Store the session's identity."""
        self._host.store("session", self.session.client_id, self.name)

    def on_replicated(self, replica_holder: str, others: frozenset[str]) -> None:
        """Record that the replica holder has the current filters.

        `ahead_ms` is cleared only if no further device has the session or a replica of it.
        """
        name, others = self.name, others | {replica_holder}
        ahead_ms = name.ahead_ms if len(others) > 1 else 0
        if (ahead_ms, others) != (name.ahead_ms, name.others):
            name.ahead_ms, name.others = ahead_ms, others
            self.store()

    def on_filter(self, topic_filter: str) -> None:
        """Record that a subscription was added, changed or removed."""
        if not self.name.ahead_ms:
            self.name.ahead_ms = max(1, self._host.log.entries.clock.now_ms())
            self.store()
        self.tracker.on_filter(topic_filter, self.name.epoch)
        self._version = None
        self._restart_progress()

    def on_merged(self) -> None:
        """Record that the session has absorbed another one."""
        self.tracker.drop_acknowledged()
        self.tracker.store()
        self._restart_progress()

    def _restart_progress(self) -> None:
        """Discard the checkpoints, since the backlog has got messages out of their streams' order."""
        self._in_log, self._in_queue = Checkpoints(), Checkpoints()
        self.done, self.reported, self._unlogged, self.is_changed = {}, {}, None, True

    def advance_done(self, vector: VersionVector) -> None:
        """Advance the `done` watermark, given that all messages up to `vector` have been routed to the session."""
        session, cursor = self.session, self.session.cursor
        oldest = session.oldest_serial
        self.tracker.global_ids.drop_finished()
        # The replica also collects the messages that a client with No Local has published itself.
        if session.window.last_id != self._last_id or self._was_busy or session.skips_own:
            self.replica_status = max(self.replica_status, ReplicaStatus.WAITING)
        self._last_id, self._was_busy = session.window.last_id, oldest is not None or bool(cursor)
        if session.replaying:
            return
        if cursor is not None and cursor.waiting:
            self._in_log.add(Checkpoint(cursor.end, vector, 0.0))
            queued = self._in_log.take_upto(cursor.position)
        else:
            self._in_log.all.clear()
            queued = Checkpoint(0, vector, 0.0)
        self._unlogged = self._unlogged if queued is None else queued.vector
        if queued is not None and oldest is not None:
            self._in_queue.add(queued._replace(number=self._router.journal.next_serial()))
        if oldest is None and queued is not None:
            self._in_queue.all.clear()
            self.done = queued.vector
        elif done := self._in_queue.take_upto(oldest or self._router.journal.next_serial()):
            self.done = done.vector
        if self._unlogged is not None and (
            exact := self.tracker.global_ids.done_within(self._unlogged)
        ):
            self.done = exact
