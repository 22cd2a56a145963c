"""Tracks one neighbour as a source of chunks: its bitmap, its speed, and whether to avoid it.

The request window adapts to the chunk latency. Repeated timeouts cause a back-off, because the fault may be temporary.
Corrupt data cannot be a transmission error, since every hop checks its frames, so its sender is avoided for ten
minutes. The time is passed in as `now_ns`.
"""

from __future__ import annotations

from flockmq_agent.models.limits import (
    ASK_CHUNKS_MAX,
    AVOID_MAX_NS,
    AVOID_NS,
    DECLINED_MAX,
    PATIENCE_FACTOR,
    PATIENCE_FIRST_NS,
    PATIENCE_MAX_NS,
    PATIENCE_MIN_NS,
    PAUSE_MAX_NS,
    PAUSE_NS,
    QUEUE_NS,
    REASK_FIRST_NS,
    REASK_NS,
    SEED_FACTOR,
    SERVICE_MIN_NS,
    STRIKES_MAX,
)

_WEIGHT = 4
"""Weight of past values in the smoothed times."""


class ChunkSource:
    """The state of one neighbour, or distant device, within one fetch."""

    __slots__ = (
        "_asked_ns",
        "_asked_times",
        "_avoided_times",
        "_declined",
        "_latency_ns",
        "_least_rtt_ns",
        "_service_ns",
        "_strikes",
        "avoided_until_ns",
        "awaiting_reply",
        "have",
        "have_sent",
        "have_sent_ns",
        "in_transit",
        "knows_file",
        "paused_until_ns",
        "window",
    )

    def __init__(self, now_ns: int) -> None:
        self.have = 0
        """The chunks that the neighbour claims to have, as a bitmap."""
        self.knows_file = False
        """Whether the neighbour knows this file."""
        self.have_sent = 0
        """The bitmap of this device's chunks that was last announced to the neighbour."""
        self.have_sent_ns = 0
        self.in_transit: dict[int, tuple[int, int]] = {}
        """For each requested chunk: when it was requested, and how many were then in transit."""
        self.window = 1
        self.awaiting_reply = False
        """Whether a query is awaiting its reply."""
        self._asked_ns = now_ns
        self.paused_until_ns = now_ns
        self.avoided_until_ns = now_ns
        self._service_ns = SERVICE_MIN_NS
        self._latency_ns: int | None = None
        self._least_rtt_ns: int | None = None
        """The shortest time from a query to its reply. A chunk's latency would include the time to transmit it."""
        self._strikes = self._declined = self._avoided_times = self._asked_times = 0

    def usable(self, now_ns: int) -> bool:
        """Return whether the neighbour may be used, that is, it is not being avoided."""
        return now_ns >= self.avoided_until_ns

    def cost_ns(self, everything: int, now_ns: int) -> int:
        """Estimate the time for the next chunk. It is inflated for a source with the whole file, to spread the load."""
        cost_ns = (len(self.in_transit) + 1) * max(self._service_ns, SERVICE_MIN_NS)
        if self.in_transit:
            oldest_ns = next(iter(self.in_transit.values()))[0]
            cost_ns = max(cost_ns, now_ns - oldest_ns)
        return cost_ns * SEED_FACTOR if self.have == everything else cost_ns

    def on_query(self, now_ns: int) -> None:
        """Record a query. A neighbour that does not know the file may learn of it, so it is queried again soon."""
        self.awaiting_reply = True
        self._asked_ns = now_ns
        self._asked_times += 1

    def on_reply(self, now_ns: int) -> None:
        """Record the reply to the last query."""
        self.awaiting_reply = False
        rtt_ns = now_ns - self._asked_ns
        self._least_rtt_ns = (
            rtt_ns if self._least_rtt_ns is None else min(self._least_rtt_ns, rtt_ns)
        )

    @property
    def due_ns(self) -> int:
        """When to poll the neighbour's bitmap, unless chunks are requested earlier."""
        if not self._asked_times:
            return self._asked_ns
        if self.knows_file:
            return self._asked_ns + REASK_NS
        return self._asked_ns + min(REASK_FIRST_NS << min(self._asked_times - 1, 16), REASK_NS)

    @property
    def timeout_ns(self) -> int:
        """The timeout for a chunk from this neighbour."""
        if self._latency_ns is None:
            return PATIENCE_FIRST_NS
        usual_ns = PATIENCE_FACTOR * self._latency_ns
        return min(max(usual_ns, PATIENCE_MIN_NS), PATIENCE_MAX_NS)

    @property
    def late_ns(self) -> int | None:
        """When the oldest chunk in transit is overdue."""
        if not self.in_transit:
            return None
        return next(iter(self.in_transit.values()))[0] + self.timeout_ns

    def on_chunk(self, index: int, now_ns: int) -> None:
        """Record a correct chunk."""
        self._strikes = self._declined = 0
        asked = self.in_transit.pop(index, None)
        if asked is None:
            return
        asked_ns, in_flight = asked
        latency_ns = now_ns - asked_ns
        past_ns = latency_ns if self._latency_ns is None else self._latency_ns
        self._latency_ns = past_ns + (latency_ns - past_ns) // _WEIGHT
        self._service_ns += (latency_ns // in_flight - self._service_ns) // _WEIGHT
        queued_ns = latency_ns - (self._least_rtt_ns or 0)
        if queued_ns <= QUEUE_NS:
            self.window = min(self.window + 1, ASK_CHUNKS_MAX)
        elif queued_ns > 2 * QUEUE_NS:
            self.window = max(1, self.window - 1)

    def on_declined(self, now_ns: int, *, is_advertised: bool) -> None:
        """Record a reply that declines all requested chunks.

        `is_advertised` is True if the neighbour's bitmap contains one of these chunks.
        """
        pause_ns = PAUSE_NS << min(self._declined, 16)
        self.paused_until_ns = now_ns + min(pause_ns, PAUSE_MAX_NS)
        self._declined += 1
        if is_advertised and self._declined >= DECLINED_MAX:
            self._avoid(now_ns)

    def add_strike(self, now_ns: int) -> None:
        """Record a time-out or a malformed message."""
        self._strikes += 1
        self.window = 1
        self._service_ns = max(self._service_ns, PATIENCE_MIN_NS)  # prefer others from now on
        if self._strikes >= STRIKES_MAX:
            self._avoid(now_ns)

    def on_wrong_bytes(self, now_ns: int) -> None:
        """Avoid the neighbour for the maximum time, because it sent corrupt data."""
        self.avoided_until_ns = now_ns + AVOID_MAX_NS

    def _avoid(self, now_ns: int) -> None:
        avoid_ns = AVOID_NS << min(self._avoided_times, 16)
        self.avoided_until_ns = now_ns + min(avoid_ns, AVOID_MAX_NS)
        self._avoided_times += 1
        self._strikes = self._declined = 0
