"""Delay-based congestion control for one link: limits the data in flight, so that queues stay in the outbox.

Nothing can overtake data in a socket, a radio's queue or a busy neighbour, and TCP fills all of them. So a link keeps
only its delivery rate times (least round trip + QUEUE_MS) in flight, as in BBR (Cardwell et al., 2016). The answer to a
ping acknowledges all that was sent before it, which works with every release and through proxies.

- The window is the largest recent estimate, so jitter does not shrink it. After a pause it starts small again, since
  the radio may have become slower, and at least doubles with each round trip until a queue forms.
- The least round trip is the minimum over a few periods. A busy link drains once in each period, so that its own queue
  does not count. Periods are short while the window is at its minimum: the delay then has another cause, such as a
  longer path or a slow program, and yielding to it would starve the link.
- Light traffic is assumed to arrive, and causes no pings.
- A link that loses pings is not paced for a while, since each loss would stop it.

A neighbour that answers falsely changes only how fast it is sent to.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import CREDIT_BYTES, MS

QUEUE_MS: Final = 30
"""The queueing delay that a link may cause: a third of the time between two scans, and more than a busy turn takes."""
RATE_MIN_BYTES_PER_MS: Final = 160
"""The rate that gives the smallest window: four packets on a LAN, which TCP needs for a fast retransmit."""
START_BYTES_MAX: Final = 32 * 1024
"""Upper bound of the smallest window, for long round trips: about twice TCP's initial window (RFC 6928)."""
WINDOW_BYTES_MAX: Final = 2 * CREDIT_BYTES
"""The largest window. On a fast link, credit is the tighter limit."""
LIGHT_BYTES_PER_MS: Final = 32
"""The rate up to which data is assumed to arrive without a ping: a robot's input in a fleet of twelve (measured)."""
SLOW_BYTES_PER_MS: Final = 2_000
"""The rate below which a link is slow: at 16 Mbit/s, a congested queue makes publishers wait for over a second."""
ESTIMATE_MS: Final = 250
"""An estimate of a link's capacity stays valid for one to two times this long, plus a few round trips. That bridges the
pauses between a camera's pictures."""
PERIOD_MS: Final = 5_000
"""The interval at which a busy link is drained to measure its minimum round trip. BBR drains every 5 to 10 s."""
STARVED_PERIOD_MS: Final = 250
"""The interval for remeasuring the minimum round trip while the send window is smallest. An estimate, not measured."""
PERIOD_RTTS: Final = 50
"""The fewest round trips between two drains of a busy link, so that draining costs at most 2 % of the throughput."""
PERIODS: Final = 4
"""The number of measurement periods over which the minimum round trip is taken. One outage distorts two at most."""
PINGS_MAX: Final = 256
"""Unanswered pings that are remembered: enough for a round trip of almost four seconds."""
LOSSY_MS: Final = 10_000
"""How long a link is not paced after it has lost a ping. An estimate, not measured."""

_QUEUE_NS: Final = QUEUE_MS * MS


class _SentPing(NamedTuple):
    """An unanswered ping, and the state of the link when it was sent."""

    sent_ns: int
    sent_bytes: int
    delivered_bytes: int
    delivered_ns: int


class SendWindow:
    """Decides whether a link takes more data now, and when it needs a ping."""

    def __init__(self, now_ns: int, *, is_paced: bool) -> None:
        self.is_paced = is_paced
        """Whether the link has congestion control. Without it, as when delays reveal no queues, the window stays
        open."""
        self.is_limiting = is_paced
        """Whether the send window limits the link now. It does not on an unpaced link, or shortly after a lost ping."""
        self.sent_bytes = 0
        """Bytes sent since the link came up, without control records. The sender adds to it."""
        self.delivered_bytes = 0
        """How many of `sent_bytes` have left the link."""
        self.size_bytes = 0
        self.step_bytes = 0
        """The bytes between two pings, and the preferred length of a record: what the link carries in QUEUE_MS / 2."""
        self._delivered_ns = now_ns
        self._pings: deque[_SentPing] = deque()
        self._pinged_bytes = 0
        self._estimate_bytes = self._earlier_estimate_bytes = 0
        self._estimate_until_ns = 0
        self._least_rtts_ns: deque[int] = deque(maxlen=PERIODS)
        self.least_rtt_ns = 0
        self._period_ns = now_ns
        """When the current period for measuring the minimum round trip began."""
        self._drain_bytes = 0
        """The window stays closed until this much is delivered."""
        self._is_ping_due = False
        self._lossy_until_ns = 0
        self.fast_ns = 0
        """When an answer last showed that the link is not slow."""
        self._resize()

    def disable(self) -> None:
        """Keep the window open from now on."""
        self.is_paced = self.is_limiting = False

    def is_open(self) -> bool:
        """Return whether another record may be sent. That record may exceed the window."""
        delivered_bytes = self.delivered_bytes
        return (
            self.sent_bytes - delivered_bytes < self.size_bytes
            and delivered_bytes >= self._drain_bytes
        ) or not self.is_limiting

    def is_busy(self) -> bool:
        """Return whether the window is closed, or a ping is unanswered under more than light traffic."""
        is_loaded = self.sent_bytes - self.delivered_bytes >= RATE_MIN_BYTES_PER_MS * QUEUE_MS
        return self.is_limiting and ((is_loaded and bool(self._pings)) or not self.is_open())

    def is_slow(self) -> bool:
        """Return whether the neighbour has answered lately, and its link carries less than SLOW_BYTES_PER_MS."""
        is_measured = self.is_limiting and self._estimate_bytes + self._earlier_estimate_bytes > 0
        return is_measured and 2 * self.step_bytes < SLOW_BYTES_PER_MS * QUEUE_MS

    def ping_overdue_ns(self, at_ns: int) -> int:
        """Return how long before `at_ns` an empty link would have answered the oldest unanswered ping, or 0."""
        return max(at_ns - self._pings[0].sent_ns - self.least_rtt_ns, 0) if self._pings else 0

    def needs_ping(self) -> bool:
        """Return whether a ping must be sent before the next record."""
        return (
            self._is_ping_due or self.sent_bytes - self._pinged_bytes >= self.step_bytes
        ) and self.is_limiting

    def before_fragments(self) -> None:
        """Request a ping before a split record if the round trip is unmeasured, since the fragments would delay it."""
        if not (self._least_rtts_ns or self._pings):
            self._is_ping_due = True

    def advance(self, now_ns: int) -> None:
        """Count light traffic as delivered, and forget old estimates. Called before the window is used."""
        if not self._pings:
            light_bytes = (now_ns - self._delivered_ns) * LIGHT_BYTES_PER_MS // MS
            self.delivered_bytes = min(self.delivered_bytes + light_bytes, self.sent_bytes)
            self._pinged_bytes, self._delivered_ns = self.delivered_bytes, now_ns
        if now_ns >= self._estimate_until_ns:
            lasts_ns = ESTIMATE_MS * MS + 2 * self.least_rtt_ns
            is_recent = now_ns < self._estimate_until_ns + lasts_ns
            self._earlier_estimate_bytes = self._estimate_bytes if is_recent else 0
            self._estimate_bytes, self._estimate_until_ns = 0, now_ns + lasts_ns
            self.is_limiting = self.is_paced and now_ns >= self._lossy_until_ns
            self._resize()

    def on_ping(self, now_ns: int) -> None:
        """Record that a ping is sent at `now_ns`. Its answer will acknowledge all data that was sent before it."""
        self.advance(now_ns)
        if len(self._pings) >= PINGS_MAX:
            self._pings.pop()  # the answer to the new ping covers this one
        self._pings.append(
            _SentPing(now_ns, self.sent_bytes, self.delivered_bytes, self._delivered_ns)
        )
        self._pinged_bytes, self._is_ping_due = self.sent_bytes, False

    def on_pong(self, sent_ns: int, now_ns: int) -> None:
        """Count all that was sent before a ping as delivered, and adapt the window."""
        self.advance(now_ns)
        while self._pings and self._pings[0].sent_ns <= sent_ns:
            ping = self._pings.popleft()
            if self.delivered_bytes < self._drain_bytes <= ping.sent_bytes:
                self._is_ping_due = True  # this ping measures the empty link
            has_data = ping.sent_bytes > self.delivered_bytes
            self.delivered_bytes, self._delivered_ns = ping.sent_bytes, now_ns
            if ping.sent_ns == sent_ns:
                self._measure(ping, now_ns)
                return
            if has_data:  # a ping without data may have preceded the hello, and was ignored
                self._lossy_until_ns, self.is_limiting = now_ns + LOSSY_MS * MS, False

    def _measure(self, ping: _SentPing, now_ns: int) -> None:
        rtt_ns = max(now_ns - ping.sent_ns, 0)
        carried_bytes = ping.sent_bytes - ping.delivered_bytes
        self._update_least_rtt(rtt_ns, now_ns, is_busy=carried_bytes >= self.step_bytes)
        taken_ns = max(now_ns - ping.delivered_ns, 1)
        estimate_bytes = carried_bytes * (self.least_rtt_ns + _QUEUE_NS) // taken_ns
        if rtt_ns - self.least_rtt_ns < _QUEUE_NS // 2:
            estimate_bytes = max(estimate_bytes, 2 * carried_bytes)
        self._estimate_bytes = max(self._estimate_bytes, estimate_bytes)
        self._resize()
        if 2 * self.step_bytes >= SLOW_BYTES_PER_MS * QUEUE_MS:
            self.fast_ns = now_ns

    def _update_least_rtt(self, rtt_ns: int, now_ns: int, *, is_busy: bool) -> None:
        rtts_ns = self._least_rtts_ns
        is_starved = is_busy and self.size_bytes == self._smallest_bytes()
        period_ms = STARVED_PERIOD_MS if is_starved else PERIOD_MS
        period_ns = max(period_ms * MS, PERIOD_RTTS * self.least_rtt_ns)
        if rtts_ns and now_ns - self._period_ns < period_ns:
            rtts_ns[-1] = min(rtts_ns[-1], rtt_ns)
        else:
            rtts_ns.append(rtt_ns)
            self._period_ns = now_ns
            if is_busy:
                self._drain_bytes, self._is_ping_due = self.sent_bytes, True
        self.least_rtt_ns = min(rtts_ns)

    def _smallest_bytes(self) -> int:
        return min(RATE_MIN_BYTES_PER_MS * (self.least_rtt_ns + _QUEUE_NS) // MS, START_BYTES_MAX)

    def _resize(self) -> None:
        size_bytes = max(self._estimate_bytes, self._earlier_estimate_bytes, self._smallest_bytes())
        self.size_bytes = min(size_bytes, WINDOW_BYTES_MAX)
        queue_bytes = self.size_bytes * _QUEUE_NS // (self.least_rtt_ns + _QUEUE_NS)
        self.step_bytes = max(queue_bytes, RATE_MIN_BYTES_PER_MS * QUEUE_MS) // 2
