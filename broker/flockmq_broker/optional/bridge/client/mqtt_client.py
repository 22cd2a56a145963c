"""The MQTT 3.1.1 and 5 client with which hubs, bridges and gateways stay connected to third-party brokers.

This client only keeps the connection alive, and passes every other packet to a `Handler`. Its users number, acknowledge
and resend messages themselves, since a bridge may acknowledge only what is stored, and its session outlives the
process. Clients that do this for their callers, such as aiomqtt and the commands' `DeviceClient`, therefore do not fit.
The framing is shared with `DeviceClient` and the links (`mqtt/packet_connection.py`).

Assumes: a broker answers CONNECT and pings within the time of its `Timers`, unless it is still receiving
what was sent before them. On failure: a broker that does not, or that sends anything but MQTT, is disconnected.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from ssl import SSLError
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Protocol

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.runtime.aborting import deliver_briefly_at_close, discard_at_close
from flockmq_broker.base.runtime.quickack import acknowledge_now, descriptor_of
from flockmq_broker.base.runtime.read_delay import ReadDelay
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack, read_connack, read_disconnect
from flockmq_broker.mqtt.limits import PACKET_BYTES_MAX, PROPERTIES_BYTES_MAX
from flockmq_broker.mqtt.packet_connection import KEEP_ALIVE_S, PacketConnection
from flockmq_broker.mqtt.reason_codes import (
    ADMINISTRATIVE_ACTION,
    CONNECTION_RATE_EXCEEDED,
    KEEP_ALIVE_TIMEOUT,
    MAXIMUM_CONNECT_TIME,
    NOT_AUTHORIZED,
    SERVER_BUSY,
    SERVER_MOVED,
    SERVER_SHUTTING_DOWN,
    SERVER_UNAVAILABLE,
    SESSION_TAKEN_OVER,
    USE_ANOTHER_SERVER,
    WRONG_CREDENTIALS,
)
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text
from flockmq_broker.security.foreign_tls import explain

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from random import Random
    from ssl import SSLContext

    from flockmq_broker.base.runtime.host_lookup import HostLookup

TIMEOUT_S: Final = 5.0
"""The default time for an answer. Third-party brokers are often far away, behind a mobile network (an estimate)."""
GROWN_TIMEOUT_S_MAX: Final = 20.0
"""Up to this, the time for connecting doubles after each timeout. Later, Linux repeats a SYN only after 16 s."""
LAST_BYTES_S: Final = 2.0
"""How long the kernel may resend after a DISCONNECT: a few times, but not after an outage."""
PING_S: Final = 2.0
"""Interval of PINGREQ while somebody waits on the connection. It detects a broker that vanished without a FIN."""
IDLE_PING_FRACTION: Final = 0.8
"""The fraction of the keep-alive after which an idle connection pings."""
SUSPENDED_S: Final = 1.0
"""A ping that is late by this much shows that this device was suspended, like a paused container or a sleeping
laptop."""
BACKOFF_S_MIN: Final = 0.1
BACKOFF_S_MAX: Final = 3.0
"""Maximum back-off. A broker that returns is found within this time; an absent one costs one SYN per interval."""
STABLE_S_MIN: Final = 5.0
"""Minimum lifetime of a stable connection. A shorter one counts as a failure, and does not reset the back-off."""
TLS_ALERT: Final = b"\x15\x03"
"""The bytes with which a TLS port answers plain MQTT, if it answers at all."""
MQTT5_START: Final = b"\x00\x04MQTT\x05"
"""Protocol name and level in a CONNECT of MQTT 5, which follow the packet's length."""
UNSUPPORTED_VERSION: Final = frozenset({0x01, 0x84})
"""Codes in CONNACK by which a broker rejects the protocol level, in MQTT 3.1.1 and 5."""
LOGIN_REFUSED: Final = frozenset({4, 5, WRONG_CREDENTIALS, NOT_AUTHORIZED})
"""Codes in CONNACK after a wrong password. Mosquitto sends 5, or NOT_AUTHORIZED."""
NOT_FOR_A_MESSAGE: Final = frozenset(
    {
        ADMINISTRATIVE_ACTION,
        CONNECTION_RATE_EXCEEDED,
        KEEP_ALIVE_TIMEOUT,
        MAXIMUM_CONNECT_TIME,
        SERVER_BUSY,
        SERVER_MOVED,
        SERVER_SHUTTING_DOWN,
        SERVER_UNAVAILABLE,
        SESSION_TAKEN_OVER,
        USE_ANOTHER_SERVER,
    }
)
"""Reason codes in DISCONNECT that are not caused by a message that the broker was sent."""


class Timers(NamedTuple):
    """The timers of a connection."""

    keep_alive_s: int = KEEP_ALIVE_S
    timeout_s: float = TIMEOUT_S
    """The time for the answer to a ping, and at first from dialling to CONNACK."""
    grown_timeout_s: float = 0.0

    @property
    def connect_s(self) -> float:
        """The time from dialling to CONNACK."""
        return max(self.timeout_s, self.grown_timeout_s)


DEFAULT_TIMERS: Final = Timers()


class BrokerAddress(NamedTuple):
    """Where a broker listens, and the login for it."""

    host: str
    port: int
    username: str | None = None
    password: bytes | None = None
    tls: SSLContext | None = None
    """None for plain MQTT."""
    other_passwords: tuple[bytes | None, ...] = ()
    """Alternatives to try if the password is refused."""
    timers: Timers = DEFAULT_TIMERS

    def after(self, error: Exception) -> BrokerAddress:
        """Return the address for the next attempt: with more time, or another password if this one was refused."""
        if isinstance(error, TimeoutError):
            grown_s = min(2 * self.timers.connect_s, GROWN_TIMEOUT_S_MAX)
            return self._replace(timers=self.timers._replace(grown_timeout_s=grown_s))
        refused = isinstance(error, BrokerRefusedError) and error.code in LOGIN_REFUSED
        if not refused or not self.other_passwords:
            return self
        password, *others = self.other_passwords
        return self._replace(password=password, other_passwords=(*others, self.password))


class NoConnackError(TimeoutError):
    """The broker accepted the TCP connection, but did not answer CONNECT."""


class BrokerRefusedError(ConnectionError):
    """The broker refused CONNECT. The codes are in table 3.1 of MQTT 3.1.1, and from 0x80 on in MQTT 5."""

    def __init__(self, code: int, reason: str = "") -> None:
        text = {
            1: "it does not support this protocol level",
            2: "it does not accept the client id",
            3: "it is not available",
            4: "wrong user name or password",
            5: "it does not accept this device",
        }.get(code, "for an unknown reason")
        text = reason_text(code, reason) if code >= FAILURE else f"{text} (CONNACK {code})"
        super().__init__(f"the broker refuses the connection: {text}")
        self.code = code

    @property
    def is_for_version(self) -> bool:
        """Whether the broker does not support the protocol level."""
        return self.code in UNSUPPORTED_VERSION


class Handler(Protocol):
    """Handles the packets of a `Client`."""

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet other than CONNACK and PINGRESP. `MalformedPacket` closes the connection.

        A PUBLISH that is too long for the mesh has the type `OVERSIZED`, and only its topic and packet id.
        """

    def writable(self) -> None:
        """Continue to send, since the connection has room again."""

    def lost(self) -> None:
        """Called once when an accepted connection has closed."""


class Client(PacketConnection):
    """One connection to a broker. Use `connect` to make it."""

    def __init__(
        self, connect_packet: bytes, handler: Handler, timers: Timers = DEFAULT_TIMERS
    ) -> None:
        super().__init__()
        self.is_idle = False
        """Whether nobody waits on the connection. It then pings only as often as the keep-alive demands."""
        self._timers = timers
        self.mqtt5 = MQTT5_START in connect_packet[2:12]
        """Whether the connection uses MQTT 5."""
        self._parser.allow(PACKET_BYTES_MAX + (PROPERTIES_BYTES_MAX if self.mqtt5 else 0))
        self.on_received: Callable[[], None] = lambda: None
        """Called after the packets that have arrived together, so that one write can answer them."""
        self._connect_packet = connect_packet
        self._handler = handler
        self._loop = asyncio.get_running_loop()
        self._last_received_s = self._loop.time()
        self._ping: asyncio.TimerHandle | None = None
        self._pinged_s = self._ping_due_s = self._last_received_s
        self._pings: deque[tuple[float, asyncio.Future[None] | None]] = deque()
        """For each unanswered PINGREQ: when it was sent, and a future if `wait_for_replies` sent it."""
        self.read_until_s = 0.0
        """The broker has read everything that was written before this time, on the monotonic clock."""
        self._unsent_bytes = 0
        self._paused = False
        self.delay = ReadDelay()
        self._accepted = False
        self._descriptor = -1
        self.failure = ""
        """Why the connection was closed."""
        self.silent_s = 0.0
        """How long the broker had been silent, if that is why the connection was closed."""
        self.closed_by_broker = False
        """Whether the broker, or something on the way, closed the connection, perhaps because of what it was sent."""
        self.connack = Connack()
        """The broker's answer to CONNECT, with its limits."""
        self.disconnected_for: int | None = None
        """The reason code of the broker's DISCONNECT."""

    @property
    def session_present(self) -> bool:
        """Whether the broker has kept the session."""
        return self.connack.session_present

    @property
    def is_taken_over(self) -> bool:
        """Whether the broker disconnected because another connection uses the same client id. Needs MQTT 5."""
        return self.disconnected_for == SESSION_TAKEN_OVER

    def certificate(self) -> dict[str, Any] | None:
        """Return the fields of the broker's certificate; None without one."""
        transport = self._transport
        return None if transport is None else transport.get_extra_info("peercert") or None

    def close(self, reason: str = "") -> None:
        """Close at once; `Handler.lost` follows."""
        self.failure = self.failure or reason
        self.abort()

    def disconnect(self) -> None:
        """Send DISCONNECT, and close once it is written."""
        self.write(packets.DISCONNECT_PACKET)
        if self._transport is not None:
            deliver_briefly_at_close(self._transport, LAST_BYTES_S)
            self._transport.close()

    async def wait_for_replies(self) -> None:
        """Return when the broker has handled everything that was sent before.

        Raises:
            ConnectionError: The connection has closed.
        """
        answer = self._loop.create_future()
        self._send_ping(answer)
        await asyncio.wait([answer, self.closed], return_when=asyncio.FIRST_COMPLETED)
        if not answer.done():
            raise ConnectionError(self.failure)

    def pause(self, *, paused: bool) -> None:
        """Stop or resume reading. The broker's silence does not count meanwhile."""
        if paused is not self._paused:
            self._paused = paused
            self._last_received_s = self._loop.time()
            super().pause(paused=paused)
            if paused:
                self.delay.on_paused()
            else:
                self.delay.on_resumed()
                self.delay.after_packets(self._descriptor, has_rest=self._parser.has_rest)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send CONNECT."""
        super().connection_made(transport)
        discard_at_close(transport)  # after a kill, another gateway sends newer values
        self._descriptor = descriptor_of(transport)
        self.write(self._connect_packet)

    def data_received(self, data: bytes) -> None:
        """Handle bytes from the broker."""
        self._last_received_s = self._loop.time()
        if not self._accepted and data.startswith(TLS_ALERT):
            self.fail(ConnectionRefusedError("that port is for TLS; write tls = true"))
            return
        self.delay.before_packets(self._descriptor)
        super().data_received(data)
        self.delay.after_packets(self._descriptor, has_rest=self._parser.has_rest)
        self.on_received()
        acknowledge_now(self._descriptor)

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle CONNACK and PINGRESP, and pass other packets to the handler."""
        if self._accepted:
            if kind == packets.DISCONNECT and self.mqtt5:
                self._on_disconnect(body)
            elif kind != packets.PINGRESP:
                self._handler.packet(kind, flags, body)
            elif self._pings:
                self.read_until_s, answer = self._pings.popleft()
                if answer is not None:
                    answer.set_result(None)
        elif kind != packets.CONNACK or len(body) < 2:
            raise MalformedPacket("an unexpected packet before CONNACK")
        else:
            self._on_connack(body)

    def _on_connack(self, body: bytes) -> None:
        if not self.mqtt5:
            self.connack = Connack(body[1], bool(body[0] & 1))
        elif len(body) == 2:
            # A CONNACK of MQTT 3.1.1. Even if it accepts the connection, the broker does not support MQTT 5.
            self.connack = Connack(body[1] or 1)
        else:
            self.connack = read_connack(body)
        if self.connack.reason_code:
            self.fail(BrokerRefusedError(self.connack.reason_code, self.connack.reason))
            return
        self._accepted = True
        self._keep_alive()
        if not self.ready.done():
            self.ready.set_result(None)

    def _on_disconnect(self, body: bytes) -> None:
        """Close the connection, as the broker is about to do."""
        code, reason = read_disconnect(body)
        self.disconnected_for = code
        self.close(f"the broker disconnects: {reason_text(code, reason)}")

    def fail(self, error: ConnectionError) -> None:
        """Close at once with this reason."""
        self.failure = self.failure or str(error)
        super().fail(error)

    def abandon(self) -> None:
        """Close a connection that is no longer wanted. If its setup was cancelled, uvloop skips `connection_lost`."""
        if self._ping is not None:
            self._ping.cancel()
        super().abandon()

    def _keep_alive(self) -> None:
        now_s, unsent_bytes = self._loop.time(), self.undelivered_bytes
        was_suspended = now_s - self._ping_due_s > SUSPENDED_S
        if self._paused or was_suspended or unsent_bytes < self._unsent_bytes:
            # The broker is still receiving a large message over a slow link, and answers after it. Or this device was
            # suspended, and the answer waits in the socket.
            self._last_received_s = now_s
        self._unsent_bytes = unsent_bytes
        silent_s = now_s - max(self._last_received_s, self._pinged_s)
        if self._pings and silent_s > self._timers.timeout_s:
            self.silent_s = silent_s
            self.close(f"the broker has been silent for {silent_s:.0f} s")
            return
        idle_s = IDLE_PING_FRACTION * (self.connack.keep_alive_s or self._timers.keep_alive_s)
        if not self.is_idle or self._pings or now_s - self._pinged_s >= idle_s:
            self._send_ping(None)
        self._ping_due_s = now_s + PING_S
        self._ping = self._loop.call_later(PING_S, self._keep_alive)

    def _send_ping(self, answer: asyncio.Future[None] | None) -> None:
        if not self._pings:
            self._pinged_s = self._loop.time()
        self._pings.append((time.monotonic(), answer))
        self.write(packets.PINGREQ_PACKET)

    def resume_writing(self) -> None:
        """Notify the handler that there is room again."""
        if self._accepted:
            self._handler.writable()

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the handler, and complete the futures with the reason."""
        self.closed_by_broker = (
            not self.failure
            if self.disconnected_for is None
            else self.disconnected_for not in NOT_FOR_A_MESSAGE
        )
        reason = explain(exc) if exc is not None else "the broker has closed the connection"
        if not self._accepted and not isinstance(exc, SSLError):
            reason += " without an answer; if that port is for TLS, write tls = true"
        elif exc is None:
            reason += "; its log may say why"
        self.failure = self.failure or reason
        if self._ping is not None:
            self._ping.cancel()
        if self._accepted:
            self._handler.lost()
        self.lost(ConnectionError(self.failure))


async def connect(
    lookup: HostLookup,
    tls: SSLContext | None,
    connect_packet: bytes,
    handler: Handler,
    timers: Timers = DEFAULT_TIMERS,
) -> Client:
    """Return a connection that the broker has accepted.

    Args:
        lookup: Where it listens.
        tls: What its certificate must satisfy; None for plain MQTT.
        connect_packet: CONNECT of MQTT 3.1.1 or 5, with the keep-alive of `timers`.
        handler: Handles the packets.
        timers: When to ping, and when to give up.

    Raises:
        BrokerRefusedError: It answered with a return code other than 0.
        OSError: It cannot be reached, or closes the connection.
        TimeoutError: It did not answer in time; a `NoConnackError` if it was reached.
    """
    client, is_reached = Client(connect_packet, handler, timers), False
    try:
        async with time_limit(timers.connect_s):
            try:
                await lookup.connect(lambda: client, tls, named=True)
            except OSError as error:
                if tls is None:
                    raise
                raise OSError(explain(error, handshake=True)) from None
            is_reached = True
            await client.ready
    except BaseException as failure:
        client.abandon()
        if is_reached and isinstance(failure, TimeoutError):
            raise NoConnackError from None
        raise
    return client


async def reconnect_forever(attempt: Callable[[], Awaitable[None]], random: Random) -> NoReturn:
    """Repeat `attempt`, which connects and returns when the connection has failed or closed, until cancelled.

    The pauses between attempts grow from BACKOFF_S_MIN to BACKOFF_S_MAX by decorrelated jitter, so that a fleet does
    not reconnect all at once. They start over after an attempt that lasted STABLE_S_MIN.

    Source: M. Brooker, "Exponential Backoff And Jitter", 2015.
    """
    loop = asyncio.get_running_loop()
    pause_s = BACKOFF_S_MIN
    while True:
        started_s = loop.time()
        await attempt()
        if loop.time() - started_s >= STABLE_S_MIN:
            pause_s = BACKOFF_S_MIN
        pause_s = min(BACKOFF_S_MAX, random.uniform(BACKOFF_S_MIN, pause_s * 3))
        await asyncio.sleep(pause_s)
