"""Leased messages: values that hold for a limited time, after which a fallback replaces them. Commands are such values.

A leased message names its remaining time and its fallback (`mesh/wire/expiry.py`). Every device keeps the newest one of
each topic. If it runs out before the next one arrives, the device gives the fallback to its own subscribers, and to no
other device. So each side of a partition is right by itself, whether the publisher has died or is merely cut off. A new
subscriber gets the value while it holds, and the fallback afterwards. Neither is marked as retained, or a broker that
bridges in would store it for ever.

The mesh subtracts the time that a message waits in a device, but cannot see the time that it waits in a stalled TCP
connection. So a lease also names its end on the publisher's monotonic clock. The least difference to this device's
clock, over all messages of the topic, is that of the quickest delivery, and converts the end to local time. A message
that arrives after its end is dropped. No wall clock is involved.

Assumes: one publisher for each topic, which repeats its message. On failure: a delay that all messages have from the
first one on is not noticed, and one that lasts for LATE_MS_MAX is taken for a step of the publisher's clock.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import Lease, read_lease, with_lease
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.events import DeliveryEvent
    from flockmq_broker.mesh.wire.bundle import Message

__all__ = ["Leases"]

LEASES_MAX: Final = 1_024
"""Topics with a lease: four commands for each of 256 devices, and 2 MB at most. The least recently renewed one goes."""
PAYLOAD_BYTES_MAX: Final = 2_048
"""A longer message is delivered, but holds no lease. This bounds the table's memory."""
DRIFT: Final = 0.001
"""How much slower another device's clock may run: twice what NTP may slew."""
LATE_MS_MAX: Final = 30_000
"""If all messages of a topic are late for this long, its publisher was suspended and its clock stood still. A stalled
link is closed long before."""
_RESERVED: Final = ("flock/", "mesh/", "$")
"""A fallback is published in this device's name, which must give a publisher no further rights."""


class _Held:
    """The newest leased message of one topic."""

    def __init__(self, publisher: tuple[str, int]) -> None:
        self.publisher = publisher
        """The publisher's device and incarnation, whose clock `offset_ms` refers to."""
        self.payload = self.fallback = b""
        self.ends_ms = 0
        self.offset_ms = float("inf")
        """This device's clock minus the publisher's, plus the quickest delivery."""
        self.heard_ms = 0
        self.late_since_ms: int | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.timer_ms = 0

    def local_end_ms(self, lease: Lease, made_ms: int, now_ms: int) -> int:
        """Return when a lease ends on this device's clock. `made_ms` is the time of publishing as the mesh knows it."""
        offset_ms = float(made_ms + lease.left_ms - lease.until_ms)
        if self.late_since_ms is not None and now_ms - self.late_since_ms > LATE_MS_MAX:
            self.offset_ms = offset_ms
        self.offset_ms = min(offset_ms, self.offset_ms + (now_ms - self.heard_ms) * DRIFT)
        ends_ms = lease.until_ms + int(self.offset_ms)
        if ends_ms > now_ms:
            self.late_since_ms = None
        elif self.late_since_ms is None:
            self.late_since_ms = now_ms
        self.heard_ms = now_ms
        return ends_ms

    def cancel_timer(self) -> None:
        """Stop waiting for the lease's end."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class Leases:
    """The leased topics that one device knows.

    Args:
        device: This device's id.
        fall_back: Delivers a payload on a topic to this device's subscribers only.
    """

    def __init__(self, device: str, fall_back: Callable[[str, bytes], None]) -> None:
        self._device = device
        self._fall_back = fall_back
        self._held: dict[str, _Held] = {}
        """By topic, the least recently renewed first."""

    def __contains__(self, topic: str) -> bool:
        return topic in self._held

    def hold_own(self, topic: str, payload: bytes, lease: Lease) -> None:
        """Hold a message that this device publishes."""
        self._renew(topic, self._held_of(topic, (self._device, 0)), payload, lease, lease.until_ms)

    def admit(self, event: DeliveryEvent) -> DeliveryEvent:
        """Hold the leased messages of another device's delivery, and return it without those that came too late."""
        if event.origin == self._device:
            return event
        late = [m for m in event.messages if m.properties and not self._admit(m, event)]
        if not late:
            return event
        return event._replace(messages=[m for m in event.messages if m not in late])

    def matching(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of what holds now on the leased topics that match a filter."""
        if not self._held:
            return []
        matches, now_ms = topic_matcher(topic_filter), _now_ms()
        return [
            (topic, held.payload if held.ends_ms > now_ms else held.fallback, 0)
            for topic, held in self._held.items()
            if matches(topic)
        ]

    def end_ns(self, topic: str) -> int:
        """Return when the newest lease of a topic ends or has ended, on the monotonic clock; 0 if there is none."""
        held = self._held.get(topic)
        return 0 if held is None else held.ends_ms * MS

    def properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of what holds now on a leased topic. A fallback has none: it does not expire."""
        held = self._held[topic]
        left_ms = held.ends_ms - _now_ms()
        return with_lease(Lease(left_ms, held.ends_ms, held.fallback)) if left_ms > 0 else b""

    def close(self) -> None:
        """Deliver no more fallbacks."""
        for held in self._held.values():
            held.cancel_timer()

    def _admit(self, message: Message, event: DeliveryEvent) -> bool:
        """Hold a message if it has a lease. Return False if that has ended."""
        lease, topic = read_lease(message.properties), message.topic
        if lease is None or message.qos or message.retained:
            return True
        if topic.startswith(_RESERVED) or len(message.payload) > PAYLOAD_BYTES_MAX:
            return True
        held, now_ms = self._held_of(topic, (event.origin, event.incarnation)), _now_ms()
        ends_ms = held.local_end_ms(lease, event.made_ns // MS, now_ms)
        if ends_ms <= now_ms:
            held.fallback = lease.fallback
            return False
        self._renew(topic, held, message.payload, lease, ends_ms)
        return True

    def _held_of(self, topic: str, publisher: tuple[str, int]) -> _Held:
        """Return the entry of a topic, which becomes the most recently renewed."""
        held = self._held.pop(topic) if topic in self._held else _Held(publisher)
        self._held[topic] = held
        if held.publisher != publisher:
            held.publisher, held.offset_ms = publisher, float("inf")
        if len(self._held) > LEASES_MAX:
            self._held.pop(next(iter(self._held))).cancel_timer()
        return held

    def _renew(self, topic: str, held: _Held, payload: bytes, lease: Lease, ends_ms: int) -> None:
        held.payload, held.fallback, held.ends_ms = payload, lease.fallback, ends_ms
        # A postponed timer is only set again when it fires, which is cheaper than with each message.
        if held.timer is None or ends_ms < held.timer_ms:
            self._set_timer(topic, held)

    def _set_timer(self, topic: str, held: _Held) -> None:
        held.cancel_timer()
        held.timer_ms, delay_s = held.ends_ms, max(1, held.ends_ms - _now_ms()) / 1000
        held.timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer, topic, held)

    def _on_timer(self, topic: str, held: _Held) -> None:
        held.timer = None
        if held.ends_ms > _now_ms():
            self._set_timer(topic, held)
        else:  # also after a leased fallback, which may have expired in a client's queue
            self._fall_back(topic, held.fallback)


def _now_ms() -> int:
    return time.monotonic_ns() // MS
