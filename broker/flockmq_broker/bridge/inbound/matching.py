"""Pairs the messages that a gateway receives from the broker with those that it sees in the mesh.

A gateway that is not active gets each message twice: from the broker, and in the mesh from the active gateway. Either
copy may come first. MQTT gives a message no identity, so copies are paired by topic and payload, and equal messages are
counted. A copy from the mesh that waits for its partner is *expected*. A copy from the broker is *held*, and enters the
mesh if this gateway takes over before its partner has come. What the active gateway sends on a two-way topic also
returns from the broker, so it is expected as an echo.

A standby begins in the middle of the stream, and a surplus copy would be paired with the next equal message for ever.
Both copies of a topic's messages come in the same order, so a standby discards the copies before a pair on its topic.

This module does no I/O. All times are on the monotonic clock.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from itertools import count
from typing import TYPE_CHECKING, Final

from flockmq_broker.bridge.inbound.messages import IncomingMessage
from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["CopyMatcher"]

EXPECTED_MAX: Final = 20_000
"""Maximum expected copies, and maximum expected echoes, at 300 bytes each: twenty times Mosquitto's default queue.
Beyond that, the oldest is forgotten, and its message may be repeated."""
EXPECTED_MS: Final = 5_000
"""How long a standby expects a copy. The value is an estimate."""
HELD_MAX: Final = 20_000
HELD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limits of the held messages: a silent takeover of 4 s at 5,000 messages a second. Beyond them, the oldest is dropped,
and is left to the session of the active gateway."""
START_MS: Final = 1_000
"""For this long after it has subscribed, a standby expects no copies: the broker may have sent them before. The value
is an estimate."""


class _Copies:
    """Copies in the order of their arrival, with an index by topic."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._serials = count()
        self._all: OrderedDict[int, IncomingMessage] = OrderedDict()
        self._by_topic: dict[str, tuple[deque[int], deque[int]]] = {}
        """The hashes of the payloads, and the keys in `_all`."""

    def __len__(self) -> int:
        return len(self._all)

    def add(self, message: IncomingMessage, digest: int) -> None:
        """Append a copy with the hash of its payload."""
        digests, serials = self._by_topic.setdefault(message.topic, (deque(), deque()))
        digests.append(digest)
        serials.append(next(self._serials))
        self._all[serials[-1]] = message
        self.size_bytes += message.size_bytes

    def take(self, topic: str, digest: int, *, with_earlier: bool = False) -> bool:
        """Remove the oldest equal copy, perhaps with those before it on its topic. Return whether there was one."""
        if topic not in self._by_topic or digest not in self._by_topic[topic][0]:
            return False
        index = self._by_topic[topic][0].index(digest)
        self._remove(topic, index)
        for _ in range(index if with_earlier else 0):
            self._remove(topic, 0)
        return True

    def pop_oldest(self) -> IncomingMessage:
        """Remove and return the oldest copy."""
        return self._remove(next(iter(self._all.values())).topic, 0)

    def pop_before(self, before_ns: float) -> list[IncomingMessage]:
        """Remove and return the copies that arrived before a time."""
        removed = []
        while self._all and next(iter(self._all.values())).received_ns < before_ns:
            removed.append(self.pop_oldest())
        return removed

    def _remove(self, topic: str, index: int) -> IncomingMessage:
        digests, serials = self._by_topic[topic]
        message = self._all.pop(serials[index])
        del digests[index], serials[index]
        if not serials:
            del self._by_topic[topic]
        self.size_bytes -= message.size_bytes
        return message


class CopyMatcher:
    """The unpaired copies of one gateway."""

    def __init__(self) -> None:
        self.complete_since_ns: int | None = None
        """Since when every message of the broker that has not entered the mesh is held; None unless this gateway is a
        subscribed standby."""
        self._subscribed_ns = 0
        self._expected, self._echoes, self._held = _Copies(), _Copies(), _Copies()

    @property
    def expects_any(self) -> bool:
        """Whether another gateway has let in a message that this gateway has not received yet."""
        return len(self._expected) > 0

    def on_subscribed(self, now_ns: int) -> None:
        """Begin as a standby, whose new session has none of the messages that are expected so far."""
        self.forget_expected()
        self.complete_since_ns = self._subscribed_ns = now_ns

    def on_mesh_copy(self, message: Delivered, now_ns: int, *, is_echo: bool) -> None:
        """Pair a message of the mesh with a held message, or expect its copy from the broker."""
        topic, digest = message.topic, hash(message.payload)
        if self._held.take(topic, digest, with_earlier=not is_echo):
            return
        if is_echo or now_ns - self._subscribed_ns >= START_MS * MS:
            copies = self._echoes if is_echo else self._expected
            copies.add(IncomingMessage(topic, b"", 1, message.retained, 0, b"", now_ns), digest)
            if len(copies) > EXPECTED_MAX:
                copies.pop_oldest()

    def take_expected(self, message: IncomingMessage) -> bool:
        """Return whether the mesh already has a message of the broker, which is then no longer expected."""
        if not (self._expected or self._echoes):
            return False
        topic, digest = message.topic, hash(message.payload)
        is_standby = self.complete_since_ns is not None
        is_expected = self._expected.take(topic, digest, with_earlier=is_standby)
        return is_expected or self._echoes.take(topic, digest)

    def hold(self, message: IncomingMessage) -> None:
        """Keep a message of the broker that has not been seen in the mesh."""
        self._held.add(message, hash(message.payload))
        while len(self._held) > HELD_MAX or self._held.size_bytes > HELD_BYTES_MAX:
            self._held.pop_oldest()
            self._note_gap(message.received_ns)

    def drop_held(self, before_ns: int) -> None:
        """Drop the messages that arrived before a time, because the active gateway has dealt with them."""
        self._held.pop_before(before_ns)

    def expire(self, now_ns: int) -> None:
        """Stop expecting the copies that a standby should have received by now."""
        before_ns = now_ns - EXPECTED_MS * MS
        self._echoes.pop_before(before_ns)
        # Retained values also enter from queries, of which the standby gets no copy.
        if not all(each.retained for each in self._expected.pop_before(before_ns)):
            self._note_gap(now_ns)  # the two gateways are at different places in the stream

    def release(self) -> list[IncomingMessage]:
        """End as a standby, and return the held messages. Echoes are no longer expected."""
        self.complete_since_ns, self._echoes = None, _Copies()
        return self._held.pop_before(math.inf)

    def forget_expected(self) -> None:
        """Expect no copy of the messages that the mesh has had so far."""
        self._expected, self._echoes = _Copies(), _Copies()

    def _note_gap(self, now_ns: int) -> None:
        if self.complete_since_ns is not None:
            self.complete_since_ns = now_ns
