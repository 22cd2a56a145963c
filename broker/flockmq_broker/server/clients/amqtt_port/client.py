"""`AmqttClient`: the hooks by which the server's `Connection` consults amqtt's plugins about one client.

Decides, in this order, who is admitted:

1. A certificate of the fleet identifies the client as at flockmq's port, whatever the plugins say.
2. The device's own users and plugins check the login (`admission/authentication.py`). They leave a password or a
   certificate to amqtt's plugins if those refuse strangers, unless the port has `guarded = true`.
3. amqtt's authentication plugins must accept it.

A client of a public listener is *remote*, and `rules.py` keeps it from `local/`. While there is such a listener, so is
a client that a proxy or an external listener has brought from another machine. All others are programs of the device.

A neighbour may link to this port only if it grants the same rights as flockmq's own. Otherwise neighbours and flockmq's
commands get a notice with the number of the right port (`links/port_notice.py`).

On failure: `ClientRefusedError`, counted like a refusal at flockmq's port. The stored session is then untouched.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from amqtt.session import IncomingApplicationMessage

from flockmq_broker.base.errors import MalformedPacket, NotAdmitted
from flockmq_broker.mqtt import packets, tolerant
from flockmq_broker.mqtt.client_packets import ACCEPTED, REFUSED_PROTOCOL, Connect
from flockmq_broker.mqtt.packet_connection import KEEP_ALIVE_S
from flockmq_broker.server.admission.admitted_client import AdmittedClient, AmqttLogin
from flockmq_broker.server.admission.password_logins import ClientRefusedError
from flockmq_broker.server.admission.topic_access import (
    PUBLISH,
    RECEIVE,
    SUBSCRIBE,
    AccessUndecidedError,
    PluginFailedError,
    TopicAccess,
)
from flockmq_broker.server.clients.amqtt_port.plugin_session import (
    PluginSession,
    made_up_login,
    server_id,
)
from flockmq_broker.server.clients.amqtt_port.rules import DECISION_S
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.server.links.link import claimed_device, is_link_request
from flockmq_broker.server.links.port_notice import PORT_QUERY_PREFIX, PortNotice, port_query_id
from flockmq_broker.server.transport.connection_slots import COMMANDS_PREFIX
from flockmq_broker.server.transport.proxy_header import parse_address
from flockmq_broker.server.transport.sockets import own_address, peer_address
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    import ssl
    from collections.abc import Collection

    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.admission.authentication import ClientAuthenticator
    from flockmq_broker.server.clients.amqtt_port.amqtt_broker import AmqttBroker
    from flockmq_broker.server.clients.amqtt_port.device_user import DeviceUser
    from flockmq_broker.server.clients.amqtt_port.plugin_requests import PluginRequests, Restored
    from flockmq_broker.server.clients.amqtt_port.session_names import SessionNames
    from flockmq_broker.server.clients.amqtt_port.topic_bridge import TopicBridge
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

_TLS_START: Final = (6, 3)
"""The flags and the length that the first two bytes of a TLS handshake give if they are parsed as a CONNECT."""
_NO_TLS: Final = b"no TLS\n"
"""Any answer in plain text tells a TLS client that the port is wrong. A bare close could also mean overload."""


def _is_elsewhere(peer: str) -> bool:
    """Return whether a peer is on another machine. That of a Unix socket has no IP address."""
    try:
        return not parse_address(peer).is_loopback
    except ValueError:
        return False


def _message(topic: str, payload: bytes, flags: int, packet_id: int) -> IncomingApplicationMessage:
    qos, retained = flags >> 1 & 3, bool(flags & packets.FLAG_RETAIN)
    return IncomingApplicationMessage(packet_id if qos else None, topic, qos, payload, retained)


@dataclass
class PortContext:
    """What the connections of one port share."""

    router: Router
    authenticator: ClientAuthenticator
    trust: Trust | None
    broker: AmqttBroker
    topic_bridge: TopicBridge
    requests: PluginRequests
    user: DeviceUser
    names: SessionNames
    login: AmqttLogin
    """The login of a program of the device that has no user name."""
    public: Collection[str]
    """The listeners that machines of an open network can reach."""
    equals_own_port: bool
    """Whether a program that amqtt's plugins admit has the same topics and access checks as at flockmq's port."""
    has_own_logins: bool
    """Whether a login of amqtt's plugins replaces one that flockmq's port would require."""
    slots: dict[str, asyncio.Semaphore]
    """The free connections of each listener that sets `max_connections`. As in stock amqtt, further clients wait."""
    notice: PortNotice


class AmqttClient:
    """One connection at a listener.

    Args:
        port: The port.
        listener: The listener's name in amqtt's configuration.
        tls: The TLS session, if the listener is external, which means that a plugin accepts its connections.
    """

    _login: PluginSession
    _transport: asyncio.Transport

    def __init__(self, port: PortContext, listener: str, tls: ssl.SSLObject | None) -> None:
        self._port = port
        self._broker = port.broker
        self._events = port.broker.events
        self.hears_packets = self._events.hears_packets
        self._listener = listener
        self._tls = tls
        self._is_mqtt5 = False
        self._named: PluginSession | None = None
        """The same as `_login`, but None until a valid CONNECT has been read."""
        self._slot: asyncio.Semaphore | None = None
        self._session: Session | None = None
        self._decisions_end: asyncio.TimerHandle | None = None
        self._is_remote = False
        self._has_own_login = False
        self._asks_each_message = self._broker.asks_each_message or (
            self._broker.checks_topics and self._events.has_receiver
        )
        """Whether each message waits for the topic plugins. Stock amqtt runs the handlers of its receipt meanwhile, so
        that these can change the payload."""
        self._pending_message: IncomingApplicationMessage | None = None
        """With `_asks_each_message`: the message that is being published."""
        self._is_shown = False
        """Whether that message has been passed to those handlers."""

    # The login.

    def read_connect(self, flags: int, body: bytes, transport: asyncio.Transport) -> Connect:
        """Parse the CONNECT, and return it as the server is to use it. Raises `MalformedPacket`."""
        if (flags, len(body)) == _TLS_START:
            transport.write(_NO_TLS)
            raise MalformedPacket("a TLS handshake, but this listener has no ssl")
        connect = tolerant.read_connect(flags, body)
        self._transport, self._is_mqtt5 = transport, connect.options is not None
        if connect.refusal != ACCEPTED:
            return connect
        if connect.keep_alive_s:
            delay_s = self._broker.config.timeout_disconnect_delay or 0
            keep_alive_s = min(max(1, connect.keep_alive_s + delay_s), 0xFFFF)
        else:
            keep_alive_s = 0
        self._tls = self._tls or transport.get_extra_info("ssl_object")
        peer = transport.get_extra_info("peername") or (peer_address(transport), 0)
        public = self._port.public
        self._is_remote = self._listener in public or (bool(public) and _is_elsewhere(peer[0]))
        is_link = self._is_link(connect)
        connect = connect._replace(keep_alive_s=keep_alive_s)
        self._login = self._named = PluginSession(connect, peer, self._tls)
        self._login.client_id = connect.client_id or f"amqtt/{secrets.token_hex(8)}"
        if self.hears_packets:
            self._events.on_connect_packet(self._login)
        will, rules = connect.will, self._port.topic_bridge.rules
        if will is not None and self._is_remote and rules.shuts_out_remote(will.topic):
            # A will may outlast its session, and then nothing tells where it came from.
            problem = f"{will.topic[:80]!r}, which is reserved for programs on the device"
            connect = connect._replace(will=None, will_problem=problem)
        return connect if is_link else connect._replace(client_id=server_id(connect.client_id))

    def _is_link(self, connect: Connect) -> bool:
        """Return whether a CONNECT is exactly that of a neighbour, and this listener can carry its link."""
        port = self._port
        return (
            claimed_device(connect.client_id) is not None
            and connect == Connect(ACCEPTED, connect.client_id, keep_alive_s=KEEP_ALIVE_S)
            and not forbidden_character(connect.client_id)
            and port.equals_own_port
            and not self._is_remote
            and not self._broker.checks_topics
            and (port.trust is None or self._tls is not None)
        )

    async def admit(self, connect: Connect) -> AdmittedClient:
        """Authenticate the client, and return its identity. Raises `ClientRefusedError`."""
        port, login = self._port, self._login
        if login.client_id.startswith(PORT_QUERY_PREFIX):
            self._tell_ports()
            raise ClientRefusedError
        if (
            self._is_mqtt5
            and login.client_id.startswith(COMMANDS_PREFIX)
            and port.notice.plain_port
        ):
            raise ClientRefusedError(REFUSED_PROTOCOL)  # the command then asks for the notice
        if (slot := port.slots.get(self._listener)) is not None:
            await slot.acquire()
            self._slot = slot
        client = await self._identify(connect)
        try:
            return await self._ask_plugins(client, connect)
        except PluginFailedError as error:
            raise port.authenticator.put_off(error, login.remote_address) from None

    async def _ask_plugins(self, client: AdmittedClient, connect: Connect) -> AdmittedClient:
        port, broker, login, will = self._port, self._broker, self._login, connect.will
        if not await broker.authorizer.admits(login):
            if claimed_device(login.client_id) is not None and login.username is None:
                self._tell_ports()
            raise self._refuse("a plugin of amqtt refuses it")
        if claimed_device(connect.client_id) is not None:
            return client
        if not port.user.is_decided:
            await port.user.log_in(plugins_work=True)
        access = client.access
        if broker.checks_topics:
            access = access or TopicAccess(None, port.router.limits)
            access.also_ask(self._may, each_message=broker.asks_each_message)
        if will is not None:  # cached for the later check of the will
            if access is not None:
                await access.decide(PUBLISH, will.topic)
            await port.topic_bridge.rules.decide(will.topic)
        named = port.login._replace(
            username=connect.username or "",
            is_remote=self._is_remote,
            is_own_login=self._has_own_login,
        )
        client = port.names.with_login(
            client._replace(access=access), named, connect.client_id, resumes=not connect.clean
        )
        restored: Restored = []
        if login.client_id in broker.sessions:
            restored = await broker.call(broker.take_restored(login.client_id))
        stored = port.router.sessions.get(client.session_name(connect.client_id))
        if stored is not None and not connect.clean:
            port.requests.queue_first(stored, restored)
            if not await self._may_inherit(stored):
                self._end(stored)
        return client

    async def _identify(self, connect: Connect) -> AdmittedClient:
        port, holder = self._port, None
        if port.trust is not None and self._tls is not None:
            try:
                holder = port.trust.admit_if_member(self._tls, self._login.remote_address)
            except NotAdmitted:
                raise ClientRefusedError from None
        if claimed_device(connect.client_id) is not None:
            if port.trust is not None and holder is None:
                raise self._refuse("a link without a certificate of the fleet")
            return await port.authenticator.admit(connect, self._transport)
        self._has_own_login = await self._shows_own_login(connect)
        if self._has_own_login:
            return AdmittedClient(holder, client_id=connect.client_id)
        return await port.authenticator.admit_holder(holder, connect, self._transport)

    async def _shows_own_login(self, connect: Connect) -> bool:
        """Return whether the client shows a password or a certificate, without which amqtt's plugins would refuse it.

        A plugin may also admit clients by their id or their address alone, which is not a login.
        """
        has_certificate = self._tls is not None and bool(self._tls.getpeercert())
        if not (self._port.has_own_logins and (connect.password or has_certificate)):
            return False
        login, secret = self._login, secrets.token_hex(8)
        stranger = made_up_login(login.client_id, secret, secret, login.remote_address)
        with suppress(PluginFailedError):  # it has tried to look the stranger up
            return not await self._broker.authorizer.admits(stranger, is_probe=True)
        return True

    def _refuse(self, reason: str) -> ClientRefusedError:
        return self._port.authenticator.refuse(reason, self._login.remote_address)

    def _tell_ports(self) -> None:
        """Send the port notice. Behind a tunnel, the plain port might lead to another device, and is left out."""
        notice, login = self._port.notice, self._login
        if login.client_id != port_query_id(login.remote_port, own_address(self._transport)):
            notice = notice._replace(plain_port=0)
        if not self._transport.is_closing():
            self._transport.write(notice.encode())

    async def _may_inherit(self, stored: Session) -> bool:
        """Return whether a client with other rights than its last one may read all of a stored session."""
        topic_bridge, earlier = (
            self._port.topic_bridge,
            self._port.requests.logins.get(stored.client_id),
        )
        was_near = self._is_remote and stored.record.is_near
        is_other = (
            self._broker.checks_topics
            and earlier is not None
            and not earlier.is_of_plugin
            and earlier.principal != self._login.principal
        )
        if not (was_near or is_other):
            return True
        filters = [matched_filter(topic_filter) for topic_filter in stored.subscriptions]
        topics = stored.window.topics() | {
            message[1][2:].decode() for message in stored.queue.messages
        }
        if was_near and any(map(topic_bridge.rules.hides_from_remote, (*filters, *topics))):
            return False
        questions = [(SUBSCRIBE, topic_filter) for topic_filter in filters] + [
            (RECEIVE, topic) for topic in topics
        ]
        for question in questions if is_other else ():
            if not await self._may(*question):
                return False
        return True

    def _end(self, stored: Session) -> None:
        """End a session and report its messages as lost, so that the client gets a new one."""
        if stored.output is not None:
            stored.output.on_taken_over()
        if not stored.is_removed:
            self._port.router.evict(stored, LossCause.NO_RIGHTS)

    async def _may(self, action: str, topic: str) -> bool:
        is_allowed = await self._broker.authorizer.may(self._login, action, topic)
        if self._decisions_end is None and self._session is not None:
            loop = asyncio.get_running_loop()
            self._decisions_end = loop.call_later(DECISION_S, self._forget_decisions)
        return is_allowed

    def _forget_decisions(self) -> None:
        self._decisions_end = None
        if self._session is not None and self._session.access is not None:
            self._session.access.forget_decisions()
            self._session.writable_topics.clear()

    # The session.

    def on_opened(self, session: Session, *, is_resumed: bool) -> None:
        """Note that the client has got its session and its CONNACK."""
        if session.client.amqtt is None:  # a link
            return
        port, router = self._port, self._port.router
        self._session, port.requests.logins[session.client_id] = session, self._login
        router.connected_at_amqtt += 1
        if (expiry_s := self._broker.config.session_expiry_interval) is not None:
            router.expiry.client_connected(session, min(session.expiry_s, max(1, expiry_s)))
        if is_resumed:
            for topic_filter in list(session.subscriptions):
                # `out` may have changed.
                if topic_filter.startswith("$") and port.topic_bridge.filter_problem(
                    session, topic_filter
                ):
                    subscriptions.unsubscribe(router, session, topic_filter)
            for topic in list(router.ingress.leased_topics()):  # it may have missed a fallback
                if router.backlogs.is_subscribed(session, topic):
                    router.replay(session, topic, 0)
        if session.access is not None:
            self._forget_decisions()
        self._events.on_connected(self._login, session, is_resumed=is_resumed)

    def on_closed(self) -> None:
        """Release everything. Idempotent."""
        slot, session, self._slot, self._session = self._slot, self._session, None, None
        if slot is not None:
            slot.release()
        if self._decisions_end is not None:
            self._decisions_end.cancel()
        if session is not None:
            self._port.router.connected_at_amqtt -= 1
            self._events.on_disconnected(self._login)

    def refuses_link(self, topic_filter: str) -> bool:
        """Return whether a filter asks for a link that this listener does not carry. If so, name the right port."""
        if self._session is None or not is_link_request(self._login.client_id, topic_filter):
            return False
        self._tell_ports()
        return True

    def on_filter(self, topic_filter: str, qos: int | None) -> None:
        """Note that the client has subscribed, or with None, unsubscribed."""
        if self._session is not None:
            self._events.on_filter(self._login, topic_filter, qos)

    # Messages and packets.

    def before_publish(
        self, session: Session, topic: str, payload: bytes, flags: int, packet_id: int
    ) -> bytes:
        """Return the payload to publish. Raises `AccessUndecidedError` if the publish must wait for the plugins."""
        if self._asks_each_message and session.access is not None:
            if self._pending_message is None:
                self._pending_message = _message(topic, payload, flags, packet_id)
                session.access.forget(PUBLISH, topic)
                session.writable_topics.clear()
                raise AccessUndecidedError
            payload = bytes(self._pending_message.data)
        if self._events.is_behind:
            raise AccessUndecidedError
        return payload

    async def prepare_publish(self, topic: str) -> None:
        """Wait until the plugins' event queue has room, and they have decided about access to the topic."""
        if self._events.is_behind:
            await self._events.catch_up()
        if self._pending_message is not None and self._events.has_receiver and not self._is_shown:
            self._is_shown = True
            await self._events.show_first(self._login, self._pending_message)
        access = None if self._session is None else self._session.access
        if access is None or await access.decide(PUBLISH, topic):
            await self._port.topic_bridge.rules.decide(topic)

    def on_published(
        self, topic: str, payload: bytes, flags: int, packet_id: int, code: int
    ) -> None:
        """Note that a publish was handled or dropped, with this reason code."""
        events, pending_message, was_shown = self._events, self._pending_message, self._is_shown
        self._pending_message, self._is_shown = None, False
        if events.hears_messages or (events.reads_values and flags & packets.FLAG_RETAIN):
            message = pending_message or _message(topic, payload, flags, packet_id)
            is_allowed = not code and topic[0] != "$"
            events.on_message(self._login, message, is_allowed=is_allowed, was_shown=was_shown)

    def on_packet(self, kind: int, flags: int, body: bytes) -> None:
        """Note that a packet has arrived. Call it only if the client `hears_packets`."""
        if self._session is not None:
            self._events.on_packet(self._login, kind, flags, body, mqtt5=self._is_mqtt5)

    def on_written(self, data: bytes) -> None:
        """Note that packets are sent. Call it only if the client `hears_packets`."""
        if self._session is not None or data[:1] == bytes((packets.CONNACK << 4,)):
            self._events.on_written(self._named, data, mqtt5=self._is_mqtt5)
