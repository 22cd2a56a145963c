"""An MQTT session: the state of one client, kept between its connections.

Decides: what is written next, what waits and what is dropped.

- QoS 0 waits only while the socket is congested, in a queue that drops its oldest messages.
- QoS 1 and 2 are sent through a window of messages in flight, with a queue behind it, and the delivery log behind that
  (`routing/backlogs.py`). A client whose queue grows lags: local publishers then wait for their acknowledgements for
  a while (`WriteScheduler.lagging`).
- Retained or past messages for a new subscription go first, as fast as window and socket allow. Live messages wait
  behind them, so that no client receives an old value after a new one.
- Replies to the client's packets go before messages, once `queues/replies.py` releases them.
- A persistent session records each change in the journal.
- While a write to the disk is stalled, the messages that depend on it wait (`mesh/tables/write_barrier.py`).

No method raises. An acknowledgement that breaks the rules is answered as the standard requires, or ignored.

Why not amqtt's `Session`: building its state machine takes 175 us, its queues are unbounded, and messages that were
queued offline arrive with RETAIN set.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.tables.write_barrier import HeldMessages
from flockmq_broker.mqtt.client_packets import (
    MQTT_PACKET_BYTES_MAX,
    NEVER_S,
    NO_LOCAL,
    QOS_MASK,
    ConnectOptions,
)
from flockmq_broker.mqtt.limits import MIB
from flockmq_broker.mqtt.packets import (
    FLAG_RETAIN,
    PUBCOMP,
    PUBREC,
    PUBREL,
    encode_ack,
    split_publish,
)
from flockmq_broker.mqtt.properties import encode_variable
from flockmq_broker.mqtt.reason_codes import IMPLEMENTATION_ERROR, QUOTA_EXCEEDED
from flockmq_broker.mqtt.topic_aliases import OutgoingAliases
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.server.admission.topic_access import TopicAccess
from flockmq_broker.server.clients.queues.in_flight import InFlightWindow
from flockmq_broker.server.clients.queues.message_queue import (
    MessageQueue,
    QueuedMessage,
    SessionMessage,
)
from flockmq_broker.server.clients.queues.qos0_queue import Qos0Queue
from flockmq_broker.server.clients.queues.queued_message import (
    HAS_PROPERTIES,
    PUBLISH_FLAGS,
    WAS_RETAINED,
    encode_queued,
)
from flockmq_broker.server.clients.queues.replies import ReplyQueue
from flockmq_broker.server.clients.sessions.output import SessionOutput
from flockmq_broker.server.clients.sessions.past_subscriptions import PastReplay
from flockmq_broker.server.clients.sessions.session_record import NO_RECORD
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.storage.store.session_journal import Change, SessionJournal, StoredSession
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    from flockmq_broker.server.clients.sessions.delivery_tracker import DeliveryTracker
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import GlobalId

logger = get_logger(__name__)


class Session:
    """One client's subscriptions, queues and replies. `WriteScheduler` sets `dirty` and `early_write_queued`."""

    def __init__(
        self, client_id: str, limits: Limits, counters: Counters, journal: SessionJournal | None
    ) -> None:
        self.client_id = client_id
        self.clean = journal is None
        self.expiry_s = 0 if journal is None else NEVER_S  # the session expiry interval
        self.left_s = 0  # wall time at which its client left; 0: connected, or unknown
        self.used_ns = (0, 0)  # monotonic times of the first connect and the last disconnect
        self.record = NO_RECORD  # what is known about its client: see `records.py`
        self.mqtt5 = False  # whether the client uses MQTT 5
        self.replaying = False  # whether retained messages are still being sent; survives a restart
        self.is_bridge = False  # whether the client is a bridging broker: see `Router.route`
        self.is_special = False  # whether deliveries need the slow path, `RoutedMessage`
        self.has_timestamps = False  # whether its client is a recorder: see `timestamps.py`
        self.has_log_loss = False  # whether a recorder has yet to be told of a loss in the log
        self.skips_own = False  # whether its own publishes may be withheld (No Local, bridges)
        self.client = AdmittedClient()
        self.sent_id = client_id  # the id that the client sent; `client_id` may add its identity
        self.writable_topics: set[str] = set()  # on which the client has been allowed to publish
        # Decisions of topic-access plugins. If set, all messages go through `_fill_next_write`, which waits for them.
        self.access: TopicAccess | None = None
        self.dirty = self.early_write_queued = False
        self.is_removed = False  # nothing is delivered any more
        self.output: SessionOutput | None = None
        self.uses_log = False  # whether new messages at QoS 1 and 2 must wait in the delivery log
        self.cursor: LogCursor | None = None  # the log cursor for those messages
        self.pauses = 0  # while above 0, the backlog in the log is not read: see `Router.pause`
        # Whether its connection may be abandoned: another device has the client.
        self.is_contested = False
        self.tracker: DeliveryTracker | None = None  # only if the session can migrate
        self.pasts: list[PastReplay] = []  # running `$past/` replays
        # Topics on which a retained message was sent from the queue, and so may have followed a newer value.
        self.late_topics: set[bytes] = set()
        self.remark = ""  # for the next answer: why an operation or filter is refused, or shortened
        self.subscriptions: dict[str, int] = {}
        # By filter and topic: the outdated retained values that the client has not been sent.
        self.withheld: dict[str, dict[str, bytes]] = {}
        self.filter_levels = 0  # total levels of all its filters
        self.replies = ReplyQueue(client_id, journal)
        self._limits = limits
        self._counters = counters
        self._journal = journal
        self._is_lagging = False
        self._ready: list[bytes] = []  # PUBLISH packets for the next write
        self._ready_bytes = 0
        self.held: HeldMessages[bytes] | None = None  # PUBLISH packets at the write barrier
        self._packet_bytes_max = MQTT_PACKET_BYTES_MAX
        self._aliases: OutgoingAliases | None = None
        self._qos0_queue = Qos0Queue(limits, counters)
        self._loss_notice = b""  # a PUBLISH that is sent in place of dropped QoS 0 messages
        self._replay: deque[SessionMessage] = deque()
        self.queue = MessageQueue(client_id, limits, journal)
        self._waiting = self.queue.messages  # the same deque, for the hot path
        self.window = InFlightWindow(limits, client_id, journal)
        self._congested = False
        self._blocked = True  # whether QoS 0 must go through its queue

    # The connection.

    def attach(
        self,
        output: SessionOutput,
        options: ConnectOptions | None = None,
        *,
        bridge: bool = False,
        access: TopicAccess | None = None,
    ) -> None:
        """Attach a connection, and resend the in-flight messages. `options` are those of an MQTT 5 client."""
        self.output = output
        self.is_bridge = bridge
        self.skips_own = bridge or any(option & NO_LOCAL for option in self.subscriptions.values())
        self.mqtt5 = options is not None
        options = options or ConnectOptions()
        self._packet_bytes_max = options.packet_bytes_max
        self.is_special = bridge or options.packet_bytes_max < MQTT_PACKET_BYTES_MAX
        aliases_max = min(options.topic_aliases_max, self._limits.topic_aliases_max)
        self._aliases = None
        if aliases_max:
            self._aliases = OutgoingAliases(aliases_max, options.packet_bytes_max)
        is_named = options.receive_maximum < ConnectOptions().receive_maximum
        self.window.client_connected(options.receive_maximum if is_named else None)
        self.window.use_version(mqtt5=self.mqtt5)
        self._congested = False
        # Discard the output of packets that were handled after the last connection was dropped.
        self.replies.clear()
        self._ready.clear()
        self._ready_bytes = 0
        self.held = None
        self.replies.ready += self.window.restart(options.packet_bytes_max)
        self._blocked = False
        self.restrict(access)
        self.resend()
        self._blocked = self._blocked or bool(self.window.to_resend)
        self.queue.client_connected()

    def resend(self) -> None:
        """Send more of the messages that were in flight before this connection, unless one may be forbidden."""
        if self.access is None or not self.access.refused.holds_in_flight:
            self._ready += self.window.resend()

    def restrict(self, access: TopicAccess | None) -> None:
        """Send only messages that the topic-access plugins let the client receive, while it is connected."""
        self.access = access
        self._blocked = self._blocked or access is not None

    def use_timestamps(self, loss_notice: bytes) -> None:
        """Add a timestamp to each live message, and send this packet wherever QoS 0 messages were dropped."""
        self.has_timestamps = self.is_special = True
        self._loss_notice = loss_notice

    def keep_waiting(self, is_allowed: Callable[[str], bool]) -> None:
        """Drop the queued, retained and past messages on other topics."""
        self.queue.keep(lambda message: is_allowed(message[1][2:].decode()))
        self._replay = deque(
            message for message in self._replay if is_allowed(message[1][2:].decode())
        )

    def detach(self) -> None:
        """Release the connection. QoS 0 and replies are dropped; QoS 1 and 2 stay."""
        self._set_lagging(lagging=False)
        self.output = None
        if self.access is not None:
            self.access.close()
            self.access = None
        self._packet_bytes_max = MQTT_PACKET_BYTES_MAX  # the next connection may accept more
        self.is_special = self.is_bridge
        self._blocked = True
        self.replies.clear()
        self._ready.clear()
        self._ready_bytes = 0
        self.held = None
        self._qos0_queue.clear()
        self.queue.put_back(
            [message for message in self._replay if message[0] & 0x06 and message[0] & FLAG_RETAIN]
        )
        self._replay.clear()
        self.pasts.clear()
        self.remark = ""
        self._set_replaying(replaying=False)

    def set_congested(self, *, congested: bool) -> None:
        """Note whether the socket's buffer is full."""
        self._congested = congested
        self._blocked = self._blocked or congested

    def fits(self, flags: int, topic_field: bytes, content: bytes) -> bool:
        """Return whether a message fits the client's maximum packet size."""
        if self._packet_bytes_max == MQTT_PACKET_BYTES_MAX:
            return True
        length = len(topic_field) + len(content) + (2 if flags & 0x06 else 0)
        length += not flags & HAS_PROPERTIES  # one byte for the length of empty properties
        return 1 + len(encode_variable(length)) + length <= self._packet_bytes_max

    def takes(self, flags: int, topic_field: bytes, content: bytes) -> bool:
        """Return whether a message fits the client's maximum packet size, and count it as dropped if not (3.1.2-24)."""
        if self.fits(flags, topic_field, content):
            return True
        self._counters.too_long_for_client += 1
        return False

    # Messages for the client.

    def deliver_qos0(self, frame: bytes, expires: int = 0) -> None:
        """Deliver an encoded QoS 0 PUBLISH. Sessions may share the bytes. For `expires` see `expires_flags`."""
        if not self._blocked:
            self._ready.append(frame)
            self._ready_bytes += len(frame)
            if self._ready_bytes > self._limits.qos0_queue_bytes_max:
                self._requeue_qos0()
        elif self.output is not None:
            self._qos0_queue.add(frame, expires)

    def deliver_qos12(
        self, flags: int, topic_field: bytes, payload: bytes, global_id: "GlobalId | None" = None
    ) -> None:
        """Deliver a message at the QoS in its flags, 1 or 2."""
        if (
            self.output is not None
            and not self._waiting
            and not self._replay
            and not self.pasts
            and self.window.has_room
            and self.access is None
        ):
            self.send_now(flags, topic_field, payload, global_id)
            return
        self.queue.add(flags, topic_field, payload)
        if self.tracker is not None:
            self.tracker.on_queued(self._waiting[-1][3], global_id)
        if self.queue.is_full:
            self.uses_log = True
        if not self._is_lagging and self.cursor is None and self.queue.backlog() > 1:
            self._set_lagging(lagging=True)

    def send_now(
        self, flags: int, topic_field: bytes, payload: bytes, global_id: "GlobalId | None" = None
    ) -> None:
        """Put a QoS 1 or 2 message in flight. The window must have room, and the client must be allowed to read it."""
        self._ready.append(self.window.send(flags, topic_field, payload))
        if self.tracker is not None:
            self.tracker.on_queued(self.window.serials[self.window.last_id], global_id)

    @property
    def takes_shared(self) -> bool:
        """Whether the client may get another message of a shared subscription now."""
        window = self.window
        return (
            self.output is not None
            and not self.is_contested
            and not self._replay
            and window.has_room
            and len(window.shared) < self._limits.shared_in_flight_max
        )

    def deliver_shared(
        self, flags: int, topic_field: bytes, content: bytes, acknowledged: Callable[[], None]
    ) -> None:
        """Deliver a QoS 1 message of a shared subscription, and call back once it is acknowledged."""
        frame = self.window.send_shared(flags, topic_field, content, acknowledged)
        self._ready.append(frame)

    def take_back_shared(self) -> None:
        """Drop the unacknowledged messages of shared subscriptions, which are redelivered to other members."""
        self.window.take_back_shared()

    def replay(self, messages: Iterable[SessionMessage]) -> None:
        """Deliver retained messages before all messages that follow."""
        self._replay.extend(messages)
        self._set_replaying(replaying=bool(self._replay))
        self._blocked = self._blocked or bool(self._replay)
        if len(self._replay) > self._limits.replay_messages_max:
            self.cut_off(f"{len(self._replay)} retained messages are waiting for it")

    def begin_past(self, past: PastReplay) -> None:
        """Start a replay of past messages ahead of live ones. It replaces a running replay of the same filter."""
        self.end_past(past.topic_filter)
        self.pasts.append(past)
        self._blocked = True

    def end_past(self, topic_filter: str) -> None:
        """Read no more past messages for a filter."""
        self.pasts = [past for past in self.pasts if past.topic_filter != topic_filter]

    def add_past(self, messages: list[SessionMessage]) -> None:
        """Deliver past messages."""
        self._replay.extend(messages)

    @property
    def lacks_past(self) -> bool:
        """Whether past messages at QoS 1 or 2 may still have to be sent."""
        return any(past.options & QOS_MASK for past in self.pasts) or any(
            message[0] & 0x06 and not message[0] & FLAG_RETAIN for message in self._replay
        )

    @property
    def wants_more(self) -> bool:
        """Whether the client is ready for more messages from the log."""
        if self.pasts:
            return not self._replay
        return self.uses_log and self.output is not None and self.queue.is_short and not self.pauses

    @property
    def waiting(self) -> int:
        """The number of messages that wait in the queue and in the log."""
        return len(self._waiting) + (0 if self.cursor is None else self.cursor.waiting)

    @property
    def unacknowledged(self) -> int:
        """The number of messages that wait, or are in flight and may not have arrived."""
        return self.waiting + sum(frame is not None for _, frame in self.window.unfinished())

    @property
    def waiting_since_ms(self) -> int:
        """Wall time since which messages have been waiting; 0 if since before the start."""
        if self._waiting or self.cursor is None:
            return self.queue.since_ms
        return self.cursor.since_ms

    def unsent(self) -> list[tuple[int, SessionMessage]]:
        """Return the messages at QoS 1 and 2 that wait outside the log, but no past ones, with their serials or 0."""
        retained = [
            (0, message)
            for message in self._replay
            if message[0] & 0x06 and message[0] & FLAG_RETAIN
        ]
        return retained + [(message[3], message[:3]) for message in self._waiting]

    @property
    def oldest_serial(self) -> int | None:
        """The lowest serial of the messages in flight and in its queue; None if there are none."""
        serials = [
            *self.window.serials.values(),
            *(message[3] for message in islice(self._waiting, 1)),
        ]
        return min(serials, default=None)

    # Acknowledgements.

    def on_acknowledgement(self, packet_type: int, packet_id: int, *, failed: bool = False) -> bool:
        """Handle a PUBACK, PUBREC or PUBCOMP for a delivered message. A failed PUBREC ends the exchange.

        Returns whether a message is waiting that may now fit into the window.
        """
        if failed:
            self.window.acknowledge(packet_type, packet_id)
            packet_type = PUBCOMP
        elif packet_type == PUBREC:
            # Also for unknown ids: after a restart the client has no other way to release them.
            self.replies.reply_when_durable(encode_ack(PUBREL, packet_id))
        self.window.acknowledge(packet_type, packet_id)
        if self.window.to_resend:
            self.resend()
            return True
        return bool(self._waiting or self._replay or self._ready)

    def stop_pacing(self) -> None:
        """Give the client the widest window, from the next write on."""
        self.window.stop_pacing()
        self.resend()

    # Writing.

    def flush(self, result: TurnResult, *, acknowledge: bool, messages: bool = True) -> None:
        """Write replies, then messages, in one write. See `can_write_more`.

        A persistent session writes the messages that `prepare` has chosen.

        Args:
            result: The outcome of the turn. If it was not committed, programs get this turn's replies later, while
                flockmq's commands, whose users are waiting, are disconnected with the reason.
            acknowledge: Whether PUBACK and PUBREC may be sent, or stay for a later flush (`ReplyQueue.held_back`).
            messages: Whether messages may be sent, or stay for a later turn.
        """
        replies = self.replies
        if not result.committed:
            if replies.hold_back() and self.output is not None and self.output.is_command:
                self._counters.not_committed += 1
                self.output.drop(
                    f"the device cannot store messages: {result.problem}", IMPLEMENTATION_ERROR
                )
                self.detach()
                return
        elif replies.is_waiting:
            replies.end_turn(result.turn, result.durable, acknowledge=acknowledge)
        if messages:
            if (
                self._journal is None
                and self.output is not None
                and (self._waiting or self._blocked)
            ):
                self._fill_next_write()
            if self.held is None and result.barrier is not None:
                self.held = HeldMessages(result.barrier)
            if self.held is not None:
                self._pass_barrier(self.held)
            self._write()
        else:
            self.write_replies()

    def _pass_barrier(self, held_frames: HeldMessages[bytes]) -> None:
        """Leave only those packets for the next write that need not wait for the disk, or need not any longer."""
        frames, self._ready, self._ready_bytes = self._ready, held_frames.release(), 0
        for frame in frames:
            has_id, topic = frame[0] & 0x06, split_publish(frame)[1][2:].decode()
            # A persistent session stores its packet ids first, and a message at QoS 2 overtakes no other.
            turn = (
                held_frames.barrier.turn
                if has_id and (held_frames.messages or not self.clean)
                else 0
            )
            if has_id == 0x02 and (self.clean or held_frames.barrier.is_urgent(topic)):
                turn = 0  # QoS 1 allows a repeat
            if not held_frames.hold(topic, frame, turn):
                self._ready.append(frame)
            elif not has_id:  # the window limits the others
                held_frames.barrier.count(len(frame))
        if not held_frames.messages:
            self.held = None

    def write_replies(self) -> None:
        """Write the replies that are ready, without messages."""
        if self.output is not None and (packets := self.replies.ready):
            self._counters.packets_out += len(packets)
            self.replies.ready = []
            self.output.write_packets(packets)

    def write_early(self) -> bool:
        """Write what is ready without waiting for the flush, unless the session must be stored first.

        Returns whether something is left for the flush.
        """
        self.early_write_queued = False
        if self._journal is not None or self.held is not None:
            return True
        if self._ready:
            self._write()
        return self.can_write_more

    def _write(self) -> None:
        """Write all replies and messages that are ready."""
        replies, output = self.replies.ready, self.output
        if output is None or not (replies or self._ready):
            return
        self._counters.messages_out += len(self._ready)
        self._counters.packets_out += len(self._ready) + len(replies)
        if self._aliases is not None:
            self._ready = [self._aliases.shorten(frame) for frame in self._ready]
        packets = [*replies, *self._ready]
        replies.clear()
        self._ready.clear()
        self._ready_bytes = 0
        output.write_packets(packets)

    def prepare(self) -> None:
        """Choose the next messages of a persistent session and their packet ids, so that they can be stored first."""
        waits = self._waiting or self._blocked
        if waits and self._journal is not None and self.output is not None:
            self._fill_next_write()

    @property
    def can_write_more(self) -> bool:
        """Whether queued messages could be written in the next turn."""
        if self.output is None:
            return False
        if self._ready:
            return True
        if self.window.to_resend or (self.access is not None and self.access.is_asking):
            return False
        if self._replay:
            needs_window = self._replay[0][0] & 0x06
            return not self._congested and (not needs_window or self.window.has_room)
        if self.pasts:
            return False
        if self._waiting:
            return self.window.has_room
        return self._qos0_queue.size_bytes > 0 and not self._congested

    def _fill_next_write(self) -> None:
        """Move queued messages to the next write, as far as window and socket allow.

        No newer value may overtake an older one. So messages to resend go first, then the retained and past values of
        new subscriptions, and only then the live messages.
        """
        if self.window.to_resend:
            return
        if self._replay:
            self._take_replayed()
        if self._replay or self.pasts:
            return
        self._set_replaying(replaying=False)
        if self._waiting:
            self._take_waiting()
        self.queue.note_length()
        if self._is_lagging and self.queue.backlog() < 3 / 4:
            self._set_lagging(lagging=False)
        if self._congested:
            return
        if self._loss_notice and self._qos0_queue.has_dropped:
            self._qos0_queue.has_dropped = False
            self._ready.append(self._loss_notice)
        if self.access is not None:
            self._take_allowed_qos0(self.access)
            return
        while self._qos0_queue:
            self._ready += self._qos0_queue.take(mqtt5=self.mqtt5)
        self._blocked = False

    def _take_replayed(self) -> None:
        """Move retained values to the next write, up to the first that has no room or waits for the plugins."""
        limits, access = self._limits, self.access
        while self._replay and self._ready_bytes < limits.unsent_bytes_high:
            flags, topic_field, payload = self._replay[0]
            if self._congested or (flags & 0x06 and not self.window.has_room):
                break
            if access is not None and not access.may_receive(
                topic_field, islice(_topics(self._replay), 1, None)
            ):
                if access.is_asking:
                    break
                self._replay.popleft()
                continue
            self._replay.popleft()
            if self._is_obsolete(flags, topic_field, payload, 0):
                continue
            if flags & 0x06:
                self._ready.append(self.window.send(flags, topic_field, payload))
            else:
                frame = encode_queued(flags, topic_field, payload, 0, mqtt5=self.mqtt5)
                self._ready.append(frame)
                self._ready_bytes += len(frame)

    def _take_waiting(self) -> None:
        """Move QoS 1 and 2 messages to the next write, until the window is full or one waits for the plugins."""
        limits, access = self._limits, self.access
        queue, waiting = self.queue, self._waiting
        while waiting and self.window.has_room:
            flags, topic_field, payload, serial = waiting.popleft()
            if access is not None and not access.may_receive(topic_field, _topics(waiting)):
                if access.is_asking:
                    waiting.appendleft((flags, topic_field, payload, serial))
                    break
                queue.remove(payload, serial)
                continue
            if self._is_obsolete(flags, topic_field, payload, serial):
                queue.remove(payload, serial)
                continue
            queue.remove(payload)
            if flags & WAS_RETAINED and len(self.late_topics) < limits.replay_messages_max:
                self.late_topics.add(topic_field)
            self._ready.append(self.window.send(flags, topic_field, payload, serial))

    def _is_obsolete(self, flags: int, topic_field: bytes, content: bytes, serial: int) -> bool:
        """Return whether a queued message has expired, or exceeds the client's current maximum packet size."""
        has_expired = flags > PUBLISH_FLAGS and self.queue.note_if_expired(flags, serial)
        return has_expired or not self.takes(flags, topic_field, content)

    def _take_allowed_qos0(self, access: TopicAccess) -> None:
        """Move QoS 0 messages to the next write, up to the first that the plugins have not decided about."""
        while self._qos0_queue:
            topics = self._qos0_queue.topics()
            allowed = access.may_receive(next(topics), topics, may_wait=False)
            if not allowed and access.is_asking:
                return
            message = self._qos0_queue.take(mqtt5=self.mqtt5)
            if allowed:
                self._ready += message

    def _requeue_qos0(self) -> None:
        """Move this turn's QoS 0 messages, which are too many for one write, into the bounded QoS 0 queue."""
        frames, self._ready = self._ready, []
        self._ready_bytes = 0
        self._blocked = True
        for frame in frames:
            if frame[0] & 0x06:
                self._ready.append(frame)
            else:
                self._qos0_queue.add(frame, 0)  # its delivery has begun, so it does not expire

    def _set_replaying(self, *, replaying: bool) -> None:
        if self._journal is not None and self.replaying != replaying:
            self.replaying = replaying
            self._journal.record("replaying", self.client_id, replaying)

    def _set_lagging(self, *, lagging: bool) -> None:
        if self._is_lagging != lagging and self.output is not None:
            self._is_lagging = lagging
            self.output.set_lagging(lagging=lagging)

    # Storage.

    def restore(self, stored: StoredSession) -> None:
        """Restore a session as it was stored."""
        self.subscriptions = dict(stored.filters)
        self.filter_levels = sum(topic_filter.count("/") + 1 for topic_filter in stored.filters)
        self.replies.incoming = set(stored.incoming)
        self.replaying = stored.replaying
        self.mqtt5 = True  # until its client connects, so that messages keep their properties
        self.expiry_s, self.left_s = stored.expiry_s, stored.left_s
        self.window.mqtt5 = any(
            message.packet_id and message.flags & HAS_PROPERTIES for message in stored.messages
        )
        for message in stored.messages:
            if self._journal is not None and forbidden_character(message.topic_field[2:].decode()):
                # An older release accepted this topic. Clients disconnect when they receive it.
                self._journal.record("done", self.client_id, message.serial)
            elif message.packet_id:
                self.window.restore(message)
            else:
                self.queue.restore(message)
        self.uses_log = self.queue.is_full

    def changes(self) -> list[Change]:
        """Return journal changes that recreate the whole session, for use after a failed commit."""
        name = self.client_id
        result: list[Change] = [("open", (name,)), ("replaying", (name, self.replaying))]
        if self.expiry_s != NEVER_S:
            result.append(("expires", (name, self.expiry_s, self.left_s)))
        result += [("subscribe", (name, *entry)) for entry in self.subscriptions.items()]
        result += self.window.changes()
        result += self.queue.changes()
        result += [("take", (name, packet_id)) for packet_id in self.replies.incoming]
        return result

    def expiring(self) -> Iterator[list[Change]]:
        """Yield batches of journal changes for the messages that may expire, until the session is removed.

        In-flight messages do not expire, but are included because they are stored with their original expiry time.
        """
        for changes in self.queue.expiring():
            if self.is_removed:
                return
            yield changes
        if self.window.mqtt5 and not self.is_removed:
            yield self.window.changes()

    # Limits.

    @property
    def queued_bytes(self) -> int:
        """Bytes that are queued or in flight at QoS 1 and 2, without a large message that is on its way."""
        in_flight_bytes = self.window.size_bytes
        if self.output is not None:  # only messages between amqtt's clients can exceed this
            in_flight_bytes = min(in_flight_bytes, self._limits.inflight_bytes_max + 2 * MIB)
        return self.queue.size_bytes + in_flight_bytes

    def cut_off(self, reason: str) -> None:
        """Disconnect a slow consumer. A persistent session stays."""
        self._counters.slow_consumers += 1
        self._counters.last_slow_consumer = f"{self.client_id}: {reason}"
        logger.warning(
            "disconnecting client %s, which reads too slowly: %s", self.client_id, reason
        )
        if self.output is not None:
            self.output.drop("slow consumer", QUOTA_EXCEEDED)
        self.detach()


def _topics(queue: Iterable[SessionMessage | QueuedMessage]) -> Iterator[bytes]:
    return (message[1] for message in queue)
