"""`TopicBridge`: filters the messages between amqtt's clients and the fleet, as a bridge's topic rules would.

One router has the sessions of both ports. Those of amqtt's port are called *inside*, and all other subscribers
*outside*. A message *crosses* if `rules.py` lets it pass from one side to the other.

`publish` handles a message from the inside in one of three ways:

- If its topic crosses in both directions, the node publishes it like any other message.
- If it may not enter the fleet, or is too large for it, it is *private*: only inside subscribers get it.
- If it enters the fleet, but may not come back or would do so at a lower QoS, the node delivers it to the outside, and
  the inside gets a private copy.

For each message from the fleet, `select` removes the inside subscribers that may not get it, or must wait for it.

Below `local/`, the inside has two parts while a listener is public: the programs of the device, for which these topics
cross, and the remote clients, whose messages there stay among themselves. An operation that does not cross is refused.

With the default rules and no plugin that listens to messages, the router does not call `select` at all.

Assumes: the publisher's rights were checked. On failure: `publish` raises what `Ingress.client_publish` raises, and
`AccessUndecidedError`.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq_broker.base.errors import InvalidOperation, PublishForbidden, Refused
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.runtime.time_limits import wait_for_event
from flockmq_broker.mesh.wire.expiry import without_lease
from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX, TOPIC_BYTES_MAX
from flockmq_broker.mqtt.topic_filters import first_level, is_valid_filter, is_well_formed
from flockmq_broker.security.acl.permissions import is_control_topic, needs_signature
from flockmq_broker.server.admission.admitted_client import AMQTT_ONLY_SUFFIX
from flockmq_broker.server.admission.topic_access import AccessUndecidedError, until_answered
from flockmq_broker.server.clients.amqtt_interface import InitialValue
from flockmq_broker.server.clients.amqtt_port.backlog import Backlog, read_forever
from flockmq_broker.server.clients.amqtt_port.private_values import PrivateValues, Value
from flockmq_broker.server.clients.amqtt_port.value_table import ValueTable
from flockmq_broker.server.clients.routing.client_publisher import BRIDGE_STATES
from flockmq_broker.server.clients.routing.sys_topics import ROOT as STATISTICS
from flockmq_broker.server.clients.sessions.migration_interface import MessageTap
from flockmq_broker.server.clients.sessions.past_subscriptions import live_filter
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.sessions.trie import LINKS, Targets
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.server.clients.shared_subscriptions.subscription import SharedSubscription
from flockmq_broker.storage.delivery_log.losses import CursorKind
from flockmq_broker.topics.device_records import has_records, is_record
from flockmq_broker.topics.device_topics import is_operation
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from flockmq_broker.server.clients.amqtt_port.plugin_events import PluginEvents
    from flockmq_broker.server.clients.amqtt_port.rules import ForwardingRules, Rule
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.wills.will import RegisteredWill
    from flockmq_broker.server.ingress import MessageSource
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry

Subscribers: TypeAlias = "Targets[Session | SharedSubscription | LogCursor | MessageTap]"

_NO_TOPIC: Final = "$amqtt/values"
"""A filter that makes the node route retained values while nobody subscribes to anything."""
_FIRST_SUBSCRIBER_S: Final = 60.0
"""How long a backlog from before the start waits for the first client to return. An estimate."""


def is_inside(subscriber: object) -> bool:
    """Return whether a subscriber is a session of amqtt's port. After a restart, only its name can tell."""
    return isinstance(subscriber, Session) and (
        subscriber.client.amqtt is not None or subscriber.client_id.endswith(AMQTT_ONLY_SUFFIX)
    )


def _is_remote(subscriber: object) -> bool:
    """Return whether a subscriber is a session of amqtt's port whose client is not known as a program of the device."""
    return (
        isinstance(subscriber, Session)
        and subscriber.client_id.endswith(AMQTT_ONLY_SUFFIX)
        and not subscriber.record.is_near
    )


class TopicBridge(MessageTap):
    """Applies the forwarding rules of one port.

    It also subscribes to the filters of `out` whose messages the plugins listen to, or which the port must retain. So
    those messages reach `select` even if no client subscribes to them.
    """

    def __init__(
        self, router: Router, rules: ForwardingRules, backlog: Backlog, values: PrivateValues
    ) -> None:
        self.rules = rules
        self._own: dict[int, bool] = {}
        """By the stamp of each message that the inside has published in this turn: whether the node is to deliver it to
        the inside too. If not, the inside gets a private message instead."""
        self._router = router
        self._ingress = router.ingress
        self._backlog = backlog
        self.values = values
        self.retainer = Session("a plugin of amqtt", router.limits, router.counters, None)
        """The publisher of the values that plugins retain. As in stock amqtt, only new subscriptions get those."""
        self._events: PluginEvents | None = None
        """Set if a plugin listens to messages or retained values."""
        self._table: ValueTable | None = None
        """Set if a plugin may read amqtt's table of retained values."""
        self._events_cursor: LogCursor | None = None
        """Holds the fleet's messages in the delivery log while the plugins' event queue is too long."""
        self._returning: bool | None = None
        """The value for `own` of the message that is being published, whose stamp is not known yet."""
        self._has_subscriber = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, events: PluginEvents, name: str) -> None:
        """Begin to apply the rules, before any message is routed."""
        router = self._router
        if events.hears_messages:
            self._events = events
            cursor = router.log.open(CursorKind.BRIDGE, f"{name} (plugins)", stored=False)
            self._events_cursor = cursor
            self._spawn(self._tell_plugins(events, cursor))
        before = router.trie.count
        for entry in self.rules.outward:
            if entry.retain or events.wants_all_messages:  # these need no subscriber
                router.trie.add(entry.filter, self, 2)
                router.on_subscribed(entry.filter)
        if events.reads_values:
            self._table = ValueTable(events, self._ingress, self.values)
            router.trie.add(_NO_TOPIC, self, 0)
        router.cursor_filters += router.trie.count - before
        is_limited = self.rules.is_public or not self.rules.is_open
        if self._events or self._table or self._backlog or is_limited:
            router.restricts_targets = True
        self._spawn(self._drain(is_stored=bool(self._backlog)))

    def close(self) -> None:
        """Cancel all tasks."""
        self.rules.close()
        if self._table is not None:
            self._table.close()
        for task in self._tasks:
            task.cancel()

    def take(self, entry: LogEntry) -> None:
        """Do nothing: `select` removes this subscriber from each message."""

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.add(task := start_task(work, "amqtt's port"))
        task.add_done_callback(self._tasks.discard)

    # Messages from the inside.

    def publish(
        self,
        session: Session | None,
        topic: str,
        payload: bytes,
        qos: int,
        retained: bool,  # noqa: FBT001 - by position, for speed
        properties: bytes,
        since_ns: int,
        will: int = 0,
    ) -> int:
        """Publish a message from the inside, like `Ingress.client_publish`."""
        if self.is_request(topic):
            return 0
        rule, is_shut_out = self.rules.rule(topic), False
        if self.rules.is_public and _is_remote(session):
            rule, is_shut_out = (
                self.rules.for_remote(topic, rule),
                self.rules.shuts_out_remote(topic),
            )
        is_silent = session is self.retainer
        is_large = len(payload) > MESSAGE_BYTES_MAX or len(topic) > TOPIC_BYTES_MAX
        if rule.inward_qos is None or is_large:
            if is_operation(topic):
                raise self._reject(topic, payload, is_remote=is_shut_out, is_large=is_large)
            self._check_private(topic, payload, rule)
            if rule.inward_qos is not None:
                self._keep_from_fleet(session, topic, qos, retained=retained)
            if is_silent:
                self.retain(topic, payload, qos, stores=True)
            else:
                self.deliver(
                    topic,
                    payload,
                    qos,
                    retained=retained,
                    properties=properties,
                    is_for_remote=is_shut_out,
                )
            return 0
        is_whole = rule.outward_qos is not None and qos <= rule.inward_qos
        self._returning = returns = is_whole and not is_silent
        try:
            clock = self._ingress.client_publish(
                topic,
                payload,
                min(qos, rule.inward_qos),
                retained=retained,
                properties=properties,
                will=will,
                since_ns=since_ns,
            )
        finally:
            self._returning = None
        if self._router.restricts_targets:
            self._own[clock] = returns
        if not is_whole and is_silent:
            self.retain(topic, payload, qos, stores=True)
        elif not is_whole:
            self.deliver(
                topic, payload, qos, retained=retained, properties=properties, queues=False
            )
        elif retained:
            self.values.discard(topic)
            if not is_silent:
                self._show_value(topic, payload, qos)
        return clock

    def is_request(self, topic: str) -> bool:
        """Return whether a client's message is for the plugins alone, as those on `$shadow/` are."""
        return (
            topic[:1] == "$"
            and self._events is not None
            and self._events.has_receiver
            and first_level(topic) != STATISTICS
        )

    def _reject(
        self, topic: str, payload: bytes, *, is_remote: bool, is_large: bool
    ) -> InvalidOperation:
        """Report an operation that does not cross, and return the exception for its client."""
        if is_large:
            rejection = InvalidOperation("the message is too large for an operation", "shorten it")
        elif is_remote:
            rejection = InvalidOperation(
                "a client from another machine may not send operations at amqtt's port",
                "connect it to a listener on loopback, or list the topic in `in` of [amqtt]",
            )
        else:
            rejection = InvalidOperation(
                "the topic is not forwarded from amqtt's port to the device",
                "list it in `in` of [amqtt], and let the plugins allow the username in [amqtt] to subscribe to it",
            )
        self._ingress.report_rejection(topic, payload, rejection)
        return rejection

    def _check_private(self, topic: str, payload: bytes, rule: Rule) -> None:
        """Raise `PublishForbidden` if subscribers would take a private message for one that the node has checked."""
        if rule.outward_qos is not None and self._ingress.is_exclusive(topic):
            raise PublishForbidden("only a device's command may write this topic")
        is_devices = has_records(topic) and is_record(topic, payload)
        if is_devices or needs_signature(topic) or is_control_topic(topic):
            raise PublishForbidden(
                "messages on this topic must be checked by the fleet, but amqtt's port does not forward them to it"
            )

    def _keep_from_fleet(
        self, session: Session | None, topic: str, qos: int, *, retained: bool
    ) -> None:
        """Report a message that is too large for the fleet. If it is retained, delete the fleet's older value."""
        if retained and any(self._ingress.retained_matching(topic)):
            self._router.restricts_targets, self._returning = True, False
            try:
                clock = self._ingress.client_publish(topic, b"", min(qos, 1), retained=True)
                self._own[clock] = False
            finally:
                self._returning = None
        problem = f"a message on {topic[:80]!r} that is too large for the fleet; only amqtt's clients get it"
        self._router.publisher.count_invalid(session, problem)

    def deliver(
        self,
        topic: str,
        payload: bytes,
        qos: int,
        *,
        retained: bool,
        properties: bytes = b"",
        queues: bool = True,
        is_for_remote: bool = False,
    ) -> None:
        """Deliver a message to the inside only, or with `is_for_remote`, to its remote clients.

        With `queues`, include the shared subscriptions that have no other members.
        """
        properties = properties and without_lease(properties)
        if retained:
            self.retain(topic, payload, qos, properties, stores=True, is_for_remote=is_for_remote)
            self._show_value(topic, payload if topic in self.values else b"", qos)
        self._leave_statistics(topic)
        gets = _is_remote if is_for_remote else is_inside
        targets = tuple(
            match
            for match in self._router.trie.match(topic)[0]
            if gets(target := match[0])
            or (
                queues
                and isinstance(target, SharedSubscription)
                and all(map(gets, target.sessions))
            )
        )
        self._announce_waiting(targets, topic, payload, qos)
        self._router.route(
            topic, payload, qos, retained=retained, properties=properties, to=targets
        )
        self._ingress.request_flush()

    def retain(
        self,
        topic: str,
        payload: bytes,
        qos: int,
        properties: bytes = b"",
        *,
        stores: bool = False,
        is_old: bool = False,
        is_for_remote: bool = False,
    ) -> None:
        """Retain a value for the inside only, without delivering it.

        With `stores` it survives a restart. It takes precedence over the fleet's present value, unless it `is_old`.
        """
        self._leave_statistics(topic)
        entry = self._ingress.retained_entry(topic)
        clock = 0 if is_old else max(self._ingress.clock(), 0 if entry is None else entry.clock)
        value = Value(payload, qos, clock, properties, is_for_remote)
        if not self.values.put(topic, value, stores=stores):
            problem = f"a value on {topic[:80]!r} that amqtt's port has no room to retain"
            self._router.publisher.count_invalid(None, problem)

    def _show_value(self, topic: str, payload: bytes, qos: int) -> None:
        """Tell the plugins that the value which the inside gets on a topic has changed."""
        if self._table is not None:
            self._table.on_value(topic, payload, qos)

    def show_stored_values(self) -> None:
        """Give the plugins the values from before the start. Call it once the node has restored them."""
        if self._table is not None:
            self._spawn(self._table.fill(self.decide))

    async def decide(self, topic: str) -> Rule:
        """Return the rule for a topic, however long the plugins fail."""
        return await until_answered(partial(self.rules.decide, topic), self._router.limits)

    def _leave_statistics(self, topic: str) -> None:
        """Hide the server's `$SYS` statistics from the inside, once a plugin or client publishes its own there."""
        if topic.startswith(f"{STATISTICS}/") and not topic.startswith(BRIDGE_STATES):
            self.rules.hide_statistics()
            self._router.restricts_targets = True

    # Wills.

    def has_will(self, registration: RegisteredWill) -> bool:
        """Return whether the rules apply to a will, which may have outlasted its session."""
        topic = registration.will.topic
        is_private = first_level(topic) == LINKS or self.is_request(topic)
        return (
            is_private or registration.session.endswith(AMQTT_ONLY_SUFFIX)
        ) and not registration.neighbour

    def keeps_will(self, registration: RegisteredWill) -> bool:
        """Return whether a will must not be replicated, since neighbours would publish it in the fleet."""
        try:
            return (
                self.has_will(registration)
                and self.rules.rule(registration.will.topic).inward_qos is None
            )
        except AccessUndecidedError:
            return True

    def publish_will(self, registration: RegisteredWill) -> None:
        """Publish a will for which `has_will` is true. Raises `Refused` if it must be retried."""
        topic, payload, qos, retained, properties, _ = registration.will
        try:
            self.publish(None, topic, payload, qos, retained, properties, 0, registration.number)
        except AccessUndecidedError:
            raise Refused("amqtt's plugins have not answered yet") from None

    # Messages from the node.

    def select(
        self,
        targets: Subscribers,
        topic: str,
        payload: bytes,
        qos: int,
        retained: bool,  # noqa: FBT001 - the router calls it by position
        source: MessageSource | None,
    ) -> Subscribers:
        """Filter a message's subscribers. If the inside must get it later, add the log cursor that queues it."""
        inside = self._inside(targets, topic)
        outside = tuple(match for match in targets if not (is_inside(match[0]) or match[0] is self))
        is_listed = retained and self._table is not None and self._table.lists(topic)
        if len(outside) == len(targets) and not is_listed:
            return targets
        returns = self._returning
        if returns is None and source is not None and source[0] == self._router.device:
            returns = self._own.get(source[1])
        if returns is not None:
            self._announce_waiting(inside if returns else (), topic, payload, qos)
            return outside + inside if returns else outside
        rule = self._known_rule(topic)
        if rule is not None and rule.outward_qos is None:
            return outside
        is_exempt = rule is not None and (self._ingress.is_leased(topic) or topic[0] == "$")
        admitted = is_exempt or self._backlog.admit(topic, qos, rule, retained=retained)
        if not isinstance(admitted, bool):
            return (*outside, (admitted, 0, ()))
        if not admitted or rule is None:
            return outside
        return outside + self._cross(inside, topic, payload, qos, rule, retained=retained)

    def forget_routed(self) -> None:
        """Forget who has published this turn's messages, now that all of them are routed."""
        self._own.clear()

    def _inside(self, targets: Subscribers, topic: str) -> Subscribers:
        """Return the inside subscribers to which a message of the node may cross."""
        hides = self.rules.hides_from_remote(topic)
        return tuple(
            match
            for match in targets
            if is_inside(match[0]) and not (hides and _is_remote(match[0]))
        )

    def _known_rule(self, topic: str) -> Rule | None:
        try:
            return self.rules.rule(topic)
        except AccessUndecidedError:
            return None

    def _cross(
        self,
        inside: Subscribers,
        topic: str,
        payload: bytes,
        qos: int,
        rule: Rule,
        *,
        retained: bool,
    ) -> Subscribers:
        """Pass a message from the fleet to amqtt's plugins, and return its recipients at amqtt's port.

        These are the subscribers in `inside`, with their QoS lowered to the highest that the rule allows.
        """
        qos_max = rule.outward_qos or 0
        if qos > qos_max:
            inside = tuple(
                (target, min(granted, qos_max), _lowered(options, qos_max))
                for target, granted, options in inside
            )
            qos = qos_max
        if rule.is_retained and not self._ingress.is_leased(topic):
            self.retain(topic, payload, qos)
            self._show_value(topic, payload if topic in self.values else b"", qos)
        elif retained:
            self.values.discard(topic)
            self._show_value(topic, payload, qos)
        events, cursor = self._events, self._events_cursor
        if events is None or cursor is None or topic[0] == "$":
            return inside
        self._announce_waiting(inside, topic, payload, qos)
        if qos and (events.is_behind or cursor.waiting):
            return (*inside, (cursor, 0, ()))
        if not events.is_behind:
            events.on_fleet_message(topic, payload, qos, retained=retained)
        return inside

    def _announce_waiting(self, targets: Subscribers, topic: str, payload: bytes, qos: int) -> None:
        """Tell the plugins of a message that is queued for absent clients."""
        if not qos or self._events is None:
            return
        for target, granted, _ in targets:
            if granted and isinstance(target, Session) and target.output is None:
                self._events.on_queued(target, topic, payload, min(qos, granted))

    async def _drain(self, *, is_stored: bool) -> None:
        await wait_for_event(self._has_subscriber, _FIRST_SUBSCRIBER_S if is_stored else 0)
        for cursor in self._backlog.cursors:
            self._spawn(self._backlog.drain(cursor, self._deliver_logged))

    def _deliver_logged(self, entry: LogEntry, rule: Rule) -> None:
        topic, payload, qos, retained = entry.topic, entry.payload, entry.qos, entry.retained
        inside = self._inside(self._router.trie.match(topic)[0], topic)
        targets = self._cross(inside, topic, payload, qos, rule, retained=retained)
        self._router.route(
            topic, payload, qos, retained=retained, properties=entry.properties, to=targets
        )

    async def _tell_plugins(self, events: PluginEvents, cursor: LogCursor) -> None:
        async for entry in read_forever(self._router, cursor):
            await events.catch_up()
            events.on_fleet_message(entry.topic, entry.payload, entry.qos, retained=entry.retained)

    # Subscriptions.

    def hides(self, session: Session, topic: str) -> bool:
        """Return whether the fleet's messages on a topic do not reach a session, or not yet."""
        if not is_inside(session):
            return False
        if _is_remote(session) and self.rules.hides_from_remote(topic):
            return True
        rule = self._known_rule(topic)
        return rule is None or rule.outward_qos is None

    def filter_problem(self, session: Session | None, topic_filter: str) -> str:
        """Return why a session of amqtt's port, or with None, any of them, cannot use a filter; empty if it can."""
        matched = matched_filter(live_filter(topic_filter))
        if not is_well_formed(matched) or forbidden_character(matched):
            return "it is invalid"
        rules, may_be_remote = self.rules, session is None or _is_remote(session)
        if matched != topic_filter and not (
            is_valid_filter(matched)
            and (rules.is_open or rules.passes_all(matched))
            and not (may_be_remote and rules.hides_from_remote(matched))
        ):
            return "not all of its topics cross to amqtt's clients; see `out` and `username` in [amqtt]"
        return ""

    def initial_values(
        self, session: Session, topic_filter: str, options: int, values: list[InitialValue]
    ) -> list[InitialValue]:
        """Return the retained messages for a new subscription: the fleet's `values` that cross, and private ones."""
        if not is_inside(session):
            return values
        self._has_subscriber.set()
        by_topic: dict[str, InitialValue] = {}
        undecided: set[str] = set()
        is_remote = _is_remote(session)
        for value in values:
            if is_remote and self.rules.hides_from_remote(value.topic):
                continue
            if (rule := self._known_rule(value.topic)) is None:
                undecided.add(value.topic)
            elif rule.outward_qos is not None and not self._backlog.has_value(value.topic):
                by_topic[value.topic] = value._replace(qos=min(value.qos, rule.outward_qos))
        for topic, own in self.values.matching(topic_filter, self._ingress.clock()):
            is_wanted = topic not in undecided and (is_remote or not own.is_for_remote)
            if is_wanted and not self._is_superseded(session, topic, own):
                by_topic[topic] = InitialValue(topic, own.payload, own.qos, own.properties)
        if undecided:
            self._spawn(
                self._replay_when_decided(session, topic_filter, options, sorted(undecided))
            )
        return list(by_topic.values())

    def _is_superseded(self, session: Session, topic: str, value: Value) -> bool:
        entry = self._ingress.retained_entry(topic)
        is_newer = entry is not None and entry.clock > value.clock
        return (is_newer or self._ingress.is_leased(topic)) and not self.hides(session, topic)

    async def _replay_when_decided(
        self, session: Session, topic_filter: str, options: int, topics: list[str]
    ) -> None:
        for topic in topics:
            await self.decide(topic)
            if session.output is None or topic_filter not in session.subscriptions:
                return
            self._router.replay(session, topic, options)
            self._router.flush_session(session)


def _lowered(options: tuple[int, ...], qos_max: int) -> tuple[int, ...]:
    return tuple(option & ~QOS_MASK | min(option & QOS_MASK, qos_max) for option in options)
