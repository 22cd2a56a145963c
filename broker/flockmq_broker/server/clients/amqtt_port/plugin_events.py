"""`PluginEvents`: carries the server's events to amqtt's thread, and fires them there with amqtt's objects.

Decides: an event is queued only if a plugin listens to it, and converted only in amqtt's thread. The node never waits
for that thread. While the plugins are behind, amqtt's publishers are not read from, and the fleet's messages wait in
the delivery log. amqtt's tables of sessions and subscriptions, which plugins read, change in the order of the events. A
session that has ended stays in them until the handlers of its events have returned.

Assumes: the `on_` methods are called in the node's event loop. On failure: if the queue is full nevertheless, events
are dropped and counted, except the beginning and end of sessions.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from amqtt.adapters import BufferReader
from amqtt.broker import Broker, RetainedApplicationMessage
from amqtt.errors import AMQTTError, MQTTError, NoDataError
from amqtt.events import BrokerEvents, MQTTEvents
from amqtt.mqtt import packet_class
from amqtt.mqtt.connect import ConnectPacket, ConnectPayload, ConnectVariableHeader
from amqtt.mqtt.packet import MQTTFixedHeader
from amqtt.mqtt.publish import PublishPacket
from amqtt.plugins.logging_amqtt import EventLoggerPlugin, PacketLoggerPlugin
from amqtt.session import IncomingApplicationMessage

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.values.redaction import root_reason
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.client_packets import MQTT_PACKET_BYTES_MAX, QOS_MASK, FieldReader
from flockmq_broker.mqtt.limits import MIB
from flockmq_broker.server.admission.admitted_client import AMQTT_ONLY_SUFFIX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

CLIENT_ID: Final = "flockmq"
"""The client id under which plugins see the device and the fleet's messages."""
PLUGINS_LOGGER: Final = "amqtt.broker.plugins"
"""The parent of each plugin's `context.logger`."""
_BEHIND_BYTES: Final = 8 * MIB
"""Above this size of the event queue, publishers must wait. It equals a session's queue, or 16,000 small events."""
_BYTES_MAX: Final = 4 * _BEHIND_BYTES
_EVENT_BYTES: Final = 500
"""Memory of a queued event besides its payload. An estimate."""
_AT_ONCE: Final = 32
"""Events that are fired before their handlers may run. amqtt's list of pending handlers takes quadratic time."""
_WAKE_S: Final = 0.003
"""How long events wait before amqtt's thread is woken. It would take the interpreter's lock from the node, which has
yet to deliver and acknowledge the message."""
_POLL_S: Final = 0.005
_MESSAGE_EVENTS: Final = (BrokerEvents.MESSAGE_RECEIVED, BrokerEvents.MESSAGE_BROADCAST)
_HANDLERS_S: Final = 10.0
"""How long a session that has ended waits for handlers, some of which may never return. Stock amqtt waits for up to 1
s."""
_MODULES_WITHOUT_VALUES: Final = frozenset(
    f"amqtt.plugins.{module}" for module in ("authentication", "topic_checking", "logging_amqtt")
)


def _is_mute_logger(plugin: object) -> bool:
    """Return whether a plugin is one of amqtt's loggers, whose lines the log level would drop."""
    level = {EventLoggerPlugin: logging.INFO, PacketLoggerPlugin: logging.DEBUG}.get(type(plugin))
    return level is not None and not logging.getLogger(PLUGINS_LOGGER).isEnabledFor(level)


class PluginEvents:
    """The events for one broker's plugins. Create it in amqtt's thread."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._fire = broker.plugins_manager.fire_event
        plugins = [
            plugin for plugin in broker.plugins_manager.plugins if not _is_mute_logger(plugin)
        ]
        self._handled_events = {
            event
            for event in (*BrokerEvents, *MQTTEvents)
            if any(getattr(plugin, f"on_{event}", None) for plugin in plugins)
        }
        self.hears_packets = not self._handled_events.isdisjoint(MQTTEvents)
        self.hears_messages = bool(
            self._handled_events & {*_MESSAGE_EVENTS, BrokerEvents.RETAINED_MESSAGE}
        )
        self.wants_all_messages = any(
            hasattr(type(plugin), f"on_{event}") for plugin in plugins for event in _MESSAGE_EVENTS
        )
        """Whether a plugin's class has a method for messages. amqtt's logger, which takes any event, has none."""
        self.has_receiver = any(
            hasattr(type(plugin), f"on_{BrokerEvents.MESSAGE_RECEIVED}") for plugin in plugins
        )
        """Whether a plugin's class has the method in which it might change a payload."""
        self.reads_values = BrokerEvents.RETAINED_MESSAGE in self._handled_events or any(
            type(plugin).__module__ not in _MODULES_WITHOUT_VALUES for plugin in plugins
        )
        """Whether a plugin may read amqtt's table of retained values, which must then be kept up to date."""
        self.dropped = 0
        self._loop = asyncio.get_running_loop()
        self._queue: deque[tuple[int, Callable[..., Awaitable[None]], tuple[Any, ...]]] = deque()
        self._queued_bytes = self._fired_bytes = 0  # each thread adds to one of them
        self._is_woken = False
        self._has_events = asyncio.Event()
        self._filters: dict[str, set[str]] = {}
        """By client id: its filters in amqtt's table."""
        self._effects: list[tuple[str | None, RetainedApplicationMessage, bool]] = []
        """The arguments of `_fire_retained` for the message that is being published. They follow its own events."""
        self._ended: list[PluginSession] = []
        self._sweeping: asyncio.Task[None] | None = None

    # The queue.

    @property
    def is_behind(self) -> bool:
        """Whether the event queue is so long that further messages should wait."""
        return self._queued_bytes - self._fired_bytes > _BEHIND_BYTES

    async def catch_up(self, left_bytes: int = _BEHIND_BYTES // 2) -> None:
        """Wait until at most this much is queued."""
        while self._queued_bytes - self._fired_bytes > left_bytes:  # noqa: ASYNC110 - another thread changes it
            await asyncio.sleep(_POLL_S)

    def _post(
        self,
        fire: Callable[..., Awaitable[None]],
        *arguments: object,
        data_bytes: int | None = None,
    ) -> None:
        """Queue an event. If the queue is full, one that states `data_bytes` is dropped; others are always queued."""
        self._post_effects()
        if data_bytes is not None and self._queued_bytes - self._fired_bytes > _BYTES_MAX:
            self.dropped += 1
            return
        # A large message counts less, so that it does not displace the events that follow it.
        size_bytes = min(data_bytes or 0, _BEHIND_BYTES // 2) + _EVENT_BYTES
        self._queued_bytes += size_bytes
        self._queue.append((size_bytes, fire, arguments))
        if not self._is_woken:
            self._is_woken = True
            asyncio.get_running_loop().call_later(_WAKE_S, self._wake)

    def _wake(self) -> None:
        with suppress(RuntimeError):  # amqtt's thread has ended
            self._loop.call_soon_threadsafe(self._has_events.set)

    async def fire_forever(self) -> None:
        """Fire the queued events in amqtt's thread, until cancelled."""
        while True:
            await self._has_events.wait()
            self._has_events.clear()
            self._is_woken = False
            while self._queue:
                for _ in range(min(_AT_ONCE, len(self._queue))):
                    await self._fire_next()
                await asyncio.sleep(0)

    async def _fire_next(self) -> None:
        size_bytes, fire, arguments = self._queue.popleft()
        try:
            await fire(*arguments)
        except Exception as error:  # noqa: BLE001 - plugins may have put anything into amqtt's tables
            logger.warning("amqtt's plugins miss an event: %s", root_reason(error))
            self.dropped += 1
        self._fired_bytes += size_bytes

    # Sessions.

    def on_connected(self, login: PluginSession, session: Session, *, is_resumed: bool) -> None:
        """Note that a login has got its session."""
        self._post(self._connect, login, session, dict(session.subscriptions), is_resumed)

    def on_disconnected(self, login: PluginSession) -> None:
        """Note that a login's connection has ended."""
        self._post(self._disconnect, login)

    def on_removed(self, login: PluginSession) -> None:
        """Note that the session of a login has ended."""
        self._post(self._end, login)

    def on_filter(self, login: PluginSession, topic_filter: str, qos: int | None) -> None:
        """Note that a client has subscribed, or with None, unsubscribed."""
        self._post(self._change_filter, login, topic_filter, qos, data_bytes=len(topic_filter))

    async def _connect(
        self, login: PluginSession, session: Session, filters: dict[str, int], parent: int
    ) -> None:
        if (earlier := self._broker.sessions.get(login.client_id)) is not None:
            is_same = earlier[0].is_of_plugin or earlier[0].identity == login.identity
            if parent and is_same:
                login.attributes = earlier[0].attributes | login.attributes
            await asyncio.sleep(0)  # the handlers of the earlier login's events begin first
            self._remove(earlier[0])
        login.parent, login.served = int(parent), session  # `parent` is Session Present
        login.set_connected(is_connected=True)
        self._broker.sessions[login.client_id] = login, None
        for topic_filter, options in filters.items():
            self.set_filter(login, topic_filter, options & QOS_MASK)
        await self._fire_now(BrokerEvents.CLIENT_CONNECTED, login, client_session=login)

    async def _disconnect(self, login: PluginSession) -> None:
        await asyncio.sleep(0)  # the handlers of its messages begin first
        login.set_connected(is_connected=False)
        await self._fire_now(BrokerEvents.CLIENT_DISCONNECTED, login, client_session=login)

    async def _end(self, login: PluginSession) -> None:
        self._ended.append(login)
        self._sweeping = self._sweeping or start_task(self._sweep(), "amqtt's ended sessions")

    async def _sweep(self) -> None:
        """Remove the sessions that have ended, once the handlers that were running at that time have returned."""
        while self._ended:
            ended, self._ended = self._ended, []
            if handlers := self._broker.plugins_manager._fired_events:  # noqa: SLF001 - `wait_fired_events` has no timeout
                await asyncio.wait(list(handlers), timeout=_HANDLERS_S)
            for login in ended:
                self._remove(login)
        self._sweeping = None

    def close(self) -> None:
        """Stop waiting for handlers. Call it in amqtt's thread."""
        if self._sweeping is not None:
            self._sweeping.cancel()

    def _remove(self, login: PluginSession) -> None:
        if self._is_listed(login):
            for topic_filter in list(self._filters.get(login.client_id, ())):
                self.set_filter(login, topic_filter, None)
            self._filters.pop(login.client_id, None)
            del self._broker.sessions[login.client_id]

    async def _change_filter(
        self, login: PluginSession, topic_filter: str, qos: int | None
    ) -> None:
        if self._is_listed(login):
            self.set_filter(login, topic_filter, qos)
        if qos is None:
            await self._fire_now(BrokerEvents.CLIENT_UNSUBSCRIBED, login, topic=topic_filter)
        else:
            await self._fire_now(BrokerEvents.CLIENT_SUBSCRIBED, login, topic=topic_filter, qos=qos)

    def _is_listed(self, login: PluginSession) -> bool:
        return self._broker.sessions.get(login.client_id, (None,))[0] is login

    def set_filter(self, login: PluginSession, topic_filter: str, qos: int | None) -> None:
        """Enter a subscription in amqtt's table, or with None, remove it. Call it in amqtt's thread."""
        table, filters = (
            self._broker.subscriptions,
            self._filters.setdefault(login.client_id, set()),
        )
        if topic_filter in filters:
            filters.remove(topic_filter)
            if others := [
                subscriber
                for subscriber in table.pop(topic_filter, ())
                if subscriber[0] is not login
            ]:
                table[topic_filter] = others
        if qos is not None:
            filters.add(topic_filter)
            table.setdefault(topic_filter, []).append((login, qos))

    async def _fire_now(self, event: BrokerEvents, login: PluginSession, **details: object) -> None:
        """Fire an event, and let its handlers begin before the next event changes the tables."""
        if event in self._handled_events:
            await self._fire(event, client_id=login.client_id, **details)
            await asyncio.sleep(0)

    # Messages.

    async def show_first(self, login: PluginSession, message: IncomingApplicationMessage) -> None:
        """Fire the event of a received message at once, and wait until its handlers have begun."""
        shown: Future[None] = Future()
        shown.set_running_or_notify_cancel()  # so that only amqtt's thread ends it
        self._post(self._fire_first, login.client_id, message, shown)
        self._wake()
        await asyncio.wrap_future(shown)

    def on_message(
        self,
        login: PluginSession | None,
        message: IncomingApplicationMessage,
        *,
        is_allowed: bool,
        was_shown: bool = False,
    ) -> None:
        """Note that a client has published, or with None, the fleet. `was_shown` says that `show_first` was called."""
        effects, self._effects = self._effects, []
        client_id = CLIENT_ID if login is None else login.client_id
        events = _MESSAGE_EVENTS[was_shown : 1 + is_allowed]
        self._post(self._fire_message, client_id, message, events, data_bytes=len(message.data))
        for _, effect, _ in effects:
            if effect.topic == message.topic:
                effect.source_session = login
        self._effects = effects
        self._post_effects()

    def on_fleet_message(self, topic: str, payload: bytes, qos: int, *, retained: bool) -> None:
        """Note that one of the fleet's messages crosses."""
        message = IncomingApplicationMessage(None, topic, qos, payload, retained)
        self.on_message(None, message, is_allowed=True)

    def on_queued(self, absent: Session, topic: str, payload: bytes, qos: int) -> None:
        """Note that a message is queued for an absent client."""
        if BrokerEvents.RETAINED_MESSAGE in self._handled_events:
            client_id = absent.sent_id.removesuffix(AMQTT_ONLY_SUFFIX)
            self._add_effect(
                client_id, RetainedApplicationMessage(None, topic, payload, qos), is_listed=False
            )

    def on_value(self, topic: str, payload: bytes, qos: int, *, is_listed: bool) -> None:
        """Note that a value is retained or deleted. If it `is_listed`, amqtt's table changes, too."""
        if is_listed or BrokerEvents.RETAINED_MESSAGE in self._handled_events:
            self._add_effect(
                None, RetainedApplicationMessage(None, topic, payload, qos), is_listed=is_listed
            )

    def on_stored_value(self, topic: str, payload: bytes, qos: int) -> None:
        """Enter a value from before the start in amqtt's table, without an event."""
        self._post(self._list_value, RetainedApplicationMessage(None, topic, payload, qos))

    def on_expired_value(self, topic: str) -> None:
        """Remove a value from amqtt's table, without an event."""
        self._post(self._unlist_value, topic)

    def _add_effect(
        self, client_id: str | None, message: RetainedApplicationMessage, *, is_listed: bool
    ) -> None:
        if not self._effects:  # a will, for one, has no event of its own
            asyncio.get_running_loop().call_soon(self._post_effects)
        self._effects.append((client_id, message, is_listed))

    def _post_effects(self) -> None:
        effects, self._effects = self._effects, []
        for effect in effects:
            self._post(self._fire_retained, *effect, data_bytes=len(effect[1].data))

    async def _fire_first(
        self, client_id: str, message: IncomingApplicationMessage, shown: Future[None]
    ) -> None:
        try:
            await self._fire_message(client_id, message, _MESSAGE_EVENTS[:1])
            await asyncio.sleep(0)
        finally:
            shown.set_result(None)

    async def _fire_message(
        self, client_id: str, message: IncomingApplicationMessage, events: tuple[BrokerEvents, ...]
    ) -> None:
        if client_id is not CLIENT_ID:
            fields = message.topic, message.data, message.packet_id
            message.publish_packet = PublishPacket.build(
                *fields, dup_flag=False, qos=message.qos, retain=message.retain
            )
        for event in events:
            await self._fire(event, client_id=client_id, message=message)

    async def _fire_retained(
        self, client_id: str | None, message: RetainedApplicationMessage, is_listed: int
    ) -> None:
        if is_listed:
            fields = message.source_session, message.topic, message.data, message.qos
            await Broker.retain_message(self._broker, *fields)
        else:
            event = BrokerEvents.RETAINED_MESSAGE
            await self._fire(event, client_id=client_id, retained_message=message)

    async def _list_value(self, message: RetainedApplicationMessage) -> None:
        self._broker.retained_messages[message.topic] = message

    async def _unlist_value(self, topic: str) -> None:
        self._broker.retained_messages.pop(topic, None)

    # Packets.

    def on_connect_packet(self, login: PluginSession) -> None:
        """Note that a CONNECT has arrived."""
        self._post(self._fire_connect, login, data_bytes=len(login.will_message or b""))

    def on_packet(
        self, login: PluginSession | None, kind: int, flags: int, body: bytes, *, mqtt5: bool
    ) -> None:
        """Note that another packet has arrived."""
        if MQTTEvents.PACKET_RECEIVED in self._handled_events:
            arguments = MQTTEvents.PACKET_RECEIVED, login, kind, flags, body, mqtt5
            self._post(self._fire_packet, *arguments, data_bytes=len(body))

    def on_written(self, login: PluginSession | None, data: bytes, *, mqtt5: bool) -> None:
        """Note that whole packets were sent."""
        if MQTTEvents.PACKET_SENT in self._handled_events:
            self._post(self._fire_written, login, data, mqtt5, data_bytes=len(data))

    async def _fire_connect(self, login: PluginSession) -> None:
        header = ConnectVariableHeader(keep_alive=login.keep_alive)
        header.clean_session_flag, header.will_flag = login.clean_session, login.will_flag
        header.will_qos, header.will_retain_flag = login.will_qos, login.will_retain
        header.username_flag = login.username is not None
        header.password_flag = login.password is not None
        fields = login.client_id, login.will_topic, login.will_message, login.username
        packet = ConnectPacket(None, header, ConnectPayload(*fields, login.password))
        await self._fire(MQTTEvents.PACKET_RECEIVED, packet=packet)

    async def _fire_written(self, login: PluginSession | None, data: bytes, mqtt5: int) -> None:
        parser = packets.PacketParser(MQTT_PACKET_BYTES_MAX)
        for number, packet in enumerate(parser.packets(data), 1):
            await self._fire_packet(MQTTEvents.PACKET_SENT, login, *packet, mqtt5)
            if not number % _AT_ONCE:
                await asyncio.sleep(0)

    async def _fire_packet(
        self,
        event: MQTTEvents,
        login: PluginSession | None,
        kind: int,
        flags: int,
        body: bytes,
        mqtt5: int,
    ) -> None:
        # A packet that amqtt cannot read has no event.
        with suppress(AMQTTError, MQTTError, NoDataError, MalformedPacket, ValueError, IndexError):
            body = _without_properties(kind, flags, body) if mqtt5 else body
            header = MQTTFixedHeader(kind, flags, len(body))
            packet = await packet_class(header).from_stream(BufferReader(body), fixed_header=header)
            await self._fire(event, packet=packet, session=login)


def _without_properties(kind: int, flags: int, body: bytes) -> bytes:
    """Return the body of a packet of MQTT 5 as MQTT 3.1.1 has it, which is all that amqtt's codec knows."""
    if kind == packets.PUBLISH:
        start = 2 + len(FieldReader(body).field()) + (2 if flags & 0x06 else 0)
    elif kind in {packets.SUBSCRIBE, packets.SUBACK, packets.UNSUBSCRIBE}:
        start = 2
    else:
        return b"" if kind == packets.DISCONNECT else body[:2]
    return body[:start] + body[properties.take_block(body, start)[1] :]
