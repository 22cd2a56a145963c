"""Echo suppression: recognises a bridge's own messages when a broker sends them back.

An MQTT 3.1.1 client cannot exclude its own messages from a subscription, unless the broker supports the bridge bit.
Other brokers return each message once if the bridge also subscribes to its topic, in the order of publishing. So each
such message is recorded when it is sent, and the next message with the same topic and payload is taken as its echo.
Records are counted, so a payload that other clients repeat enters the mesh as often as they send it.

Known limits: if the broker drops an echo, the next equal message within ECHO_MS of the publish is mistaken for it. If
another client publishes an equal message before the echo arrives, that message is dropped and the echo enters instead;
the count is still right, and the two are indistinguishable.

A message that a standby gateway sends returns to the active gateway, since it comes from another connection. With MQTT
5 it therefore has a user property by which all gateways of the bridge recognise it. This module does no I/O.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from typing import Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.mqtt.properties import USER_PROPERTY

ECHO_MS: Final = 10_000
"""Longest time from a publish to its echo, even from a slow broker. The value is an estimate."""
ECHOES_MAX: Final = 10_000
"""Maximum number of expected echoes: as many messages as may wait for the broker."""


class EchoFilter:
    """Tracks the bridge's own messages that have not come back yet. A broker's `timeout_s` may extend ECHO_MS."""

    def __init__(self, timeout_s: float = 0.0) -> None:
        self._lifetime_ns = max(ECHO_MS, round(timeout_s * 1000)) * MS
        self._counts: dict[tuple[str, bytes], int] = {}
        """How often each message is still expected."""
        self._order: deque[tuple[int, tuple[str, bytes]]] = deque()
        """When each message was published, the oldest first."""
        self._returned: dict[tuple[str, bytes], int] = {}
        """How many entries of `_order` have come back already, by message."""

    def note(self, topic: str, payload: bytes, now_ns: int) -> None:
        """Expect the echo of a message that is being published."""
        self._expire(now_ns)
        key = _key(topic, payload)
        self._counts[key] = self._counts.get(key, 0) + 1
        self._order.append((now_ns, key))
        if len(self._order) > ECHOES_MAX:
            self._remove_oldest()

    def is_echo(self, topic: str, payload: bytes, now_ns: int) -> bool:
        """Return whether a message from the broker is an expected echo, which is then no longer expected."""
        self._expire(now_ns)
        key = _key(topic, payload)
        if key not in self._counts:
            return False
        _decrement(self._counts, key)
        self._returned[key] = self._returned.get(key, 0) + 1
        return True

    def _expire(self, now_ns: int) -> None:
        while self._order and now_ns - self._order[0][0] >= self._lifetime_ns:
            self._remove_oldest()

    def _remove_oldest(self) -> None:
        _, key = self._order.popleft()
        # Echoes arrive in order, so if an equal message has come back, it was this oldest entry.
        _decrement(self._returned if key in self._returned else self._counts, key)


def standby_mark(via: int) -> bytes:
    """Return the encoded user property of messages from a standby gateway of the bridge with this mark."""
    return bytes((USER_PROPERTY,)) + string_field("flockmq_bridge") + string_field(f"{via:07x}")


def _decrement(counts: dict[tuple[str, bytes], int], key: tuple[str, bytes]) -> None:
    """Decrease a count, and remove it at 0."""
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def _key(topic: str, payload: bytes) -> tuple[str, bytes]:
    """Return a key for a message, with a digest in place of a large payload."""
    return (topic, payload if len(payload) <= 64 else blake2b(payload).digest())
