"""Makes the reports in which a robot tells the fleet its pose, and its body as an object. This module does no I/O."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import SPEED_MPS_MAX, Track, TrackReport, kind_name
from flockmq_agent.world.floor.bodies import body_variance
from flockmq_agent.world.floor.own_pose import body_id

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.floor import BodyConfig
    from flockmq_agent.world.floor.own_pose import OwnPose

MOVING_MS: Final = 40
"""Minimum time between two reports, in which a robot moves a few centimetres."""
STANDING_MS: Final = 220
"""A report that would say the same is left out only if the next pose is due within this time of the last report: every
second of ten poses a second, with jitter. So more frequent poses never make the robot's body older."""
FIRST_PERIOD_MS: Final = 1_000
"""The period that is assumed until it has been measured: the longest that the manual recommends."""
PERIODS: Final = 8
"""Recent times between reports, of which the longest is the period."""
TTL_STEP_MS: Final = 500
"""Lifetimes are multiples of this, since the broker caches a placement for each lifetime."""
TTL_MS_MAX: Final = 10_000
"""The longest lifetime of a report, however patient a command is. It is that of a program's scans."""
VELOCITY_VARIANCE: Final = 0.25
"""How much a robot's velocity may change before its next report, 0.5 m/s, squared (an estimate)."""


class PoseReporter:
    """Makes the pose reports of one robot.

    Args:
        device: The robot's id.
        body: `body` of its `[floor]`.
    """

    def __init__(self, device: str, body: BodyConfig | None) -> None:
        self._id, self._body = body_id(device), body
        self._last: TrackReport | None = None
        self._measured_ns = 0
        """When the pose of the last report was measured."""
        self._published_ns = 0
        self._previous_ns = 0
        """When the pose before the newest was measured, reported or not."""
        self._periods_ms: deque[int] = deque(maxlen=PERIODS)

    def report(
        self, own: OwnPose, now_ns: int, fields: dict[str, float] | None = None
    ) -> TrackReport | None:
        """Return the report of a pose; None if none is due. A refused pose is withdrawn, and its body expires."""
        last, left_ms = self._last, (own.at_ns + own.lifetime_ns - now_ns) / 1e6
        next_ns, self._previous_ns = 2 * own.at_ns - self._previous_ns, own.at_ns
        has_pose = last is not None and last.pose is not None
        if left_ms < 0 or (own.problem and not has_pose):
            return None
        x, y, heading = own.pose
        pose = None if own.problem else (round(x, 2), round(y, 2), round(heading, 3))
        tracks = self._tracks(own)
        fields = fields or {}
        if last is not None and has_pose and pose:
            is_same = (pose, tracks, fields) == (last.pose, last.tracks, last.fields)
            can_wait = is_same and next_ns - self._measured_ns <= STANDING_MS * 1_000_000
            is_early = own.at_ns - self._measured_ns < MOVING_MS * 1_000_000
            if (can_wait or is_early) and own.claim == last.claim:
                return None
            # A pause that outlasts a report is an outage, and no period.
            if (elapsed_ms := (now_ns - self._published_ns) // 1_000_000) <= last.ttl_ms:
                self._periods_ms.append(max(elapsed_ms, STANDING_MS))
        self._measured_ns, self._published_ns = own.at_ns, now_ns
        self._last = TrackReport(
            frame=own.frame,
            ttl_ms=min((round(left_ms / TTL_STEP_MS) + 1) * TTL_STEP_MS, TTL_MS_MAX),
            period_ms=max(self._periods_ms, default=FIRST_PERIOD_MS),
            tracks=tracks,
            delay_ms=round(max(now_ns - own.at_ns, 0) / 1e6, 1),
            pose=pose,
            claim=own.claim,
            fields=fields,
        )
        return self._last

    def _tracks(self, own: OwnPose) -> tuple[Track, ...]:
        if self._body is None:
            return ()
        variance = body_variance(self._body.radius_m)
        vx, vy = (
            round(min(max(speed, -SPEED_MPS_MAX), SPEED_MPS_MAX), 2) for speed in own.velocity_mps
        )
        position = round(own.pose[0], 2), round(own.pose[1], 2)
        errors = variance, 0.0, variance, VELOCITY_VARIANCE
        before = own.jump and (round(own.jump.before[0], 2), round(own.jump.before[1], 2))
        return (
            Track(
                self._id, kind_name(self._body.kind), position, (vx, vy), errors, expected_at=before
            ),
        )
