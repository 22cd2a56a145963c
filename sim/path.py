"""One direction of a link, with the frames on their way and the faults that affect them.

Linked devices have an ordered session, like MQTT over TCP: frames arrive in order or late, or the session ends. So a
path is a queue, and only its head is scheduled. A path may be blocked (nothing arrives, but nothing is lost yet),
clogged until some time, or trickle (a pause after each frame). Its capacity is limited like a socket buffer.

Paths through a third-party broker may also lose, repeat and reorder frames.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from random import Random

__all__ = ["Path", "PathConditions"]

CAPACITY_BYTES: Final = 1 << 20
"""Capacity of a healthy path, estimated as two Linux socket buffers at their default maximum."""
RETRANSMIT_MS: Final = 200
"""Linux's least retransmission time-out."""


@dataclass(slots=True)
class PathConditions:
    """The latency, capacity and faults of a path.

    Latency is a minimum plus an exponential part with the mean given here.
    """

    latency_min_ms: float = 1.0
    latency_more_ms: float = 2.0
    capacity_bytes: int = CAPACITY_BYTES
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """The probability that a frame is sent outside the queue, so that others may overtake it."""
    retransmit: float = 0.0
    """The probability that a frame's packet is lost below TCP. It is repeated after a time-out that doubles each time,
    and later frames wait behind it."""
    bytes_per_s: int = 0
    """The bandwidth; 0 for no limit. Frames queue for it, as far as the capacity goes."""


class Path:
    """The path from one device to one neighbour."""

    __slots__ = (
        "blocked",
        "clogged_until_ns",
        "conditions",
        "free_ns",
        "head_due",
        "in_flight_bytes",
        "losses",
        "queue",
        "random",
        "sent_bytes",
        "sent_frames",
        "session",
        "source",
        "starved",
        "target",
        "trickle_ns",
        "trickle_until_ns",
        "up",
    )

    def __init__(
        self, source: str, target: str, conditions: PathConditions, random: Random
    ) -> None:
        self.source = source
        self.target = target
        self.conditions = conditions
        self.random = random
        self.queue: deque[tuple[int, bytes]] = deque()
        """(arrival time, frame), in order."""
        self.in_flight_bytes = 0
        self.sent_bytes = self.sent_frames = 0
        """Totals since the start of the simulation."""
        self.losses = 0
        """The packets of this session that TCP had to repeat."""
        self.free_ns = 0
        """When all frames so far will have been transmitted."""
        self.session = 0
        self.up = False
        """Whether the source considers the link up."""
        self.blocked = False
        self.clogged_until_ns = 0
        self.trickle_until_ns = 0
        self.trickle_ns = 0
        """The pause after each frame, until `trickle_until_ns`."""
        self.starved = False
        """Whether the source found the path full, and waits for capacity."""
        self.head_due = False
        """Whether the arrival of the queue's head is scheduled."""

    def open(self, session: int) -> None:
        """Start a session. Frames of the previous one are lost."""
        self.up = True
        self.session = session
        self.queue.clear()
        self.in_flight_bytes = self.free_ns = self.losses = 0
        self.starved = False

    def transmit(self, frame: bytes, now_ns: int) -> int:
        """Occupy the path's bandwidth with a frame, and return when its last byte leaves."""
        if not (bytes_per_s := self.conditions.bytes_per_s):
            return now_ns
        self.free_ns = max(self.free_ns, now_ns) + len(frame) * 1_000 * MS // bytes_per_s
        return self.free_ns

    def delay_ns(self) -> int:
        """Draw the latency of the next frame."""
        conditions = self.conditions
        more_ms = conditions.latency_more_ms
        delay_ms = conditions.latency_min_ms
        if more_ms:
            delay_ms += self.random.expovariate(1.0 / more_ms)
        timeout_ms = RETRANSMIT_MS
        while conditions.retransmit and self.random.random() < conditions.retransmit:
            delay_ms, timeout_ms = delay_ms + timeout_ms, 2 * timeout_ms
            self.losses += 1
        return int(delay_ms * MS)

    def add(self, frame: bytes, at_ns: int) -> None:
        """Add a frame that arrives at this time, or after those before it."""
        if self.queue:
            at_ns = max(at_ns, self.queue[-1][0])
        self.queue.append((at_ns, frame))
        self.in_flight_bytes += len(frame)

    def take(self, now_ns: int) -> bytes:
        """Remove the frame that arrives now."""
        frame = self.queue.popleft()[1]
        if now_ns < self.trickle_until_ns:
            self.clogged_until_ns = max(self.clogged_until_ns, now_ns + self.trickle_ns)
        self.in_flight_bytes -= len(frame)
        return frame
