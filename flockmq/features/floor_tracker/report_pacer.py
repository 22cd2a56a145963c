"""Decides when an observer sends a track report, and how long the report lives. This module does no I/O."""

from __future__ import annotations

import math
from collections import deque
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq.features.floor_tracker.own_track import DETECTION_OFF_M
from flockmq_agent.contract.payloads.floor import TrackReport
from flockmq_agent.world.floor.cautious import detected_place
from flockmq_agent.world.floor.geometry import signed_area_m2
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Coverage, Polygon, Track

REPORT_S: Final = 0.2
"""A report that would say nothing new is left out only if the next scan is due within this time of the last report.
So more frequent scans never make the evidence older."""
JITTER: Final = 0.05
"""The fraction of `REPORT_S` by which a scan may be early or late, so that ten scans a second give five reports."""
CHANGE_M: Final = 0.05
"""A track counts as changed if it is this far from where its last report predicts it."""
CHANGE_M2: Final = 1.0
"""A coverage counts as changed if it has shrunk by this area, in which a person could stand."""
TTL_MS: Final = 2_500
"""The least lifetime of a report."""
TTL_PERIODS: Final = 3
"""The lifetime of a slow observer's report, in periods: two reports in a row may be lost."""
TTL_STEP_MS: Final = 500
"""Lifetimes are multiples of this, since the broker caches a placement for each lifetime."""
HELD_MOVING_MS: Final = 250
"""Up to this age, held values come often enough to give velocities."""
HELD_VARIANCE: Final = 0.5
"""The least variance of older values, in m² and m²/s², so that current tracks outweigh them (an estimate)."""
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
        self._held_ms = 0.0
        """For how long the values of that scan had been held."""
        self._blind_ns: int | None = None
        """When the observer last said that it is blind; None if it has seen since."""
        self._periods_ms: deque[float] = deque(maxlen=PERIODS)
        self._scans_ns: deque[int] = deque(maxlen=PERIODS)
        """The times of the last scans. The longest time between two is when the next is due."""

    def report(
        self, scan: PlacedScan, tracks: tuple[Track, ...], now_ns: int
    ) -> TrackReport | None:
        """Return the report of a scan; None if readers can predict it from a recent one."""
        self._scans_ns.append(scan.at_ns)
        if self._last is not None:
            next_s = max(b - a for a, b in pairwise(self._scans_ns)) / 1e9
            elapsed_s = max(scan.at_ns - self._last_ns, 0) / 1e9
            if not (
                elapsed_s + next_s > REPORT_S * (1 + JITTER)
                or self._blind_ns is not None
                or _is_other_coverage(self._last.covers, scan.covers)
                or self._last.is_partial != scan.is_partial
                or _has_changed(self._last.tracks, tracks, elapsed_s)
            ):
                return None
            self._periods_ms.append(max(elapsed_s, REPORT_S) * 1_000)
        # Until its second scan, an observer may be as slow as its sensor's `ttl_ms` allows.
        period_ms = round(max(self._periods_ms, default=self._ttl_ms / TTL_PERIODS))
        ttl_ms = math.ceil(TTL_PERIODS * period_ms / TTL_STEP_MS) * TTL_STEP_MS
        pose = scan.pose
        self._last_ns, self._blind_ns = scan.at_ns, None
        self._last = TrackReport(
            frame=scan.frame,
            ttl_ms=min(max(TTL_MS, ttl_ms), self._ttl_ms),
            period_ms=min(period_ms, self._ttl_ms),
            tracks=tracks,
            delay_ms=min(round((now_ns - scan.at_ns) / 1e6, 1), self._ttl_ms),
            pose=pose and (round(pose[0], 2), round(pose[1], 2), round(pose[2], 3)),
            covers=scan.covers,
            kinds=() if scan.covers else scan.kinds,
            is_partial=scan.is_partial,
        )
        self._held_ms = scan.held_ms
        return _backdated(self._last, self._held_ms)

    def blind_report(self, frame: str, now_ns: int) -> TrackReport | None:
        """Return the report of an unusable scan; None if one was just sent.

        It is partial and covers nothing. It has the last usable scan's age and tracks until these expire, and after
        that no tracks, and the sensor's `ttl_ms` as its age. No reader can thus take it for a fresh, empty scan.
        """
        if self._blind_ns is not None and now_ns - self._blind_ns < REPORT_S * (1 - JITTER) * 1e9:
            return None
        self._blind_ns = now_ns
        last, age_ms = self._last, max(now_ns - self._last_ns, 0) // 1_000_000
        if last is not None and (left_ms := last.ttl_ms + last.delay_ms - age_ms) > 0:
            ttl_ms = math.ceil(left_ms / TTL_STEP_MS) * TTL_STEP_MS
            blind = replace(last, covers=None, is_partial=True, delay_ms=age_ms, ttl_ms=ttl_ms)
            return _backdated(blind, self._held_ms)
        ttl_ms = last.ttl_ms if last else self._ttl_ms
        return TrackReport(
            frame, ttl_ms, ttl_ms // TTL_PERIODS, delay_ms=self._ttl_ms, is_partial=True
        )


def _backdated(report: TrackReport, held_ms: float) -> TrackReport:
    """Return a report with the age of the values that its scan has repeated."""
    if held_ms <= 0:
        return report
    tracks = report.tracks
    if held_ms > HELD_MOVING_MS:
        tracks = tuple(map(_standing, tracks))
    delay_ms = min(round(report.delay_ms + held_ms, 1), TTL_MS_MAX)
    return replace(report, tracks=tracks, delay_ms=delay_ms)


def _standing(track: Track) -> Track:
    """Return a held track at its last detection. Readers would otherwise move it on for all of the report's age."""
    (x, y), (xx, xy, yy, vv) = detected_place(track), track.variance
    variance = max(xx, HELD_VARIANCE), xy, max(yy, HELD_VARIANCE), max(vv, HELD_VARIANCE)
    position = round(x, 2), round(y, 2)
    return replace(
        track, position=position, velocity=(0.0, 0.0), variance=variance, detected_at=None
    )


def _is_other_coverage(sent: Coverage | None, covers: Coverage | None) -> bool:
    """Return whether a coverage has begun, ended, changed its kinds or shrunk markedly."""
    if sent is None or covers is None or sent == covers:
        return sent != covers
    lost_m2 = _area_m2(sent.outline) - _area_m2(covers.outline)
    hidden_m2 = sum(map(_area_m2, covers.blind)) - sum(map(_area_m2, sent.blind))
    return sent.kinds != covers.kinds or max(lost_m2, hidden_m2) >= CHANGE_M2


def _area_m2(polygon: Polygon) -> float:
    return abs(signed_area_m2(polygon))


def _has_changed(sent: Sequence[Track], tracks: Sequence[Track], elapsed_s: float) -> bool:
    """Return whether tracks differ from what readers predict from the last report."""
    if len(sent) != len(tracks):
        return True
    for old, new in zip(sent, tracks, strict=True):
        (x, y), (vx, vy) = old.position, old.velocity
        if (old.object, old.state) != (new.object, new.state):
            return True
        if math.dist((x + vx * elapsed_s, y + vy * elapsed_s), new.position) > CHANGE_M:
            return True
        if (
            new.detected_at
            and math.dist(old.detected_at or new.position, new.detected_at) > DETECTION_OFF_M
        ):
            return True
    return False
