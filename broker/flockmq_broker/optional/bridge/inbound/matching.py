"""Pairs the messages that a gateway receives from the broker with those that it sees in the mesh.

A gateway that is not active gets each message twice: from the broker, and in the mesh from the active gateway. Either
copy may come first. MQTT gives a message no identity, so copies are paired by topic and payload, and equal messages are
counted. A copy from the mesh that waits for its partner is *expected*. A copy from the broker is *held*, and enters the
mesh if this gateway takes over before its partner has come. What the active gateway sends on a two-way topic also
returns from the broker, so it is expected as an echo.

Some copies never get a partner: a standby begins in the middle of the stream, and the active gateway may repeat a
message. A surplus held copy causes a repeat, but a surplus expected one would hide an equal message. So a standby errs
towards repeats:

- Both copies of a topic's messages come in the same order, so it discards the copies before a pair on its topic.
- After an expected copy has been paired, it expects no equal one for a while. Otherwise a surplus copy would be passed
  on from each message of a constant stream to the next.
- It keeps what it has taken for an echo. That message enters after all if the original turns out not to have been sent.

Known limit: if the broker's queue for a failed gateway has overflowed, a message that only this queue has may be taken
for the copy of a later, equal one. It is then lost without a report.

This module does no I/O. All times are on the monotonic clock.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from itertools import count
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.limits import MS
from flockmq_broker.optional.bridge.inbound.messages import IncomingMessage

if TYPE_CHECKING:
    from flockmq_broker.topics.delivered import Delivered

EXPECTED_MAX: Final = 20_000
"""Maximum expected copies, expected echoes and remembered pairs, at up to 300 bytes each: twenty times Mosquitto's
default queue. Beyond that, the oldest is forgotten, and its message may be repeated."""
EXPECTED_MS: Final = 5_000
"""How long a standby expects a copy. The value is an estimate."""
HELD_MAX: Final = 20_000
HELD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limits of the held messages: a silent takeover of 4 s at 5,000 messages a second. Beyond them, the oldest is dropped,
and is left to the session of the active gateway. The presumed echoes have the same limits."""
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

    @property
    def is_overfull(self) -> bool:
        """Whether the copies exceed the limits for held messages."""
        return len(self._all) > HELD_MAX or self.size_bytes > HELD_BYTES_MAX

    def add(self, message: IncomingMessage, digest: int) -> None:
        """Append a copy with the hash of its payload."""
        digests, serials = self._by_topic.setdefault(message.topic, (deque(), deque()))
        digests.append(digest)
        serials.append(next(self._serials))
        self._all[serials[-1]] = message
        self.size_bytes += message.size_bytes

    def take(
        self, topic: str, digest: int, *, with_earlier: bool = False
    ) -> IncomingMessage | None:
        """Remove and return the oldest equal copy, if any. `with_earlier` also removes those before it on its topic."""
        if topic not in self._by_topic or digest not in self._by_topic[topic][0]:
            return None
        index = self._by_topic[topic][0].index(digest)
        message = self._remove(topic, index)
        for _ in range(index if with_earlier else 0):
            self._remove(topic, 0)
        return message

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
        self._presumed_echoes = _Copies()
        """The messages of the broker that a standby has paired with expected echoes."""
        self._paired_ns: OrderedDict[int, int] = OrderedDict()
        """When an expected copy was last paired, by the hash of topic and payload; the oldest first."""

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
        may_be_surplus = self.complete_since_ns is not None and (
            now_ns - self._subscribed_ns < START_MS * MS
            or self.has_paired_equal(topic, message.payload, now_ns)
        )
        if is_echo or not may_be_surplus:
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
        if self._expected.take(topic, digest, with_earlier=is_standby):
            key = hash((topic, message.payload))
            store_newest(self._paired_ns, key, message.received_ns, EXPECTED_MAX)
            return True
        if not self._echoes.take(topic, digest):
            return False
        if is_standby:
            self._presumed_echoes.add(message, digest)
            while self._presumed_echoes.is_overfull:
                self._presumed_echoes.pop_oldest()
        return True

    def has_paired_equal(self, topic: str, payload: bytes, now_ns: int) -> bool:
        """Return whether an equal message has recently been paired with an expected copy."""
        paired_ns = self._paired_ns.get(hash((topic, payload)))
        return paired_ns is not None and now_ns - paired_ns < EXPECTED_MS * MS

    def take_presumed_echo(self, topic: str, payload: bytes) -> IncomingMessage | None:
        """Remove and return a message that was taken for the echo of this one, if there is any."""
        return self._presumed_echoes.take(topic, hash(payload)) if self._presumed_echoes else None

    def hold(self, message: IncomingMessage) -> None:
        """Keep a message of the broker that has not been seen in the mesh."""
        self._held.add(message, hash(message.payload))
        while self._held.is_overfull:
            self._held.pop_oldest()
            self._note_gap(message.received_ns)

    def drop_held(self, before_ns: int) -> None:
        """Drop the messages that arrived before a time, because the active gateway has dealt with them."""
        self._held.pop_before(before_ns)
        self._presumed_echoes.pop_before(before_ns)

    def expire(self, now_ns: int) -> None:
        """Stop expecting the copies that a standby should have received by now."""
        before_ns = now_ns - EXPECTED_MS * MS
        self._echoes.pop_before(before_ns)
        # Retained values also enter from queries, of which the standby gets no copy.
        if not all(copies.retained for copies in self._expected.pop_before(before_ns)):
            self._note_gap(now_ns)  # the two gateways are at different places in the stream

    def release(self) -> list[IncomingMessage]:
        """End as a standby, and return the held messages. Echoes are no longer expected."""
        self.complete_since_ns, self._echoes = None, _Copies()
        return self._held.pop_before(math.inf)

    def forget_surplus(self) -> None:
        """Stop expecting copies that the broker may have sent before this standby subscribed."""
        self._expected = _Copies()

    def forget_expected(self) -> None:
        """Expect no copy of the messages that the mesh has had so far."""
        self._expected, self._echoes, self._presumed_echoes = _Copies(), _Copies(), _Copies()

    def _note_gap(self, now_ns: int) -> None:
        if self.complete_since_ns is not None:
            self.complete_since_ns = now_ns
