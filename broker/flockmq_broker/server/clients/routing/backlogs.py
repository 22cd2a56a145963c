"""Refills session queues from the delivery log, at the pace of their clients.

A session whose queue is full gets a log cursor until it has caught up. Messages move from the log to the queue in the
turn that also stores the cursor's new position, so a restart neither loses nor repeats one.

Decides: the QoS, subscription options and maximum packet size that apply are those at the time a message is read from
the log. If the session has unsubscribed meanwhile, it gets its logged messages at QoS 1, unless plugins check its
subscriptions: it may then have lost the subscription with its rights (`rights.py`).

A retained value at QoS 0 does not wait in a backlog, so an older value of its topic may follow it. Once the backlog is
sent, the client gets the current value of each such topic again.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.mqtt.user_properties.timestamp import with_time
from flockmq_broker.server.clients.queues.queued_message import expires_flags
from flockmq_broker.server.clients.sessions.past_subscriptions import (
    PastReplay,
    live_filter,
    past_seconds,
)
from flockmq_broker.server.clients.sessions.routed_message import RoutedMessage, with_properties
from flockmq_broker.server.clients.sessions.timestamps import send_log_loss
from flockmq_broker.server.clients.shared_subscriptions.subscription import SharedSubscription
from flockmq_broker.storage.delivery_log.losses import (
    CursorBacklog,
    CursorKind,
    LogStatistics,
    LossCause,
    MigrationStatistics,
)
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_broker.server.clients.queues.message_queue import SessionMessage
    from flockmq_broker.server.clients.sessions.history_coverage import HistoryCoverage
    from flockmq_broker.server.clients.sessions.migration_interface import MigrationHooks
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.clients.sessions.trie import Targets
    from flockmq_broker.server.ingress import Ingress
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry
    from flockmq_broker.storage.delivery_log.log import DeliveryLog

logger = get_logger(__name__)

MESSAGES_AT_ONCE: Final = 500
"""Messages moved to a queue per turn, which takes an estimated 2 ms: as many as one read from a client brings."""
BYTES_AT_ONCE: Final = 256 * 1024
PASTS_MAX: Final = 256
"""Concurrent `$past/` replays per session. The log is read once for each. The value is an estimate."""
WAITING_SHOWN_MAX: Final = 20
"""Backlogs that the statistics list, longest first. More do not fit on a screen."""


class Backlogs:
    """The backlogs of one broker's sessions in the delivery log.

    Args:
        log: The delivery log.
        ingress: The node, which has the retained values.
        match: Returns the subscribers of a topic (`Trie.match`).
        flush: Includes a session in the next flush, which writes its messages and requests more.
    """

    def __init__(
        self,
        log: DeliveryLog,
        ingress: Ingress,
        match: Callable[[str, int], tuple[Targets[object], bytes]],
        flush: Callable[[Session], None],
    ) -> None:
        self.history_coverage: HistoryCoverage | None = None
        """Which past messages the log has for late subscribers; None without `[store] keep`."""
        self.hides: Callable[[Session, str], bool] = lambda *_: False
        """Returns whether a session must not get the fleet's messages on a topic."""
        self._log = log
        self._ingress = ingress
        self._match = match
        self._flush = flush
        self._filling: dict[Session, asyncio.Task[None]] = {}
        self._queued: dict[Session, int] = {}
        """By session with a log cursor: the length of its queue at its last write."""

    def restore(self, sessions: Mapping[str, Session]) -> None:
        """Give stored sessions their cursors. An earlier release may have removed a session since."""
        for cursor in list(self._log.cursors.values()):
            if cursor.kind is CursorKind.CLIENT:
                if cursor.name in sessions and cursor.waiting:
                    self.cursor_of(sessions[cursor.name])
                else:
                    self._log.close(cursor)

    def drop_replicas(self) -> None:
        """Drop the stored replicas of neighbours' sessions, on a device without session migration.

        Nothing adds to them there, so they would have gaps but count as complete once migration is installed again.
        """
        for (kind, name), cursor in list(self._log.cursors.items()):
            if kind is CursorKind.COPY:
                logger.warning(
                    "dropping the copy %s, since session migration is not installed", name
                )
                self._log.close(cursor)

    def cursor_of(self, session: Session) -> LogCursor:
        """Return the cursor of a session, whose messages go to the log from now on."""
        if session.cursor is None:
            stored = not session.clean
            session.cursor = self._log.open(CursorKind.CLIENT, session.client_id, stored=stored)
            session.uses_log = True
        return session.cursor

    def forget(self, session: Session) -> None:
        """Drop a session's backlog in the log."""
        if session.cursor is not None:
            self._log.close(session.cursor)
            session.cursor = None
            self._queued.pop(session, None)
        session.uses_log = False

    def past_of(self, session: Session, topic_filter: str, options: int) -> PastReplay:
        """Return the replay that a `$past/` filter requests.

        Raises:
            ValueError: The filter is invalid, none of its topics is kept, or the session has too many replays.
        """
        seconds, inner = past_seconds(topic_filter), live_filter(topic_filter)
        if self.history_coverage is None:
            raise ValueError("this device keeps no past messages; set `keep` in [store]")
        if not self.history_coverage.has_some_of(inner):
            raise ValueError("`keep_topics` in [store] has none of these topics")
        if len(session.pasts) >= PASTS_MAX:
            raise ValueError(
                f"this client already has {PASTS_MAX} subscriptions that are still receiving past messages"
            )
        self._log.follow_clock()
        entries = self._log.entries
        since_ms = entries.clock.now_ms() - int(
            min(seconds, self.history_coverage.cursor.keep_s) * 1000
        )
        gaps = self.history_coverage.describe_gaps(inner, seconds)
        return PastReplay(inner, options, since_ms, entries.end, gaps)

    def is_subscribed(self, session: Session, topic: str) -> bool:
        """Return whether a topic matches a subscription of a session, which may be a shared one."""
        return any(
            target is session
            or (isinstance(target, SharedSubscription) and session in target.sessions)
            for named in (
                0,
                1,
            )  # other sites' topics match only filters that name their first level
            for target, _, _ in self._match(topic, named)[0]
        )

    def fill(self, session: Session) -> None:
        """Record whether a session's client is consuming, and start to refill its queue if it `wants_more`."""
        if session.late_topics and session.output is not None and not session.waiting:
            self._send_newest_values(session)
        if session.cursor is not None and session.output is not None:
            queued = len(session.queue.messages)
            # At the first check the client is assumed to be consuming, since it may not have had time yet.
            if queued < self._queued.get(session, queued + 1):
                self._log.throttle.on_read(session.cursor, 0)
            self._queued[session] = queued
        if session.wants_more and session not in self._filling:
            task = self._filling[session] = start_task(self._fill(session), "reading the log")
            task.add_done_callback(partial(self._on_filled, session))

    def _send_newest_values(self, session: Session) -> None:
        """Send the retained values at QoS 0 that a session's backlog may have overwritten at its client."""
        fields, session.late_topics = session.late_topics, set()
        if session.skips_own:  # a value may be its own, which a bridge would send back
            return
        for topic in sorted(encoded[2:].decode() for encoded in fields):
            entry = (
                None if self._ingress.is_exclusive(topic) else self._ingress.retained_entry(topic)
            )
            if entry is None or entry.qos or self.hides(session, topic):
                continue
            if self.is_subscribed(session, topic):
                field, granted, options = self._subscription(session, topic)
                properties = self._ingress.retained_properties(topic)
                value = RoutedMessage(
                    field, entry.payload, 0, retained=True, forwarded_properties=properties
                )
                value.deliver(session, granted, options, is_own=False)
                self._flush(session)

    def close(self) -> None:
        """Stop reading from the log."""
        self._log.throttle.close()
        for task in self._filling.values():
            task.cancel()

    def statistics(
        self, sessions: Iterable[Session], migration: MigrationHooks | None
    ) -> LogStatistics:
        """Return the statistics of the delivery log: backlogs, losses and migratable sessions."""
        log = self._log
        waiting = [_waiting_for(session) for session in sessions if session.waiting]
        waiting += [
            CursorBacklog(
                cursor.kind.value,
                cursor.name,
                cursor.waiting,
                cursor.waiting_bytes,
                cursor.since_ms,
            )
            for cursor in log.cursors.values()
            if cursor.waiting and cursor.kind is not CursorKind.CLIENT
        ]
        waiting.sort(key=lambda backlog: -backlog.messages)
        shown, lost = tuple(waiting[:WAITING_SHOWN_MAX]), tuple(reversed(log.losses))
        movable = MigrationStatistics() if migration is None else migration.statistics()
        return LogStatistics(log.entries.segments.size_bytes, log.bytes_max, shown, lost, movable)

    def _on_filled(self, session: Session, task: asyncio.Task[None]) -> None:
        del self._filling[session]
        if not task.cancelled() and task.exception() is None:
            self._flush(session)

    async def _fill(self, session: Session) -> None:
        if session.pasts:
            await self._fill_past(session, session.pasts[0])
            return
        cursor = session.cursor
        if cursor is not None and cursor.waiting:
            batch = await cursor.read(cursor.position, MESSAGES_AT_ONCE, BYTES_AT_ONCE)
            if session.cursor is not cursor or session.output is None or session.pauses:
                return
            # If the log is full, the cursor may have been advanced during the read.
            entries = [entry for entry in batch.entries if entry.position >= cursor.position]
            before_bytes = cursor.waiting_bytes
            cursor.advance(entries)
            self._log.throttle.on_read(cursor, before_bytes - cursor.waiting_bytes)
            self._deliver(session, entries)
        is_drained = session.cursor is None or not session.cursor.waiting
        if is_drained and session.output is not None and not session.pauses:
            self.forget(session)
            if session.has_log_loss:
                send_log_loss(session, 0)

    def _deliver(self, session: Session, entries: list[LogEntry]) -> None:
        subscriptions: dict[str, tuple[bytes, int, tuple[int, ...]]] = {}
        is_checked = session.access is not None and session.access.asks_plugins
        now_ms = self._log.entries.clock.now_ms()
        for entry in entries:
            if _is_repeat(session, entry) or self._ingress.is_exclusive(entry.topic):
                continue
            if entry.has_expired:
                self._log.early_expiry.on_entry_dropped(CursorKind.CLIENT, session.client_id, entry)
                session.has_log_loss = session.has_timestamps
                continue
            if is_checked and not self.is_subscribed(session, entry.topic):
                continue
            if not entry.origin:  # queued by the session on another device, before it migrated
                _queue_again(session, entry)
                continue
            if entry.topic not in subscriptions:
                subscriptions[entry.topic] = self._subscription(session, entry.topic)
            field, granted, options = subscriptions[entry.topic]
            message = RoutedMessage(
                field,
                entry.payload,
                entry.qos,
                retained=entry.retained,
                forwarded_properties=entry.properties,
            )
            age_ns = max(0, now_ms - entry.at_ms) * 1_000_000
            if session.has_log_loss:
                send_log_loss(session, age_ns)
            message.deliver(
                session, granted, options, is_own=False, global_id=entry.global_id, age_ns=age_ns
            )

    def _subscription(self, session: Session, topic: str) -> tuple[bytes, int, tuple[int, ...]]:
        """Return the encoded topic, and the QoS and options with which a session receives it."""
        for named in (0, 1):  # other sites' topics match only filters that name their first level
            targets, field = self._match(topic, named)
            for target, granted, options in targets:
                if target is session and granted:
                    return field, granted, options
        return string_field(topic), 1, ()

    async def _fill_past(self, session: Session, past: PastReplay) -> None:
        cursor = self._log.cursors[CursorKind.PAST, ""]
        if past.position is None:
            past.position = await cursor.position_at(past.since_ms)
        elif past.position < min(cursor.position, past.end):
            times_ms = past.since_ms, cursor.since_ms
            self._log.lose(CursorKind.CLIENT, session.client_id, 0, times_ms, LossCause.PAST_GONE)
        matches = topic_matcher(past.topic_filter)
        batch = await cursor.read(past.position, MESSAGES_AT_ONCE, BYTES_AT_ONCE, matches)
        if not session.pasts or session.pasts[0] is not past:
            return
        past.position = batch.position
        session.add_past(
            [
                _past_message(entry, past.options, mqtt5=session.mqtt5)
                for entry in batch.entries
                if entry.position < past.end
                and not (entry.has_expired or self._ingress.is_exclusive(entry.topic))
            ]
        )
        if past.position >= past.end:
            del session.pasts[0]


def _is_repeat(session: Session, entry: LogEntry) -> bool:
    return (
        session.tracker is not None
        and entry.global_id is not None
        and session.tracker.is_acknowledged(entry.topic, entry.payload, entry.global_id)
    )


def _queue_again(session: Session, entry: LogEntry) -> None:
    flags, content = (
        entry.qos << 1 | entry.retained | expires_flags(entry.properties),
        entry.payload,
    )
    if session.mqtt5:
        flags, content = with_properties(flags, content, entry.properties, ())
    field = string_field(entry.topic)
    if session.takes(flags, field, content):
        session.deliver_qos12(flags, field, content, entry.global_id)


def _past_message(entry: LogEntry, options: int, *, mqtt5: bool) -> SessionMessage:
    flags = min(entry.qos, options & QOS_MASK) << 1 | expires_flags(entry.properties)
    content = entry.payload
    if mqtt5:
        properties = with_time(entry.properties, wall_ms_of(entry.clock))
        flags, content = with_properties(flags, content, properties, (options,))
    return flags, string_field(entry.topic), content


def _waiting_for(session: Session) -> CursorBacklog:
    size_bytes = session.queue.size_bytes + (session.cursor.waiting_bytes if session.cursor else 0)
    since_ms = session.waiting_since_ms
    return CursorBacklog(
        CursorKind.CLIENT.value, session.client_id, session.waiting, size_bytes, since_ms
    )
