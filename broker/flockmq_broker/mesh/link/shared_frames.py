"""Batches delay-tolerant bundles into shared frames, since each frame wakes a device, and costs airtime.

They stay in the link's outbox until the next tick, or until anything else is sent. On any link these are relayed
heartbeats and resources, and the samples of muted telemetry. Towards a leaf they are the samples of all muted topics,
and the devices' own bookkeeping on the lanes of which the leaf reads nothing. Users' messages never wait.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.ticks import TICK_NS, next_tick_ns
from flockmq_broker.mesh.link.link_role import UPLINK
from flockmq_broker.mesh.wire.bundle import (
    NORMAL_PRIORITY,
    RELIABLE,
    TELEMETRY_PRIORITY,
    URGENT_PRIORITY,
)
from flockmq_broker.mesh.wire.fanout import LIMITED_FANOUT, has_limited_fanout, mark_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.link.link_role import LinkRole
    from flockmq_broker.mesh.link.outbox import Outbox
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Message

HELD_BYTES_MAX: Final = 16_384
"""The size at which a batch is sent without waiting for the tick. 100 observers produce about this much per tick."""
_PERIODIC: Final = re.compile(r"flock/v1/[^/]+/(heartbeat|resources)/[^/]+")


def may_share_frame(stored: EncodedBundle, role: LinkRole, *, is_muted: bool) -> bool:
    """Return whether a bundle may be batched until the next tick. `is_muted`: the neighbour has muted its topics."""
    lane = stored.header.lane
    if role.received.use == UPLINK:
        return is_muted or (not role.received.awaited >> lane & 1 and is_bookkeeping(stored))
    if (
        lane != TELEMETRY_PRIORITY << 1 or not stored.messages
    ):  # own bundles are not decoded, and go at once
        return False
    return is_muted or are_periodic(stored.messages)


def are_periodic(messages: list[Message]) -> bool:
    """Return whether all messages are heartbeats or reports of resource usage."""
    return all(_PERIODIC.fullmatch(message.topic) for message in messages)


def is_heartbeat(message: Message) -> bool:
    """Return whether a message is a device's heartbeat."""
    return (match := _PERIODIC.fullmatch(message.topic)) is not None and match[1] == "heartbeat"


def is_bookkeeping(stored: EncodedBundle) -> bool:
    """Return whether a bundle has only events of tracked obstacles, telemetry, or retained values of devices."""
    header = stored.header
    priority = header.lane >> 1
    if priority == URGENT_PRIORITY:
        return mark_of(header) == LIMITED_FANOUT
    if priority == TELEMETRY_PRIORITY:
        return not has_limited_fanout(header)
    if priority != NORMAL_PRIORITY or not header.lane & RELIABLE or not stored.messages:
        return False
    return all(
        message.retained and message.topic.startswith("flock/v1/") for message in stored.messages
    )


class SharedFrame:
    """The delay-tolerant bundles that are batched into one frame for a neighbour."""

    __slots__ = ("_count", "_outbox", "_sent_ns", "due_ns")

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._count = self._sent_ns = 0
        self.due_ns: int | None = None
        """When the batched bundles are sent; None if there are none."""

    def add(self, stored: EncodedBundle, now_ns: int) -> int:
        """Queue a bundle, and batch it unless the link was idle for a tick. Return a new batch's send time, else 0."""
        self._outbox.add(stored)
        if self.due_ns is not None:
            self._count += 1
            return 0
        if now_ns - self._sent_ns >= TICK_NS:
            return 0
        due_ns = next_tick_ns(now_ns)
        self._count, self.due_ns = 1, due_ns
        return due_ns

    def holds_all(self) -> bool:
        """Return whether sending can wait: the outbox holds only batched bundles, and is below the size limit."""
        return self._outbox.count <= self._count and self._outbox.size_bytes < HELD_BYTES_MAX

    def release(self, now_ns: int) -> None:
        """End the current batch, because the tick has come or a frame is sent anyway."""
        self._count, self._sent_ns, self.due_ns = 0, now_ns, None


class AwaitedLanes:
    """The lanes that must not be batched because a leaf reads them. Each of `readers` says if a topic is read."""

    def __init__(self, readers: list[Callable[[str], bool]]) -> None:
        self._readers = readers
        self._topics: dict[int, str] = {}
        """For each lane that must not be batched: one topic on it that this device reads."""
        self.lanes = 0
        """A bit mask of the lanes on which the leaf reads a topic."""

    def hear(self, stored: EncodedBundle) -> bool:
        """Exempt a received bundle's lane from batching if this device reads the bundle. Return whether that is new."""
        lane = stored.header.lane
        if lane in self._topics or not is_bookkeeping(stored):
            return False
        for message in stored.messages or ():
            if self._is_read(message.topic):
                self._topics[lane] = message.topic
                self.lanes |= 1 << lane
                return True
        return False

    def forget_unread(self) -> bool:
        """Allow batching again on the lanes that this device no longer reads. Return whether there were any."""
        unread = [lane for lane, topic in self._topics.items() if not self._is_read(topic)]
        for lane in unread:
            del self._topics[lane]
            self.lanes &= ~(1 << lane)
        return bool(unread)

    def _is_read(self, topic: str) -> bool:
        for reads in self._readers:  # noqa: SIM110 - a generator costs more, for each message
            if reads(topic):
                return True
        return False
