"""Chooses this device's replica holder, and reports to it which messages the clients have acknowledged.

A report is sent at once when a client connects, disconnects or changes its filters, and every tick while messages are
being acknowledged. Idle sessions cause no traffic.

Both devices checkpoint their backlogs with version vectors. A report has the last vector up to which the client has
acknowledged everything, and the replica holder drops its messages up to a checkpoint that this vector covers. A fetched
backlog has no checkpoints, but it has the owner's order, so a report also names the last acknowledged message.

On failure: without a replica holder, sessions can migrate only while this device runs.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING

from flockmq_broker.base.runtime.time_limits import wait_for_event
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.optional.migration.host import MigrationError, wait_until
from flockmq_broker.optional.migration.limits import (
    ANSWER_S,
    ASK_AGAIN_S,
    LAST_ANSWER_S,
    POLL_S,
    REPLICA_HOLDER_AWAY_S,
    RETRY_S,
    SUBACK_S,
    TICK_S,
)
from flockmq_broker.optional.migration.wire import (
    ProbeRequest,
    ProgressReport,
    ReplicaStatus,
    SessionProgress,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.optional.migration.channel import MigrationChannel
    from flockmq_broker.optional.migration.checkpoints import VersionVector
    from flockmq_broker.optional.migration.directory import SessionDirectory
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.owned_session import OwnedSession


class ProgressReporter:
    """Sends one device's progress reports to its replica holder.

    Args:
        host: The device's services.
        channel: Sends requests to the replica holder.
        directory: Names the replica holder, and lists its replicas.
        sessions: Returns the sessions to report on.
    """

    def __init__(
        self,
        host: MigrationHost,
        channel: MigrationChannel,
        directory: SessionDirectory,
        sessions: Callable[[], list[OwnedSession]],
    ) -> None:
        self._host, self._channel, self._directory = host, channel, directory
        self._sessions = sessions
        self._woken = asyncio.Event()
        self._last_seen_s = time.monotonic()
        """Monotonic time at which the replica holder was last known to be reachable."""
        self._declined_s: dict[str, float] = {}
        """By neighbour that declined or did not respond: the monotonic time of that request."""
        self._is_reset = False
        """Whether the replica holder may have lost the state of earlier reports."""
        self._deferred_replies: dict[
            OwnedSession, tuple[asyncio.TimerHandle, list[Callable[[], None]]]
        ] = {}
        """By session: the timeout, and the callbacks that send the replies which wait for its replica."""

    def wake(self) -> None:
        """Trigger a report of pending changes without waiting for the next tick."""
        self._woken.set()

    def defers_reply(self, owned: OwnedSession, answer: Callable[[], None]) -> bool:
        """Return whether a reply to a client waits, for up to SUBACK_S, until the replica has the new filters.

        After one timeout, no further reply waits until the replica has caught up. Otherwise a client with 500 filters
        would wait for each of them.
        """
        if owned not in self._deferred_replies:
            if owned.is_replica_late or not self._awaits_replica(owned):
                return False
            timer = asyncio.get_running_loop().call_later(SUBACK_S, self._send_replies, owned)
            self._deferred_replies[owned] = timer, []
            self.wake()
        self._deferred_replies[owned][1].append(answer)
        return True

    def _awaits_replica(self, owned: OwnedSession) -> bool:
        replica_holder = self._directory.replica_holder
        is_usable = replica_holder in self._host.linked and replica_holder not in self._declined_s
        return (
            is_usable
            and not owned.is_replicated
            and owned.replica_status is not ReplicaStatus.NO_ROOM
        )

    def _send_replies(self, owned: OwnedSession) -> None:
        timer, answers = self._deferred_replies.pop(owned)
        timer.cancel()
        owned.is_replica_late = self._awaits_replica(owned)
        for answer in answers:
            answer()

    def on_link(self, peer: str, *, up: bool) -> None:
        """Note that the link to a neighbour came up or went down."""
        self._declined_s.pop(peer, None)
        if peer == self._directory.replica_holder:
            self._last_seen_s, self._is_reset = time.monotonic(), True
        if up:
            self.wake()

    async def find_replica_holder(self) -> bool:
        """Replace an unreachable replica holder at once, for shutdown. Return whether one is reachable in time."""
        linked, directory = self._host.linked, self._directory
        if directory.replica_holder and directory.replica_holder not in linked:
            self._last_seen_s = -math.inf
            self.wake()
            await wait_until(
                lambda: not linked or directory.replica_holder in {"", *linked}, ANSWER_S
            )
        return directory.replica_holder in linked

    async def run(self, has_sessions: Callable[[], bool]) -> None:
        """Send reports until cancelled."""
        while True:
            for owned in [
                owned for owned in self._deferred_replies if not self._awaits_replica(owned)
            ]:
                self._send_replies(owned)
            pause_s = POLL_S if self._deferred_replies else TICK_S
            await wait_for_event(
                self._woken, pause_s if has_sessions() and self._host.linked else None
            )
            self._woken.clear()
            if not has_sessions() or not self._host.linked:
                continue
            replica_holder = self._directory.replica_holder
            try:
                if replica_holder in self._host.linked and replica_holder not in self._declined_s:
                    await self._report(replica_holder)
                    self._last_seen_s = time.monotonic()
                elif (
                    not replica_holder
                    or time.monotonic() - self._last_seen_s > REPLICA_HOLDER_AWAY_S
                ):
                    await self._choose_replica_holder()
            except MigrationError:
                self._is_reset = True
                if time.monotonic() - self._last_seen_s > REPLICA_HOLDER_AWAY_S:
                    self._declined_s[replica_holder] = time.monotonic()
                await asyncio.sleep(RETRY_S)
            if self._woken.is_set():
                await asyncio.sleep(POLL_S)  # batches a thousand filter changes into a few reports

    async def _choose_replica_holder(self) -> None:
        """Choose the first neighbour that agrees to keep replicas.

        Neighbours without a boot number are skipped.
        """
        host, now_s = self._host, time.monotonic()
        self._declined_s = {
            n: at_s for n, at_s in self._declined_s.items() if now_s - at_s < ASK_AGAIN_S
        }
        for name in sorted(host.linked, key=lambda peer: text_hash(f"{host.device}\0{peer}")):
            if name not in self._declined_s and host.mesh.neighbours.boot_of(name):
                try:
                    is_willing = await self._channel.call(
                        name, ProbeRequest(0), bool, LAST_ANSWER_S
                    )
                except MigrationError:
                    is_willing = False
                if not is_willing:
                    if name in host.linked:
                        self._declined_s[name] = time.monotonic()
                    continue
                self._directory.set_replica_holder(name)
                self._last_seen_s, self._is_reset = time.monotonic(), True
                self.wake()
                return
        self._directory.set_replica_holder("")

    async def _report(self, replica_holder: str) -> None:
        if not self._host.settle():
            return
        vector, is_reset, self._is_reset = self._host.stream_positions(), self._is_reset, False
        now_s = time.monotonic()
        due: list[tuple[OwnedSession, VersionVector]] = []
        report = ProgressReport([], [])
        vector_indexes: dict[tuple[int, int], int] = {}
        # Sessions in use come first, so their replicas are also fetched first.
        for owned in sorted(self._sessions(), key=lambda owned: owned.session.output is None):
            owned.advance_done(vector)
            name = owned.name
            if is_reset or not self._directory.is_listed(replica_holder, name.key, name.line):
                owned.replica_status = max(owned.replica_status, ReplicaStatus.MISSING)
                owned.reported = {}
            has_progress = owned.replica_status is ReplicaStatus.WAITING and (
                owned.done != owned.reported or owned.tracker.global_ids.last_done is not None
            )
            is_missing = (
                owned.replica_status >= ReplicaStatus.MISSING and owned.retry_after_s <= now_s
            )
            tags = owned.unreported_tags if owned.replica_status < ReplicaStatus.MISSING else None
            if not (owned.is_changed or has_progress or is_missing or tags):
                continue
            pair = id(owned.reported), id(owned.done)  # most sessions share both vectors
            if pair not in vector_indexes:
                vector_indexes[pair] = len(report.vectors)
                report.vectors.append(dict(owned.done.items() - owned.reported.items()))
            session = owned.session.client_id
            state = owned.version, owned.standing, owned.wants_exact, vector_indexes[pair]
            progress = owned.tracker.history.merges, owned.tracker.global_ids.last_done, tags
            report.sessions.append(SessionProgress(session, name.key, name.line, *state, *progress))
            owned.is_changed, owned.tracker.global_ids.last_done = False, None
            due.append((owned, owned.done))
        if not due:
            return
        statuses: list[ReplicaStatus] = await self._channel.call(
            replica_holder, report, list[ReplicaStatus], LAST_ANSWER_S
        )
        for (owned, done), sent, replica_status in zip(
            due, report.sessions, statuses, strict=False
        ):
            owned.replica_status, owned.replicated_version = replica_status, sent.version
            if replica_status < ReplicaStatus.MISSING:
                owned.reported_tags = sent.subscription_tags or owned.reported_tags
            owned.retry_after_s = now_s + REPLICA_HOLDER_AWAY_S * (
                replica_status is ReplicaStatus.NO_ROOM
            )
            owned.reported = (
                done if replica_status < ReplicaStatus.MISSING and not owned.is_changed else {}
            )
            if replica_status < ReplicaStatus.MISSING and not owned.is_changed:
                owned.wants_exact = owned.is_replica_late = False
                rows = self._directory.rows(owned.name.key, owned.name.line)
                if (self._host.device, owned.row) in rows:  # the session is still owned here
                    owned.on_replicated(replica_holder, self._directory.others(owned.name))
