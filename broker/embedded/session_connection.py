"""Connects a client to its session: CONNECT, take-over, the will, and a client that reads too slowly.

Decides: the order. The client is authenticated first; only then is anything of its session touched. Unless a connection
ends with DISCONNECT, its will is due (`wills.py`).

On failure: the client gets a CONNACK with the reason, and is disconnected.

Why not amqtt's: it publishes the will of a client that sends DISCONNECT right after CONNACK, does not close the old
connection on a clean take-over, and touches a session before its client is authenticated.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING

from flockmq.broker.embedded.admission.logins import ConnectRefused
from flockmq.broker.embedded.admission.places import COMMANDS_PREFIX, Place
from flockmq.broker.embedded.streams.byte_stream import ByteStream, ConnectionTable
from flockmq.broker.embedded.streams.deadlines import Deadline
from flockmq.broker.embedded.streams.sockets import is_local
from flockmq.broker.links.link import (
    choose_session,
    claimed_device,
)
from flockmq.broker.mqtt import packets, properties
from flockmq.broker.mqtt.bodies import (
    ACCEPTED,
    REFUSED_UNAVAILABLE,
    Connect,
)
from flockmq.broker.mqtt.limits import PACKET_BYTES_MAX, PROPERTIES_BYTES_MAX
from flockmq.broker.mqtt.reason_codes import (
    BAD_AUTHENTICATION_METHOD,
    IMPLEMENTATION_ERROR,
    OF_RETURN_CODE,
    SESSION_TAKEN_OVER,
    SUCCESS,
)
from flockmq.broker.mqtt.topic_aliases import IncomingAliases

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.broker.embedded.admission.admitted_client import AdmittedClient
    from flockmq.broker.embedded.admission.authentication import ClientAuthenticator
    from flockmq.broker.embedded.sessions.held_will import HeldWill
    from flockmq.broker.embedded.sessions.router import Router
    from flockmq.broker.embedded.sessions.session import Session
    from flockmq.broker.mqtt.bodies import ConnectOptions


class SessionConnection(ByteStream):
    """A connection that has a session once its client is admitted. `Connection` adds the packets that follow."""

    def __init__(
        self, connections: ConnectionTable, router: Router, authenticator: ClientAuthenticator
    ) -> None:
        super().__init__(connections)
        self._router = router
        self._writes = router.writes
        self._authenticator = authenticator
        self._admission: asyncio.Task[None] | None = None
        self._session: Session | None = None
        self._will: HeldWill | None = None
        self._options: ConnectOptions | None = None  # of an MQTT 5 client
        self._resolve_alias: Callable[[bytes, int], bytes] | None = None  # the same, once connected
        self._is_connected = False  # between CONNACK and the end
        self.is_command = False  # whether the client is one of flockmq's own commands
        self._lag_deadline: Deadline | None = None

    def pause_writing(self) -> None:
        """Hold back QoS 0: the client reads more slowly than we write."""
        if self._session is not None:
            self._session.set_congested(congested=True)

    def resume_writing(self) -> None:
        """Write what waited, in the session or in the node's queue for a link."""
        if self._session is not None:
            self._session.set_congested(congested=False)
            self._writes.touch(self._session)
            self._router.ingress.request_flush()

    def _release(self) -> None:
        session, self._session = self._session, None
        will, self._will = self._will, None
        if self._admission is not None:
            self._admission.cancel()
        if session is None:
            return
        self._router.release_session(session, self)
        if will is not None:
            stays_s = 0 if session.is_removed else session.expiry_s
            self._router.wills.client_lost(will, stays_s, silent_s=self._silent_s)
        self._router.ingress.request_flush()

    def set_lagging(self, *, lagging: bool) -> None:
        """Let local publishers wait until the client has caught up, but not for long."""
        if self._lag_deadline is not None:
            self._lag_deadline.cancel()
            self._lag_deadline = None
        if lagging:
            let_go_on = partial(self._writes.let_publishers_go_on, self)
            self._lag_deadline = Deadline(self._loop, self._limits.lag_max_s, let_go_on)
            self._writes.lagging.add(self)
        else:
            self._writes.let_publishers_go_on(self)

    def on_taken_over(self) -> None:
        """Leave the session to a new connection with the same client id (3.1.4-2)."""
        if self._session is not None:
            self._router.shared_ids.on_taken_over(self._session.sent_id)
        self._release()
        self.drop("its client id has connected again", SESSION_TAKEN_OVER)

    def _send_disconnect(self, reason: str, code: int) -> bool:
        if self._options is None or not self._is_connected:
            return False
        self._is_connected = False  # so that a client which does not read is dropped at once
        encode = packets.encode_disconnect
        self._write_fitting(self._options, encode(code, reason), encode(code, ""))
        return True

    def _write_fitting(self, options: ConnectOptions, *choices: bytes) -> None:
        """Write the first packet that is not longer than the client accepts, if there is one (3.1.2-24)."""
        fitting = (packet for packet in choices if len(packet) <= options.packet_bytes_max)
        self.write(next(fitting, b""))

    # CONNECT.

    def _on_connect(self, connect: Connect) -> None:
        self._options = connect.options
        if connect.refusal != ACCEPTED:
            self._refuse(connect.refusal)
            return
        if connect.options is not None and connect.options.authentication_method:
            reason = "enhanced authentication is not supported"
            self._refuse_mqtt5(connect.options, BAD_AUTHENTICATION_METHOD, reason)
            return
        self.name = connect.client_id or f"auto-{secrets.token_hex(8)}"
        self._pause_reading()
        self._set_deadline(self._limits.authentication_s, self._on_authentication_timeout)
        self._connections.on_connect_received(self)
        self._admission = self._loop.create_task(self._admit(connect))

    async def _admit(self, connect: Connect) -> None:
        """Authenticate the client, and open its session only then."""
        assert self._transport is not None, "a packet has arrived"
        try:
            client = await self._authenticator.admit(
                connect._replace(client_id=self.name), self._transport
            )
        except ConnectRefused as refusal:
            self._refuse(refusal.code)
            return
        client_id = self.name
        is_link = claimed_device(client_id) is not None
        name = client_id if is_link else client.session_name(client_id)
        before = self._router.sessions.get(name)
        if before is not None and before.output is not None:
            with suppress(TimeoutError):  # it may wait for a peer that takes nothing any more
                await asyncio.wait_for(before.output.finish(), self._limits.refused_stall_s)
        if self._is_closed:
            return
        if client.holder is not None and not is_link:
            most = self._limits.connections_per_member_max
            others = self._router.connections_of(client.holder) - self._router.is_connected(name)
            if others >= most:
                who = client.described(self.name)
                self._connections.count_refused(
                    f"client {self.name}: {who} has {most} connections already"
                )
                self._refuse(REFUSED_UNAVAILABLE)
                return
        if not self._take_place(name, client):
            self._refuse(REFUSED_UNAVAILABLE)
            return
        if connect.will is not None and not self._router.wills.has_room(name, connect.will):
            self._counters.wills_refused += 1
            self._refuse(REFUSED_UNAVAILABLE)
            return
        self.name = name
        if connect.options is not None:
            connack = self._encode_connack(client_id, connect, connect.options)
            if len(connack) > connect.options.packet_bytes_max:
                self._refuse_mqtt5(connect.options, IMPLEMENTATION_ERROR)
                return
        self._admission = None
        self._open_session(client, client_id, connect)
        self._start_keep_alive(self._keep_alive_s(connect))
        self._resume_reading()

    def _keep_alive_s(self, connect: Connect) -> int:
        """Return the keep-alive that counts. If it is shorter than an MQTT 5 client asked for, CONNACK has it."""
        if connect.options is None:
            return connect.keep_alive_s
        return min(connect.keep_alive_s, self._limits.keep_alive_s_max)

    def _open_session(self, client: AdmittedClient, client_id: str, connect: Connect) -> None:
        name = choose_session(self.name, self._router.sessions)
        options = connect.options
        session, present = self._router.open_session(
            name, self, clean=connect.clean, bridge=connect.bridge, options=options
        )
        self._session = session
        session.client, session.sent_id = client, client_id
        session.writable_topics.clear()
        session.restrict(client.access)
        if client.access is not None:
            client.access.on_decided = partial(self._write_allowed, session)
            client.access.on_failure = partial(self.drop, "a plugin failed")
        self._take_will(session, client_id, connect)
        self.on_admitted()
        self._is_connected = True
        if options is None:
            self._parser.allow(PACKET_BYTES_MAX, mqtt31=connect.mqtt31)
            present = present and not connect.mqtt31  # MQTT 3.1 has no such flag
            self.write(packets.encode_connack(ACCEPTED, session_present=present))
        else:
            self._resolve_alias = IncomingAliases(self._limits.topic_aliases_max).resolve
            self._parser.allow(
                PACKET_BYTES_MAX + PROPERTIES_BYTES_MAX,
                properties_bytes=packets.PROPERTIES_BYTES_KEPT,
            )
            self.write(self._encode_connack(client_id, connect, options, session_present=present))

    def _encode_connack(
        self,
        client_id: str,
        connect: Connect,
        options: ConnectOptions,
        *,
        session_present: bool = False,
    ) -> bytes:
        """Encode what an MQTT 5 client must know of this broker and its session.

        There is no maximum packet size. A longer packet would have to end the connection (3.2.2.3.6), and many clients,
        such as paho for Python, would send it again after each reconnect.
        """
        limits = self._limits
        values: list[tuple[int, properties.Value]] = [
            (properties.RECEIVE_MAXIMUM, limits.incoming_qos2_max),
            (properties.TOPIC_ALIAS_MAXIMUM, limits.topic_aliases_max),
        ]
        if not connect.client_id:
            values.append((properties.ASSIGNED_CLIENT_ID, client_id))
        if connect.keep_alive_s > limits.keep_alive_s_max:
            values.append((properties.SERVER_KEEP_ALIVE, limits.keep_alive_s_max))
        if options.wants_response_information:
            digest = blake2b(self.name.encode(), digest_size=8).hexdigest()
            topic = f"response/{self._router.device}/{digest}"
            values.append((properties.RESPONSE_INFORMATION, topic))
        return packets.encode_connack(SUCCESS, values, session_present=session_present)

    def _write_allowed(self, session: Session) -> None:
        """Write messages that waited for the topic-access plugins."""
        self._router.shares.hand_out()
        self._writes.touch(session)
        self._router.ingress.request_flush()

    def _take_place(self, name: str, client: AdmittedClient) -> bool:
        """Take a place among the connections. Returns False if there is none."""
        assert self._transport is not None, "a packet has arrived"
        if claimed_device(self.name) is not None:
            kind = Place.NEIGHBOUR
        elif client.is_operator(self._router.device) or (
            self.name.startswith(COMMANDS_PREFIX) and is_local(self._transport)
        ):
            kind = Place.OPERATOR
            self.is_command = self.name.startswith(COMMANDS_PREFIX)
        else:
            kind = Place.CLIENT
        replaces = self._router.is_connected(name)
        self.place = self._connections.places.take(kind, replaces=replaces)
        if self.place is None:
            most = self._limits.connections_max
            self._connections.count_refused(f"client {self.name}: {most} are connected already")
            return False
        return True

    def _take_will(self, session: Session, client_id: str, connect: Connect) -> None:
        """Hold the client's will. One that cannot be published is dropped, and the client is served without it."""
        will = connect.will
        if connect.unfit_will:
            self._router.publisher.count_unfit(session, f"a will on {connect.unfit_will}")
        elif will is not None and self._router.publisher.may_publish(
            session, will.topic, will.properties
        ):
            wills = self._router.wills
            keep_alive_s = self._keep_alive_s(connect)
            self._will = wills.hold(self.name, client_id, will, keep_alive_s, self)

    def _refuse(self, code: int) -> None:
        if self._options is not None:
            self._refuse_mqtt5(self._options, OF_RETURN_CODE[code])
            return
        self._admission = None
        self.write(packets.encode_connack(code))
        self.close(f"CONNECT refused with {code}", told=True)

    def _refuse_mqtt5(self, options: ConnectOptions, code: int, reason: str = "") -> None:
        self._admission = None
        encode = packets.encode_connack
        values = [(properties.REASON_STRING, reason)] if reason else []
        self._write_fitting(options, encode(code, values), encode(code, []))
        self.close(f"CONNECT refused with {code:#04x}", told=True)
