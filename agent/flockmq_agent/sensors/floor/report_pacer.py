"""Decides when an observer sends a track report, and how long the report lives. This module does no I/O."""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import TrackReport

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.floor import Track
    from flockmq_agent.sensors.floor.scan_placer import PlacedScan

__all__ = ["ReportPacer"]

REPORT_S: Final = 0.2
"""A report that would say nothing new is left out, but never for longer than this."""
JITTER: Final = 0.1
"""The share of `REPORT_S` by which a scan may be early, so that five scans a second give five reports."""
NEWS_M: Final = 0.05
"""A track is news if it is this far from where its last report predicts it."""
TTL_MS: Final = 2_500
"""The least lifetime of a report."""
TTL_PERIODS: Final = 3
"""The lifetime of a slow observer's report, in periods: two reports in a row may be lost."""
TTL_STEP_MS: Final = 500
"""Lifetimes are multiples of this, since the broker caches a placement for each lifetime."""
PERIODS: Final = 8
"""Recent times between reports, of which the longest is the observer's period."""


class ReportPacer:
    """Makes the reports of one observer.

    Args:
        ttl_ms: The sensor's `ttl_ms`, which no report outlives.
    """

    def __init__(self, ttl_ms: int) -> None:
        self._ttl_ms = ttl_ms
        self._last: TrackReport | None = None
        self._last_ns = 0
        """The time of the last report's scan."""
        self._periods_ms: deque[float] = deque(maxlen=PERIODS)

    def report(
        self, scan: PlacedScan, tracks: tuple[Track, ...], now_ns: int
    ) -> TrackReport | None:
        """Return the report of a scan; None if readers can predict it from a recent one."""
        if self._last is not None:
            passed_s = max(scan.at_ns - self._last_ns, 0) / 1e9
            if not (
                passed_s >= REPORT_S * (1 - JITTER)
                or (self._last.covers is None) != (scan.covers is None)
                or self._last.is_partial != scan.is_partial
                or _is_news(self._last.tracks, tracks, passed_s)
            ):
                return None
            self._periods_ms.append(max(passed_s, REPORT_S) * 1_000)
        # Until its second scan, an observer may be as slow as its sensor's `ttl_ms` allows.
        period_ms = round(max(self._periods_ms, default=self._ttl_ms / TTL_PERIODS))
        ttl_ms = math.ceil(TTL_PERIODS * period_ms / TTL_STEP_MS) * TTL_STEP_MS
        pose = scan.pose
        self._last_ns = scan.at_ns
        self._last = TrackReport(
            frame=scan.frame,
            ttl_ms=min(max(TTL_MS, ttl_ms), self._ttl_ms),
            period_ms=min(period_ms, self._ttl_ms),
            tracks=tracks,
            delay_ms=min(round((now_ns - scan.at_ns) / 1e6, 1), self._ttl_ms),
            pose=pose and (round(pose[0], 2), round(pose[1], 2), round(pose[2], 3)),
            covers=scan.covers,
            is_partial=scan.is_partial,
        )
        return self._last

    def without_coverage(self, now_ns: int) -> TrackReport | None:
        """Return the last report without its coverage, for the rest of its lifetime; None if it had none or is over."""
        if self._last is None or self._last.covers is None:
            return None
        age_ms = (now_ns - self._last_ns) // 1_000_000
        left_ms = self._last.ttl_ms + self._last.delay_ms - age_ms
        ttl_ms = math.ceil(left_ms / TTL_STEP_MS) * TTL_STEP_MS
        self._last = replace(self._last, covers=None, delay_ms=age_ms, ttl_ms=ttl_ms)
        return self._last if ttl_ms > 0 else None


def _is_news(sent: Sequence[Track], tracks: Sequence[Track], passed_s: float) -> bool:
    """Return whether tracks differ from what readers predict from the last report."""
    if len(sent) != len(tracks):
        return True
    for old, new in zip(sent, tracks, strict=True):
        (x, y), (vx, vy) = old.position, old.velocity
        if (old.object, old.state) != (new.object, new.state):
            return True
        if math.dist((x + vx * passed_s, y + vy * passed_s), new.position) > NEWS_M:
            return True
    return False
