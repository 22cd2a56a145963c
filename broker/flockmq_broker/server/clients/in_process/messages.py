"""The messages that pass between the node and a broker in its process, and a bounded buffer for them."""

from __future__ import annotations

import time
from collections import deque
from typing import Final, NamedTuple

from flockmq_broker.mqtt.limits import MIB

__all__ = ["BUFFER_BYTES", "Message", "MessageBuffer"]

BUFFER_BYTES: Final = 8 * MIB
"""A buffer's size for QoS 0, and for QoS 1 and 2: that of a session's queue, or 20,000 small messages."""
_OVERHEAD_BYTES: Final = 300
"""Memory of a buffered message besides its payload, with a topic of usual length. An estimate."""


class Message(NamedTuple):
    """An application message."""

    topic: str
    payload: bytes
    qos: int
    retained: bool = False
    is_own: bool = False
    """Whether it was published at the other broker."""
    is_command: bool = False
    """Whether its topic has a lease (`node/leases.py`)."""
    expires_s: float = 0.0
    """The monotonic time after which it is not delivered; 0 if there is none."""

    @property
    def size_bytes(self) -> int:
        """Its size in memory."""
        return len(self.payload) + _OVERHEAD_BYTES


class MessageBuffer:
    """Messages in their order. QoS 0 drops its oldest ones; the owner limits the others, by `reliable_bytes`.

    The newest dropped command of each topic is still delivered, since a fallback is sent only once.
    """

    def __init__(self) -> None:
        self.reliable_bytes = 0
        """The size of the messages at QoS 1 and 2."""
        self.qos0_bytes = 0
        self._serial = 0
        self._reliable: deque[tuple[int, Message]] = deque()
        self._qos0: deque[tuple[int, Message]] = deque()
        self._commands: dict[str, Message] = {}

    def __bool__(self) -> bool:
        return bool(self._qos0 or self._reliable or self._commands)

    @property
    def reliable_count(self) -> int:
        """The number of messages at QoS 1 and 2."""
        return len(self._reliable)

    def reliable(self) -> list[Message]:
        """Return the messages at QoS 1 and 2, without removing them."""
        return [message for _, message in self._reliable]

    def add(self, message: Message) -> None:
        """Append a message."""
        self._serial += 1
        if message.qos:
            self._reliable.append((self._serial, message))
            self.reliable_bytes += message.size_bytes
            return
        while self.qos0_bytes > BUFFER_BYTES:
            if (dropped := self._pop_qos0()).is_command:
                self._commands[dropped.topic] = dropped
        self._qos0.append((self._serial, message))
        self.qos0_bytes += message.size_bytes

    def pop(self) -> Message | None:
        """Remove and return the oldest message that has not expired; None if there is none."""
        while self:
            if self._commands:
                message = self._commands.pop(next(iter(self._commands)))
            elif self._reliable and not (self._qos0 and self._qos0[0][0] < self._reliable[0][0]):
                message = self._reliable.popleft()[1]
                self.reliable_bytes -= message.size_bytes
            else:
                message = self._pop_qos0()
            if not message.expires_s or time.monotonic() < message.expires_s:
                return message
        return None

    def _pop_qos0(self) -> Message:
        message = self._qos0.popleft()[1]
        self.qos0_bytes -= message.size_bytes
        return message
