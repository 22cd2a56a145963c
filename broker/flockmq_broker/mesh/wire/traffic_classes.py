"""The classes of traffic to a neighbour, and the scheduler that divides a link among them.

The scheduler is deficit round robin (Shreedhar and Varghese, 1996), except that the first class with some of its
quantum left is always served. So a short burst goes strictly by priority, and under lasting load no class starves.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import TIMELY_LIFETIME_MS_MAX, TIMELY_MESSAGE_BYTES_MAX
from flockmq_broker.mesh.wire.bundle import RELIABLE

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

CONTROL: Final = 0
URGENT: Final = 1
TIMELY: Final = 2
"""The traffic class of short-lived bundles of normal priority, such as track reports and commands."""
URGENT_REPAIR: Final = 3
"""The traffic class of requested urgent bundles that the neighbour needs before it can deliver new obstacle events."""
REPAIR: Final = 4
"""The traffic class of the bundles that a neighbour has requested, except those that new obstacle events wait for."""
RECONCILIATION: Final = 5
"""Records that reconcile retained values."""
NORMAL: Final = 6
TIMELY_TELEMETRY: Final = 7
"""The traffic class of short-lived bundles below normal priority, such as readings and heartbeats."""
SURPLUS: Final = 8
"""The traffic class of best-effort bundles that may not overtake, such as pictures, while the neighbour is behind."""
LAGGING: Final = 9
"""The reliable streams that a slow link cannot keep up with."""
TELEMETRY: Final = 10
BULK: Final = 11
CLASSES: Final = 12

OVERTAKING: Final = frozenset((CONTROL, URGENT, TIMELY, TIMELY_TELEMETRY))
"""The classes that wait neither for the send window nor for the fragments of a long record."""
DROPPABLE: Final = frozenset((TIMELY, TIMELY_TELEMETRY, SURPLUS))
"""The classes that are dropped for a slow neighbour. They make no publisher wait."""
WITHOUT_CREDIT: Final = frozenset((TIMELY, TIMELY_TELEMETRY))
"""The classes that are also sent to a neighbour which grants no credit, because one of its own neighbours is slow."""

_BY_PRIORITY: Final = [CONTROL, URGENT, NORMAL, TELEMETRY, BULK]
_QUANTUM_BYTES: Final = [1024 * kib for kib in (32, 32, 16, 16, 16, 16, 4, 2, 2, 4, 2, 1)]
"""What each class may send in one round. The values are estimates, not measured."""


def is_timely_lifetime(lane: int, lifetime_ms: int) -> bool:
    """Return whether a best-effort lifetime marks flockmq's own short-lived data, such as a pose, and not a user's.

    A header has no spare field to tell them apart. But in every release, users' messages have normal priority and an
    MQTT expiry, which is in whole seconds, or 1 ms for an expiry of 0.
    """
    return 1 < lifetime_ms <= TIMELY_LIFETIME_MS_MAX and (
        lifetime_ms % 1_000 != 0 or _BY_PRIORITY[lane >> 1] != NORMAL
    )


def timely_lifetime_ms(lifetime_ms: int) -> int:
    """Return the lifetime for short-lived data of normal priority: 1 ms less if it would look like an MQTT expiry."""
    return lifetime_ms - 1 if lifetime_ms and lifetime_ms % 1_000 == 0 else lifetime_ms


def is_timely(header: Header) -> bool:
    """Return whether a bundle has flockmq's own small, short-lived messages, which are useful only while new."""
    return (
        is_timely_lifetime(header.lane, header.lifetime_ms)
        and not header.lane & RELIABLE
        and header.body_bytes <= header.messages * TIMELY_MESSAGE_BYTES_MAX
    )


def class_of(header: Header) -> int:
    """Return the class of a bundle for a neighbour that is not behind."""
    by_priority = _BY_PRIORITY[header.lane >> 1]
    if by_priority > URGENT and header.lifetime_ms and is_timely(header):
        return TIMELY if by_priority == NORMAL else TIMELY_TELEMETRY
    return by_priority


class Scheduler:
    """Chooses the class of the next record."""

    __slots__ = ("_left_bytes",)

    def __init__(self) -> None:
        self._left_bytes = _QUANTUM_BYTES.copy()

    def choose(self, ready: list[int]) -> int:
        """Return one of the classes that have something to send, which are given in rising order."""
        left_bytes = self._left_bytes
        for traffic_class in ready:
            if left_bytes[traffic_class] > 0:
                return traffic_class
        rounds = min(
            [
                -left_bytes[traffic_class] // _QUANTUM_BYTES[traffic_class] + 1
                for traffic_class in ready
            ]
        )
        for traffic_class, quantum_bytes in enumerate(_QUANTUM_BYTES):
            left_bytes[traffic_class] = min(
                left_bytes[traffic_class] + rounds * quantum_bytes, quantum_bytes
            )
        return self.choose(ready)

    def charge(self, traffic_class: int, size_bytes: int) -> None:
        """Charge a record's size to the quantum of its traffic class."""
        self._left_bytes[traffic_class] -= size_bytes

    def reset(self) -> None:
        """Restore the full byte allowance of each traffic class, because nothing is queued."""
        self._left_bytes = _QUANTUM_BYTES.copy()
