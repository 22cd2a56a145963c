"""One MQTT connection to the rover's device, through paho. It never blocks a sender, and writes a step in one piece.

What the socket does not take at once is written by the receiving thread, as soon as there is room. If the device falls
behind, a waiting camera frame gives way to the next one.
"""

from __future__ import annotations

import json
import selectors
import socket
import struct
import threading
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from paho.mqtt.client import Client, error_string
from paho.mqtt.enums import CallbackAPIVersion

from rover_control.report import REFUSED_TOPIC, Message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from paho.mqtt.reasoncodes import ReasonCode

HOST: Final = "127.0.0.1"
READ_BYTES: Final = 64 * 1024
"""The most that one read takes. It holds the largest result."""
WRITE_BYTES: Final = 256 * 1024
"""Messages are encoded only while less than this waits for the socket, so that the others can still be dropped."""
FRAME_BYTES: Final = 16 * 1024
"""A momentary message of this size counts as a frame: it is a small JPEG, and more than a scan of 200 objects."""
UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""If this much waits for the device, the oldest frames are dropped. If that does not help, the connection is closed."""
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
        self._waiting: deque[Message] = deque()
        self._waiting_bytes = 0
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
        # Unlike `poll`, epoll and kqueue let one thread change what another is waiting for.
        self._selector = selectors.DefaultSelector()
        self._events = self._selector.register(self._socket.fileno(), selectors.EVENT_READ).events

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
                self._send(list(messages))
            return not self._failure

    def receive(self, timeout_s: float) -> tuple[list[Message], bool]:
        """Wait for messages. Return them, and whether more are waiting in the socket."""
        data, events = b"", self._wait(timeout_s)
        if events & selectors.EVENT_READ and not (data := self._socket.plain.recv(READ_BYTES)):
            raise ConnectionError(self._failure or "it has closed the connection")
        with self._lock:
            if events & selectors.EVENT_WRITE:
                self._write()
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
                self._send(list(last))
            self._failure = self._failure or "the agent has closed the connection"
            self._selector.close()
            self._socket.close()

    def _wait(self, timeout_s: float) -> int:
        """Wait until there is data to read, or room for what is unsent. Return those events."""
        with suppress(ValueError):  # another thread has closed the connection
            for _, events in self._selector.select(timeout_s):
                return events
        return 0

    def _send(self, messages: list[Message]) -> None:
        if self._waiting and (topics := {each.topic for each in messages if _is_frame(each)}):
            self._drop_frames(lambda frame: frame.topic in topics)
        self._waiting += messages
        self._waiting_bytes += sum(map(_size_of, messages))
        self._write()
        if self._waiting_bytes > UNSENT_BYTES_MAX:
            self._drop_frames(lambda _: self._waiting_bytes > UNSENT_BYTES_MAX)
        if self._waiting_bytes > UNSENT_BYTES_MAX:
            self._failure = "it does not read the agent's messages"
            # Otherwise the kernel would deliver the old poses in its buffer after the close.
            self._socket.plain.setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            )

    def _drop_frames(self, must_go: Callable[[Message], bool]) -> None:
        """Drop waiting frames, the oldest first. The agent learns of that as of a refusal by the device."""
        waiting, self._waiting, topic = self._waiting, deque(), ""
        for message in waiting:
            if _is_frame(message) and must_go(message):
                self._waiting_bytes, topic = self._waiting_bytes - _size_of(message), message.topic
            else:
                self._waiting.append(message)
        if topic:
            refusal = {
                "topic": topic,
                "reason": "the device has fallen behind, so frames were skipped",
                "remedy": "if this lasts, send smaller or fewer frames",
            }
            self._received.append(Message(REFUSED_TOPIC, json.dumps(refusal).encode()))

    def _write(self) -> None:
        """Write as much as the socket takes, and have `receive` wait for room for the rest."""
        if self._failure:
            return
        unsent = self._socket.unsent
        try:
            while self._encode_waiting():
                del unsent[: self._socket.plain.send(unsent)]
        except BlockingIOError:
            pass
        except OSError as error:
            self._failure = str(error)
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if unsent else 0)
        if events != self._events:
            self._events = self._selector.modify(self._socket.fileno(), events).events

    def _encode_waiting(self) -> bool:
        """Have paho encode the next messages, and return whether any bytes are unsent."""
        room_bytes = WRITE_BYTES - len(self._socket.unsent)
        while self._waiting and room_bytes > 0:
            size_bytes = _size_of(message := self._waiting.popleft())
            self._waiting_bytes, room_bytes = (
                self._waiting_bytes - size_bytes,
                room_bytes - size_bytes,
            )
            self._client.publish(message.topic, message.payload, retain=message.retain)
        self._client.loop_write()
        return bool(self._socket.unsent)

    def _check(self, code: Any) -> None:
        if code and not self._failure:
            self._failure = error_string(code)

    def _on_connect(
        self, _client: object, _data: object, _flags: object, code: ReasonCode, _: object
    ) -> None:
        if code.is_failure:
            self._failure = f"it refuses the agent ({code}); with [users], pass `username` and `password` to `run`"


def _is_frame(message: Message) -> bool:
    return message.is_momentary and len(message.payload) >= FRAME_BYTES


def _size_of(message: Message) -> int:
    """Return about how much memory a waiting message takes."""
    return 200 + len(message.topic) + len(message.payload)
