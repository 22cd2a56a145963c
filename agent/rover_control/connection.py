"""One MQTT connection to the rover's device, through paho. It never blocks a sender, and writes a step in one piece."""

from __future__ import annotations

import select
import socket
import threading
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from paho.mqtt.client import Client, error_string
from paho.mqtt.enums import CallbackAPIVersion

from rover_control.report import Message

if TYPE_CHECKING:
    from collections.abc import Iterable

    from paho.mqtt.reasoncodes import ReasonCode

HOST: Final = "127.0.0.1"
READ_BYTES: Final = 64 * 1024
"""The most that one read takes. It holds the largest result."""
UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The connection is closed if this much waits for a device that does not read. It is room for a few camera frames."""
KEEP_ALIVE_CHECK_S: Final = 5
"""How often paho checks whether a ping is due. It sends one after a minute of silence."""


class Address(NamedTuple):
    """How the agent reaches its device."""

    name: str = ""
    """The rover's name. Without a port, it selects a Unix socket."""
    port: str = ""
    username: str | None = None
    password: str | None = None


class _BufferedSocket:
    """A socket for paho, which would otherwise make a system call for each message, and four to read one."""

    def __init__(self, plain: socket.socket) -> None:
        self.plain, self.unsent, self.unread = plain, bytearray(), bytearray()
        self.close, self.fileno, self.setblocking = plain.close, plain.fileno, plain.setblocking

    def send(self, data: bytes) -> int:
        self.unsent += data
        return len(data)

    def recv(self, size: int) -> bytearray:
        if not (data := self.unread[:size]):
            raise BlockingIOError
        del self.unread[:size]
        return data


class _BufferedClient(Client):
    def _create_socket(self) -> Any:
        plain: Any = super()._create_socket()
        if plain.family != socket.AF_UNIX:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return _BufferedSocket(plain)


class Connection:
    """An open connection. Any thread may send, and one thread receives.

    The constructor and `receive` raise `OSError` if the device cannot be reached.
    """

    def __init__(self, address: Address) -> None:
        is_unix = bool(address.name and not address.port)
        self._client = client = _BufferedClient(
            CallbackAPIVersion.VERSION2,
            f"driver-{address.name}" if address.name else "",
            transport="unix" if is_unix else "tcp",
            reconnect_on_failure=False,
        )
        self._lock = threading.Lock()
        self._received: list[Message] = []
        self._failure = ""
        self._checked_at_s = time.monotonic()
        client.on_message = lambda _client, _data, message: self._received.append(
            Message(message.topic, bytes(message.payload), message.retain)
        )
        client.on_connect = self._on_connect
        client.on_socket_register_write = lambda *_: (
            None
        )  # paho then leaves the writing to `_write`
        client.username_pw_set(address.username, address.password)
        client.connect(f"/run/amqtt/{address.name}" if is_unix else HOST, int(address.port or 1883))
        self._socket = cast("_BufferedSocket", client.socket())
        self._poll = select.poll()
        self._poll.register(self._socket.plain, select.POLLIN)

    def is_open(self) -> bool:
        """Return whether the connection still works, as far as is known."""
        return not self._failure

    def subscribe(self, *topics: str) -> None:
        """Subscribe at QoS 0."""
        with self._lock:
            self._client.subscribe([(topic, 0) for topic in topics])
            self._write()

    def send(self, messages: Iterable[Message]) -> bool:
        """Publish in one write, and return whether the connection is still open.

        This uses QoS 0, because QoS 1 would make the next pose wait until the device has written to disk.
        """
        with self._lock:
            if not self._failure:
                for message in messages:
                    self._client.publish(message.topic, message.payload, retain=message.retain)
                self._write()
            return not self._failure

    def receive(self, timeout_s: float) -> tuple[list[Message], bool]:
        """Wait for messages. Return them, and whether more are waiting in the socket."""
        data = b""
        if self._wait_for_data(timeout_s) and not (data := self._socket.plain.recv(READ_BYTES)):
            raise ConnectionError(self._failure or "it has closed the connection")
        with self._lock:
            self._socket.unread += data
            while self._socket.unread and not self._failure:
                self._check(self._client.loop_read())
            if (now_s := time.monotonic()) > self._checked_at_s + KEEP_ALIVE_CHECK_S:
                self._checked_at_s = now_s
                self._check(self._client.loop_misc())
                self._write()
            if self._failure:
                raise ConnectionError(self._failure)
        messages, self._received = self._received, []
        return messages, len(data) == READ_BYTES

    def close(self, *last: Message) -> None:
        """Send some last messages, and close the connection. Idempotent."""
        with self._lock:
            if not self._failure:
                for message in last:
                    self._client.publish(message.topic, message.payload)
                self._write()
            self._failure = self._failure or "the agent has closed the connection"
            self._socket.close()

    def _wait_for_data(self, timeout_s: float) -> bool:
        return bool(self._poll.poll(1000 * timeout_s))

    def _write(self) -> None:
        """Write as much as the socket takes. The rest goes with the next step."""
        self._client.loop_write()
        unsent = self._socket.unsent
        try:
            if unsent:
                del unsent[: self._socket.plain.send(unsent)]
        except BlockingIOError:
            if len(unsent) > UNSENT_BYTES_MAX:
                self._failure = "it does not read the agent's messages"
        except OSError as error:
            self._failure = self._failure or str(error)

    def _check(self, code: Any) -> None:
        if code and not self._failure:
            self._failure = error_string(code)

    def _on_connect(
        self, _client: object, _data: object, _flags: object, code: ReasonCode, _: object
    ) -> None:
        if code.is_failure:
            self._failure = f"it refuses the agent ({code}); with [users], pass `username` and `password` to `run`"
