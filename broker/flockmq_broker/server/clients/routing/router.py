"""Routes messages to sessions, and opens and removes these: the broker without its sockets.

Decides: which sessions receive a message and at which QoS (the lower of the message's and the subscription's), and
when a session is created, taken over, resumed and removed. `subscriptions.py` and `persistence.py` build on it.

Assumes: one event loop. The node calls `route` with valid topics, and `flush` once per turn in which
`Ingress.request_flush` was called. On failure: `publish` passes the node's `Refused` on; nothing else raises.

Why not amqtt's: a publish goes through an unbounded central queue and a task per receiver, at the subscriber's QoS
instead of the lower one. A client that connects receives the retained messages of all clients' filters. A new SUBSCRIBE
does not replace the QoS. A client without credentials can close another client's session.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from flockmq_broker.base.errors import Refused
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mqtt.client_packets import (
    NEVER_S,
    NO_LOCAL,
    QOS_MASK,
    ConnectOptions,
)
from flockmq_broker.mqtt.packets import (
    publish_frame,
    string_field,
)
from flockmq_broker.mqtt.properties import MESSAGE_EXPIRY, encode_variable
from flockmq_broker.security.identity.member import Holder
from flockmq_broker.server.admission.topic_access import TopicAccess
from flockmq_broker.server.clients.amqtt_interface import TopicBridgeHooks
from flockmq_broker.server.clients.client_list import is_program
from flockmq_broker.server.clients.queues.message_queue import OVERHEAD_BYTES
from flockmq_broker.server.clients.queues.queued_message import (
    HAS_PROPERTIES,
    WAS_RETAINED,
    expires_flags,
)
from flockmq_broker.server.clients.routing.backlogs import Backlogs
from flockmq_broker.server.clients.routing.client_publisher import ClientPublisher
from flockmq_broker.server.clients.routing.retained_replay import replay_retained, replay_withheld
from flockmq_broker.server.clients.routing.sys_topics import SysTopics
from flockmq_broker.server.clients.sessions.duplicate_ids import DuplicateIdDetector
from flockmq_broker.server.clients.sessions.eviction import least_used
from flockmq_broker.server.clients.sessions.history_coverage import HistoryCoverage
from flockmq_broker.server.clients.sessions.migration_interface import (
    MessageTap,
    MigrationHooks,
    is_transferable,
)
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.sessions.queue_limit import limit_queues
from flockmq_broker.server.clients.sessions.records import SessionRecords
from flockmq_broker.server.clients.sessions.routed_message import RoutedMessage
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.sessions.session_expiry import SessionExpiry
from flockmq_broker.server.clients.sessions.trie import Targets, Trie
from flockmq_broker.server.clients.sessions.writes import WriteScheduler
from flockmq_broker.server.clients.shared_subscriptions.filters import PREFIX
from flockmq_broker.server.clients.shared_subscriptions.notice import (
    SharedSubscriptionNotice,
)
from flockmq_broker.server.clients.shared_subscriptions.program_member import ProgramMember
from flockmq_broker.server.clients.shared_subscriptions.registry import SharedSubscriptions
from flockmq_broker.server.clients.shared_subscriptions.subscription import SharedSubscription
from flockmq_broker.server.clients.wills.client_notice import (
    ClientNotice,
    encode_notice,
    read_notice,
)
from flockmq_broker.server.clients.wills.registry import Wills
from flockmq_broker.server.ingress import Ingress, MessageSource, TurnResult
from flockmq_broker.server.limits import TURN_SLICE_S, Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.server.transport.time_slices import TimeSlices
from flockmq_broker.storage.delivery_log.cursor import LogCursor
from flockmq_broker.storage.delivery_log.early_expiry import Correction
from flockmq_broker.storage.delivery_log.entry import GlobalId, LogEntry
from flockmq_broker.storage.delivery_log.log import DeliveryLog
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.delivery_log.store_interface import StoredLog
from flockmq_broker.storage.store.session_journal import SessionJournal
from flockmq_broker.topics.clients_topic import (
    CLIENTS_TOPIC,
    DIRECTORY_PREFIX,
    MIGRATION_RPC_PREFIX,
)
from flockmq_broker.topics.contract import Route, classify

logger = get_logger(__name__)

# Filters of one session that are removed between two checks of the time: 0.4 ms if each has 64 levels.
_FILTERS_AT_ONCE = 16
_UNICAST = Route.UNICAST  # a member of an enumeration takes 70 ns to look up


def _expiry_s(options: ConnectOptions | None, *, clean: bool) -> int:
    """Return the session expiry interval: how long the session persists without a connection."""
    if options is not None:
        return options.session_expiry_s
    return 0 if clean else NEVER_S


class Router:
    """All sessions of one broker.

    Args:
        ingress: The node.
        device: This device's name.
        limits: The broker's limits.
        secured: Whether the fleet has identities.
        log: The stored delivery log.
        on_corrected: See `DeliveryLog`.
        on_clock_set: See `DeliveryLog`.
    """

    def __init__(
        self,
        ingress: Ingress,
        device: str,
        limits: Limits,
        *,
        secured: bool = False,
        log: StoredLog | None = None,
        on_corrected: Callable[[Correction], None] = lambda _: None,
        on_clock_set: Callable[[], None] = lambda: None,
    ) -> None:
        self.ingress = ingress
        self.device = device
        self.limits = limits
        self.counters = Counters()
        self.sessions: dict[str, Session] = {}  # by name
        self.is_outdated: Callable[[str], bool] | None = None  # see `retained_replay.py`
        self.log = DeliveryLog(
            log,
            device,
            on_lost=self._count_lost,
            on_released=self._release_slowed,
            on_corrected=on_corrected,
            on_clock_set=on_clock_set,
        )
        self.journal = SessionJournal(self.log.early_expiry.on_queued_dropped)
        self.publisher = ClientPublisher(
            ingress, device, limits, self.counters, self.sessions, secured=secured
        )
        self.expiry = SessionExpiry(self.journal, self._on_expired)
        self.wills = Wills(ingress, device, self.journal, limits, self.counters, self.sessions)
        self.trie: Trie[Session | SharedSubscription | LogCursor | MessageTap] = Trie(
            ingress.review_interest
        )
        self.sys_topics: SysTopics = SysTopics(self)
        self.duplicate_ids = DuplicateIdDetector(self.counters)
        self.connected = self.connected_max = 0  # connected sessions: current and peak
        self.has_had_program = False
        """Whether any client but devices and flockmq's commands has connected since the start."""
        self.slices = TimeSlices(TURN_SLICE_S, ingress.has_neighbours)  # shared by all clients
        self.backlogs = Backlogs(self.log, ingress, self.trie.match, self.flush_session)
        self.writes: WriteScheduler = WriteScheduler(
            ingress.request_flush, self.slices, self.backlogs.fill, self.log.throttle.topics
        )
        self.shared_subscriptions = SharedSubscriptions(
            device,
            limits,
            self.counters,
            self.journal,
            self.trie,
            wrote=self._wrote,
            notify=self._send_subscription_notice,
            clock=ingress.clock,
            has_neighbours=ingress.has_neighbours,
        )
        self.records = SessionRecords(self.log.entries)
        self.cursor_filters = 0  # trie entries of log cursors and taps, which are not subscriptions
        self.global_id_users = 0  # trackers and taps, for which messages must carry global ids
        self.last_remark = ""  # the last problem with a filter that was logged
        self._copies_max = limits.copies_max  # or 0 while memory is short
        self._unchecked_bytes = 0  # bytes routed at QoS 1 and 2 since the queues were last summed
        self.on_subscribed: Callable[[str], None] = lambda _: None  # called with each filter
        self.migration: MigrationHooks | None = None  # None: sessions do not migrate
        self.topic_bridge: TopicBridgeHooks | None = None  # None: the device has no amqtt
        self.restricts_targets = False  # whether the topic bridge selects the subscribers
        self.connected_at_amqtt = 0  # these sessions do not count towards `sessions_max`
        self.on_removed: Callable[[Session], None] = lambda _: None  # called with each session

    def use_topic_bridge(self, topic_bridge: TopicBridgeHooks) -> None:
        """Apply the rules of amqtt's port to its clients."""
        self.topic_bridge = self.publisher.topic_bridge = self.wills.topic_bridge = topic_bridge
        self.backlogs.hides = topic_bridge.hides

    def start(self) -> None:
        """Start the timers of wills and sessions, and close the stored cursors that nothing fills any more."""
        if (past := self.log.cursors.get((CursorKind.PAST, ""))) is not None and not past.is_used:
            self.log.close(past)
        if self.migration is None:
            self.backlogs.drop_replicas()
        self.wills.start(self.sessions)
        self.shared_subscriptions.start()
        self.expiry.start(self.sessions.values())
        self.sys_topics.start()

    def begin_shutdown(self) -> None:
        """Stop wills and shared subscriptions, which must not react when the broker itself closes the connections."""
        self.wills.close()
        self.shared_subscriptions.close()

    def close(self) -> None:
        """Stop the remaining timers, and store the log's counts. Call this after the connections have closed."""
        self.expiry.close()
        self.backlogs.close()
        self.log.store_counts()
        self.sys_topics.close()

    # Messages.

    def route(  # noqa: PLR0915 - every message passes here, and calls would cost it time
        self,
        topic: str,
        payload: bytes,
        qos: int,
        *,
        retained: bool = False,
        properties: bytes = b"",
        source: MessageSource | None = None,
        named: int = 0,
        via: int = 0,
        is_history: bool = False,
        global_id: GlobalId | None = None,
        to: "Targets[Any] | None" = None,
    ) -> None:
        """Deliver a live message to the sessions that subscribed.

        RETAIN is 0 (3.3.1.3), except for bridges: they receive the flag as it was published, and none of their own
        messages. MQTT 5 subscriptions can request the same. For `named`, see `Trie.match`. `via` identifies the bridge
        through which the message came in. Work queues get no history, since those jobs were done on other devices.
        The `global_id` is for the sessions' `DeliveryTracker`. `to` replaces the topic's subscribers.
        """
        # 1. Find the subscribers. The rules of amqtt's port may restrict them.
        targets, field = self.trie.match(topic, named)
        if to is not None:
            targets = to
        elif self.restricts_targets and (targets or retained) and self.topic_bridge is not None:
            targets = self.topic_bridge.select(targets, topic, payload, qos, retained, source)
        if not targets:
            if topic == CLIENTS_TOPIC:  # no filter matches it: brokers talk to each other there
                self._on_notice(payload, source or ("", 0, False))
            return

        # 2. Prepare what the sessions share. A packet is encoded when the first of them needs it.
        frame: bytes | None = None  # the QoS 0 packet of each MQTT version
        frame5: bytes | None = None
        message: RoutedMessage | None = None
        flags5, block, expires = 0, b"\0", 0  # for sessions of MQTT 5
        if properties:
            flags5, block = HAS_PROPERTIES, encode_variable(len(properties)) + properties
            if properties[0] == MESSAGE_EXPIRY:  # the parser puts it first
                expires = expires_flags(properties)

        # 3. Give it to each subscriber, or note that the subscriber takes it from the delivery log.
        cursors: list[LogCursor] = []
        taps: tuple[MessageTap, ...] = ()
        is_for_many = len(targets) > self._copies_max
        for session, granted, options in targets:
            if not isinstance(session, Session):
                if isinstance(session, LogCursor):  # a bridge, or the log for `$past/`
                    if session.wants(topic, qos, via) and classify(topic).route is not _UNICAST:
                        cursors.append(session)  # calls are not logged: they are useless later
                elif not isinstance(session, SharedSubscription):  # a `MessageTap`
                    taps += (session,)
                elif not is_history:
                    flags = qos << 1 | retained | expires
                    self.shared_subscriptions.offer(
                        session, flags, field, payload, properties, source
                    )
                continue
            # A removed session's last filters may be left, and a migrated one may have brought the message along.
            if session.is_removed or (
                global_id is not None
                and session.tracker is not None
                and not session.tracker.admits(topic, payload, global_id, source)
            ):
                continue
            # The log keeps the order behind a backlog, and needs only one copy for many absent clients.
            if (
                qos
                and granted
                and (session.uses_log or (is_for_many and session.output is None))
                and not (session.skips_own and self._is_skipped(session, options, source))
            ):
                cursors.append(session.cursor or self.backlogs.cursor_of(session))
                if session.output is not None:
                    self.writes.touch(session)
                continue
            if not session.early_write_queued:
                self.writes.queue_early_write(session)
            if options or session.is_special:  # it needs a packet of its own
                if message is None:
                    message = RoutedMessage(
                        field, payload, qos, retained=retained, forwarded_properties=properties
                    )
                is_own = session.skips_own and self.publisher.is_own(session, source)
                message.deliver(session, granted, options, is_own=is_own, global_id=global_id)
            elif qos and granted:  # the session adds a packet id
                flags = min(qos, granted) << 1 | expires | WAS_RETAINED * retained
                if session.mqtt5:
                    content = block + payload if properties else payload
                    session.deliver_qos12(flags | flags5, field, content, global_id)
                else:
                    session.deliver_qos12(flags, field, payload, global_id)
            elif session.mqtt5:
                if frame5 is None:
                    frame5 = publish_frame(0, field, payload, block=block)
                session.deliver_qos0(frame5, expires)
            else:
                if frame is None:
                    frame = publish_frame(0, field, payload)
                session.deliver_qos0(frame, expires)

        # 4. Log it once for all cursors. Sum the queues only when they may have grown by 1/64 of their limit.
        if cursors or taps:
            origin, clock, _ = source or (self.device, self.ingress.clock(), False)
            entry = LogEntry(
                0, 0, b"", topic, payload, qos, origin, clock, retained, via, properties
            )
            entry.global_id = global_id
            self._log(cursors, taps, entry, source)
        if qos and (copies := len(targets) - len(cursors) - len(taps)):
            self._unchecked_bytes += copies * (len(payload) + OVERHEAD_BYTES)
            if self._unchecked_bytes > self.limits.queued_bytes_max // 64:
                self._limit_queues()

    def flush(self, result: TurnResult) -> None:
        """End a turn: forget who has published its messages, and write the sessions that have output.

        The publishers are still needed while a large message is unfinished, since later messages wait behind it.
        """
        if not result.unfinished:
            if self.publisher.unrouted:
                self.publisher.forget_routed()
            if self.restricts_targets and self.topic_bridge is not None:
                self.topic_bridge.forget_routed()
        self.writes.flush(result)

    def all_access(self) -> list[TopicAccess]:
        """Return the access decisions of all clients that have any."""
        return [session.access for session in self.sessions.values() if session.access is not None]

    def _limit_queues(self) -> None:
        is_short = limit_queues(
            self.sessions, self.limits.queued_bytes_max, self._record_loss, self.remove_session
        )
        self._unchecked_bytes, self._copies_max = 0, 0 if is_short else self.limits.copies_max

    def drop_waiting(self, topic: str) -> None:
        """Drop the messages that wait in memory on a topic that has become exclusive. `Backlogs` skips the others."""
        field = string_field(topic)
        for session in self.sessions.values():
            session.queue.keep(lambda message: message[1] != field)
        self.shared_subscriptions.drop_waiting(field)

    def may_wait(self, topic: str) -> bool:
        """Return whether messages on a topic may be queued for an absent client."""
        return not self.ingress.is_exclusive(topic)

    def _log(
        self,
        cursors: list[LogCursor],
        taps: tuple[MessageTap, ...],
        entry: LogEntry,
        source: MessageSource | None,
    ) -> None:
        """Append a message to the delivery log for `cursors`.

        A QoS 1 or 2 message with a `source` is first offered to `taps`, which collect messages for the sessions of
        other devices, and may add cursors.
        """
        if source is None:
            self.ingress.request_flush()
        elif taps and entry.qos and is_transferable(entry.topic):
            cursors = [*cursors, *filter(None, [tap.take(entry) for tap in taps])]
        if cursors:
            self.log.append(cursors, entry)

    def _on_notice(self, payload: bytes, source: MessageSource) -> None:
        sender = source[0]
        if payload.startswith((MIGRATION_RPC_PREFIX, DIRECTORY_PREFIX)):
            if self.migration is not None and sender not in {"", self.device}:
                self.migration.on_message(payload, sender)
            return
        notice = read_notice(payload)
        self.wills.on_notice(notice, source)
        if notice.shares is not None and sender:
            self.shared_subscriptions.on_notice(notice.shares, sender)

    def _is_skipped(
        self, session: Session, options: tuple[int, ...], source: MessageSource | None
    ) -> bool:
        """Return whether No Local or bridge rules stop a session from getting its own message above QoS 0."""
        if not self.publisher.is_own(session, source):
            return False
        if not options:
            return session.is_bridge
        return not any(option & QOS_MASK and not option & NO_LOCAL for option in options)

    def log_cursor(
        self, kind: CursorKind, name: str, filters: Iterable[str], keep_s: float
    ) -> LogCursor:
        """Open a log cursor for all messages that match these valid filters, with a retention of `keep_s`."""
        cursor, before = self.log.open(kind, name, keep_s), self.trie.count
        cursor.filters = tuple(filters)
        for topic_filter in cursor.filters:
            self.trie.add(topic_filter, cursor, 0)
        self.cursor_filters += self.trie.count - before
        return cursor

    def keep_past(self, filters: Iterable[str], keep_s: float) -> None:
        """Log the messages that match valid filters for `$past/` subscriptions. Call before `start`."""
        logged_filters = list(filters)
        cursor = self.log_cursor(CursorKind.PAST, "", logged_filters, keep_s)
        self.backlogs.history_coverage = HistoryCoverage(self.log, cursor, logged_filters)

    def _count_lost(self, kind: CursorKind, name: str, messages: int, cause: LossCause) -> None:
        """Count lost messages as a problem, unless their session has expired and was removed."""
        session = self.sessions.get(name)
        is_problem = session is not None or not messages or cause is LossCause.CLOCK_AHEAD
        if kind is CursorKind.CLIENT and is_problem:
            self.counters.dropped_offline += messages
            self.counters.last_dropped_offline = name
            if session is not None:
                session.has_log_loss = session.has_timestamps
            tracker = session.tracker if session is not None and messages else None
            if tracker is not None and cause is not LossCause.STAYED:
                tracker.on_lost()

    def _release_slowed(self) -> None:
        self.writes.release_slowed()

    def _record_loss(self, session: Session, messages: int, cause: LossCause) -> None:
        """Record the loss of a session's oldest messages."""
        if messages:
            times_ms = self._waiting_times_ms(session)
            self.log.lose(CursorKind.CLIENT, session.client_id, messages, times_ms, cause)

    def _waiting_times_ms(self, session: Session) -> tuple[int, int]:
        now_ms = self.log.entries.clock.now_ms()
        return session.waiting_since_ms if session.waiting else now_ms, now_ms

    def _wrote(self, session: Session | ProgramMember) -> None:
        """Schedule a write for a session that received a message of a shared subscription."""
        if not isinstance(session, ProgramMember) and not session.early_write_queued:
            self.writes.queue_early_write(session)
        self.ingress.request_flush()

    def replay(self, session: Session, topic_filter: str, options: int) -> None:
        """Queue the retained messages that a subscription with these options gets."""
        replay_retained(self, session, topic_filter, options)

    def release_values(self) -> None:
        """Stop withholding retained values, and send those that are still current."""
        self.is_outdated = None
        for session in [session for session in self.sessions.values() if session.withheld]:
            replay_withheld(self, session)
            self.flush_session(session)

    def flush_session(self, session: Session) -> None:
        """Write a session at the end of this turn, and read more of its backlog."""
        self.writes.touch(session)
        self.ingress.request_flush()

    def pause(self, session: Session) -> None:
        """Hold a session's QoS 1 and 2 messages back in the log, until `resume` is called as often."""
        session.pauses += 1
        session.uses_log = True

    def resume(self, session: Session) -> None:
        """End one `pause`."""
        session.pauses -= 1
        if not session.is_removed:
            self.flush_session(session)

    def _send_subscription_notice(self, notice: SharedSubscriptionNotice, qos: int) -> bool:
        payload = encode_notice(ClientNotice(shares=notice))
        try:
            self.ingress.client_publish(CLIENTS_TOPIC, payload, qos, retained=False)
        except Refused:
            self.counters.refused += 1
            return False
        return True

    # Sessions.

    def open_session(
        self,
        client_id: str,
        output: SessionOutput,
        *,
        clean: bool,
        bridge: bool = False,
        options: ConnectOptions | None = None,
        access: TopicAccess | None = None,
    ) -> tuple[Session, bool]:
        """Attach a connection to its session. Returns the session, and whether it existed before.

        An older connection with the same client id is closed.

        Args:
            client_id: The name of the session.
            output: The connection.
            clean: Whether to start a new session.
            bridge: Whether the client is a bridging broker.
            options: Of an MQTT 5 client.
            access: Decides which topics the client may use; None if it may use all.
        """
        existing = self.sessions.get(client_id)
        if existing is not None and existing.output is not None:
            existing.output.on_taken_over()
            existing = self.sessions.get(client_id)
        present = existing is not None and not clean and not existing.clean
        self.wills.client_returned(client_id, same_session=present)
        expiry_s = _expiry_s(options, clean=clean)
        if existing is not None and not present:
            self.remove_session(existing)
            existing = None
        session = existing or self.create_session(client_id, clean=not expiry_s)
        self.expiry.client_connected(session, expiry_s)
        if present:
            self.records.on_resumed(session)
            session.window.keep(self.may_wait)
        session.attach(output, options, bridge=bridge, access=access)
        self.shared_subscriptions.client_connected(session)
        self.connected += 1
        self.connected_max = max(self.connected, self.connected_max)
        self.has_had_program |= is_program(client_id)
        if session.replaying:  # the replay of retained messages was interrupted by a restart
            for topic_filter, granted in session.subscriptions.items():
                if not topic_filter.startswith(PREFIX):
                    self.replay(session, topic_filter, granted)
        self.writes.touch(session)
        return session, present

    def create_session(self, client_id: str, *, clean: bool) -> Session:
        """Add an empty session."""
        journal = None if clean else self.journal
        session = Session(client_id, self.limits, self.counters, journal)
        self.sessions[client_id] = session
        if journal is not None:
            journal.record("open", client_id)
        return session

    def release_session(self, session: Session, output: SessionOutput) -> None:
        """Detach a connection from its session, unless a newer one has taken it. Call once per `open_session`."""
        self.connected -= 1
        if session.output is not None and session.output is not output:
            return
        if session.expiry_s and session.lacks_past:
            now_ms = self.log.entries.clock.now_ms()
            since_ms = min((past.since_ms for past in session.pasts), default=now_ms)
            self.log.lose(
                CursorKind.CLIENT, session.client_id, 0, (since_ms, now_ms), LossCause.PAST_LEFT
            )
        session.detach()
        self.shared_subscriptions.client_left(session)
        if self.sessions.get(session.client_id) is not session:
            return
        if not session.expiry_s:
            self.remove_session(session)
            return
        self.expiry.client_left(session)
        self.records.on_left(session)
        if self.migration is not None:
            self.migration.on_left(session)
        if len(self.sessions) - self.connected_at_amqtt > self.limits.sessions_max:
            absent = least_used(self.sessions.values(), session)
            logger.warning(
                "removing the session of %s, the least used of %d sessions, with %d queued messages",
                absent.client_id,
                len(self.sessions),
                absent.waiting,
            )
            self.evict(absent, LossCause.TOO_MANY_SESSIONS)

    def evict(self, session: Session, cause: LossCause) -> None:
        """Remove a session that has no connection, and record the loss of its messages."""
        self._record_loss(session, session.unacknowledged, cause)
        self.remove_session(session)
        self.ingress.request_flush()

    def remove_session(self, session: Session, *, keeps_will: bool = False) -> None:
        """Remove a session that has no connection. That ends its will's delay, unless it `keeps_will`."""
        self.expiry.forget(session)
        self.records.forget(session)
        if not keeps_will:
            self.wills.session_ended(session.client_id)
        del self.sessions[session.client_id]
        if not session.clean:
            self.journal.record("forget", session.client_id)
            if self.migration is not None:
                self.migration.on_removed(session)
        session.is_removed = True
        self.on_removed(session)
        self.backlogs.forget(session)
        filters = []
        for topic_filter in session.subscriptions:
            if topic_filter.startswith(PREFIX):
                self.shared_subscriptions.unsubscribe(session, topic_filter)
            else:
                filters.append(topic_filter)
        session.subscriptions.clear()
        self._remove_filters(session, filters)

    def _on_expired(self, session: Session) -> None:
        logger.info("the session of %s has expired", session.client_id)
        messages, times_ms = session.unacknowledged, self._waiting_times_ms(session)
        if self.migration is not None:
            self.migration.on_expired(session)
        self.remove_session(session)
        if messages:
            self.log.lose(
                CursorKind.CLIENT, session.client_id, messages, times_ms, LossCause.EXPIRED
            )
        self.ingress.request_flush()

    def _remove_filters(self, session: Session, filters: list[str]) -> None:
        """Remove a session's filters, or continue in a later turn when the time slice is over.

        A thousand deep filters take 20 ms, and many clients may leave at once.
        """
        while filters:
            self.trie.remove(filters.pop(), session)
            if filters and not len(filters) % _FILTERS_AT_ONCE and self.slices.is_over():
                self.slices.defer(partial(self._remove_filters, session, filters))
                return

    def is_connected(self, name: str) -> bool:
        """Return whether a session has a connection."""
        session = self.sessions.get(name)
        return session is not None and session.output is not None

    def connections_of(self, member: Holder) -> int:
        """Count the connections with one member's certificate."""
        name = member.identity.name
        return sum(
            session.output is not None
            and (holder := session.client.holder) is not None
            and holder.identity.name == name
            for session in self.sessions.values()
        )
