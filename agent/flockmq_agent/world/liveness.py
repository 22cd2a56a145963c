"""Phi accrual failure detector: decides which devices are alive, from heartbeats and broken links.

Theory of operation. Each device's heartbeats arrive at intervals with a certain mean and deviation. The longer the
current silence is by comparison, the less likely it is a mere delay. Phi is the negative logarithm of that likelihood,
and a device is alive until phi reaches the threshold. The time until then is the device's time-out.

    event                      time-out after the device's last heartbeat
    first heartbeat            as if heartbeats had come once a second, give or take a quarter
    the fleet grows            anticipates the longer heartbeat interval of the larger fleet
    heartbeat while alive      adapts to the interval
    heartbeat while dead       the device is alive again; the outage is not learnt as an interval
    a link to it broke         loses the acceptable pause until the next heartbeat
    it published `down`        ends at once, and heartbeats of that incarnation are ignored
    our event loop is late     is longer, because we process heartbeats late (Lifeguard's local health)
    our process was paused     does not count the pause

`now_ns` is monotonic. Heartbeats come every second, or every two or three seconds in a large fleet, since each device
processes the heartbeats of all others. Rarer heartbeats lengthen the time-out. A device that is wrongly suspected
returns with its next heartbeat.

Source: Hayashibara et al. 2004 with the parameters of Pekko's `PhiAccrualFailureDetector`, its logistic approximation
of the normal distribution, and memberlist's `awareness.go`.
"""

import math
from array import array
from typing import Final, NamedTuple

from flockmq_agent.contract.limits import HEALTH_MAX, LAG_TOLERATED_NS, PEERS_MAX
from flockmq_agent.world.views.view import View
from flockmq_broker.api.runtime import store_newest

THRESHOLD: Final = 8.0
"""The phi at which a device is suspected: one wrong suspicion in 10**8 silences of this length. Pekko's default."""
HEARTBEAT_MS: Final = 1_000
"""Assumed interval after a device's first heartbeat."""
PAUSE_MS: Final = 3_000
"""Acceptable silence beyond the mean interval. Pekko's default."""
DEVIATION_MS_MIN: Final = 100.0
"""Lower limit of the deviation, for very regular heartbeats. Pekko's default."""
HEARTBEATS_PER_S: Final = 16
"""Target rate of heartbeats from all other devices together. A higher rate would take 2 % of a small device's core (an
estimate), so the interval grows with the fleet."""
HEARTBEAT_S_MAX: Final = 3
"""Maximum heartbeat interval; equal to the lifetime of a heartbeat in the mesh."""
INTERVALS_MAX: Final = 1_000
"""Intervals remembered per device: 8 KB. Pekko's default."""

_MS: Final = 1_000_000
_US: Final = 1_000


def heartbeat_seconds(others: int) -> int:
    """Return the heartbeat interval, given the number of other devices."""
    return min(1 + others // HEARTBEATS_PER_S, HEARTBEAT_S_MAX)


def phi(elapsed_ms: float, mean_ms: float, deviation_ms: float) -> float:
    """Return -log10 of the likelihood that a silence is at least this long."""
    y = (elapsed_ms - mean_ms) / deviation_ms
    exponent = y * (1.5976 + 0.070566 * y * y)
    if exponent > 500:
        return math.inf  # e**-x / (1 + e**-x) is below the smallest float
    if exponent < -500:
        return 0.0
    tail = math.exp(-exponent)
    return -math.log10(tail / (1.0 + tail))


def _deviations_at(threshold: float) -> float:
    """Return how many standard deviations beyond the mean `phi` reaches `threshold`."""
    exponent = math.log(10.0**threshold - 1.0)
    y = 1.0
    for _ in range(40):  # Newton's method doubles the correct digits each time
        y -= (y * (1.5976 + 0.070566 * y * y) - exponent) / (1.5976 + 0.211698 * y * y)
    return y


_DEVIATIONS: Final = _deviations_at(THRESHOLD)


def patience_ms(mean_ms: float, deviation_ms: float) -> float:
    """Return the silence at which `phi` reaches the threshold. Comparing with it is cheaper than computing `phi`."""
    return mean_ms + deviation_ms * _DEVIATIONS


class PeerLiveness(NamedTuple):
    """A device's last heartbeat and its time-out."""

    incarnation: int
    """The device's incarnation, from its newest heartbeat."""
    heard_ns: int
    """When the newest heartbeat arrived, monotonic."""
    patience_ns: int
    """The heartbeat time-out, before it is extended for the lag of this device's event loop."""

    def is_alive(self, now_ns: int, factor: int) -> bool:
        """Return whether the silence is shorter than the time-out times `factor`."""
        return now_ns - self.heard_ns < self.patience_ns * factor


class _Intervals:
    """The last intervals between heartbeats in microseconds, with exact sums."""

    __slots__ = ("_at", "_sum", "_sum_of_squares", "_window")

    def __init__(self) -> None:
        self._window = array("q")
        self._at = 0
        self._sum = 0
        self._sum_of_squares = 0
        quarter_us = HEARTBEAT_MS * _US // 4
        self.add(HEARTBEAT_MS * _US - quarter_us)
        self.add(HEARTBEAT_MS * _US + quarter_us)

    def add(self, interval_us: int) -> None:
        if len(self._window) < INTERVALS_MAX:
            self._window.append(interval_us)
        else:
            oldest = self._window[self._at]
            self._window[self._at] = interval_us
            self._at = (self._at + 1) % INTERVALS_MAX
            self._sum -= oldest
            self._sum_of_squares -= oldest * oldest
        self._sum += interval_us
        self._sum_of_squares += interval_us * interval_us

    def mean_and_deviation_ms(self) -> tuple[float, float]:
        count = len(self._window)
        # count**2 times the variance is an integer, so there is no cancellation error.
        scaled = count * self._sum_of_squares - self._sum * self._sum
        deviation_ms = math.sqrt(scaled) / count / _US
        return self._sum / count / _US, max(deviation_ms, DEVIATION_MS_MIN)


class Liveness:
    """The failure detector for all other devices of the site."""

    __slots__ = ("_ended", "_intervals", "factor", "peers")

    def __init__(self) -> None:
        self.peers: View[str, PeerLiveness] = View()
        """All devices with a heartbeat that have not published `down`; at most `PEERS_MAX`."""
        self._intervals: dict[str, _Intervals] = {}
        self._ended: dict[str, int] = {}
        self.factor = 1
        """Multiplier of every time-out: 1, plus up to `HEALTH_MAX` if our event loop has recently been late."""

    def heartbeat(self, device: str, incarnation: int, now_ns: int) -> None:
        """Process a heartbeat."""
        if incarnation <= self._ended.get(device, -1):
            return  # sent before the device published `down`
        self._ended.pop(device, None)
        peer = self.peers.get(device)
        if peer is None:
            self._evict_if_full()
            intervals = self._intervals[device] = _Intervals()
        else:
            intervals = self._intervals[device]
            if peer.incarnation == incarnation and peer.is_alive(now_ns, self.factor):
                intervals.add((now_ns - peer.heard_ns) // _US)
        mean_ms, deviation_ms = self._expected_ms(intervals)
        patience_ns = int(patience_ms(mean_ms + PAUSE_MS, deviation_ms) * _MS)
        self.peers.set(device, PeerLiveness(incarnation, now_ns, patience_ns))

    def link_lost(self, device: str) -> None:
        """Expect the next heartbeat of `device` without delay, because a link to it broke, ours or another device's."""
        peer = self.peers.get(device)
        if peer is not None:
            mean_ms, deviation_ms = self._expected_ms(self._intervals[device])
            patience_ns = int(patience_ms(mean_ms, deviation_ms) * _MS)
            self.peers.set(device, peer._replace(patience_ns=patience_ns))

    def left(self, device: str, incarnation: int) -> None:
        """Forget `device`, which published `down` in this incarnation."""
        peer = self.peers.get(device)
        if peer is not None and peer.incarnation > incarnation:
            return
        self.forget(device)
        store_newest(self._ended, device, max(incarnation, self._ended.get(device, -1)), PEERS_MAX)

    def forget(self, device: str) -> None:
        """Forget `device`, until its next heartbeat."""
        self.peers.set(device, None)
        self._intervals.pop(device, None)

    def loop_lag(self, lag_ns: int) -> None:
        """Record how late our event loop ran a timer. Call this about once a second."""
        step = 1 if lag_ns > LAG_TOLERATED_NS else -1
        self.factor = min(max(self.factor + step, 1), 1 + HEALTH_MAX)

    def exclude_pause(self, lag_ns: int, now_ns: int) -> None:
        """Exclude the time for which our process was paused from the silence of other devices."""
        for device, peer in self.peers.frozen().items():
            heard_ns = min(peer.heard_ns + lag_ns, now_ns)
            self.peers.set(device, peer._replace(heard_ns=heard_ns))

    def alive(self, now_ns: int) -> tuple[str, ...]:
        """Return the devices that are alive, sorted."""
        factor = self.factor
        return tuple(
            sorted(
                name for name, peer in self.peers.frozen().items() if peer.is_alive(now_ns, factor)
            )
        )

    def phi(self, device: str, now_ns: int) -> float:
        """Return the suspicion level (phi) of a device's silence, allowing for `PAUSE_MS`; infinite if unknown."""
        peer = self.peers.get(device)
        if peer is None:
            return math.inf
        mean_ms, deviation_ms = self._expected_ms(self._intervals[device])
        return phi((now_ns - peer.heard_ns) / _MS, mean_ms + PAUSE_MS, deviation_ms)

    def _expected_ms(self, intervals: _Intervals) -> tuple[float, float]:
        """Return the mean and deviation of the next interval."""
        mean_ms, deviation_ms = intervals.mean_and_deviation_ms()
        return max(mean_ms, 1000.0 * heartbeat_seconds(len(self.peers))), deviation_ms

    def _evict_if_full(self) -> None:
        """Evict the device with the longest silence if the table is full."""
        if len(self.peers) >= PEERS_MAX:
            peers = self.peers.frozen()
            self.forget(min(peers, key=lambda device: (peers[device].heard_ns, device)))
