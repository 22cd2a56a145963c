"""`OwnPose`: where this robot is at any moment, from the poses that it has given lately. This module does no I/O."""

from __future__ import annotations

import math
from bisect import bisect_right
from functools import lru_cache
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.world.floor.geometry import from_pose, to_pose

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Claim, Point, Pose

    _Sample = tuple[int, Pose]

POSE_LIFETIME_NS: Final = 1_500_000_000
"""For how long a pose is extrapolated and, by default, valid. At one pose a second, each may be half a second late."""
HISTORY_NS: Final = 5_000_000_000
"""For how long poses are kept, which is the greatest age of a scan."""
SLOT_NS: Final = 20_000_000
"""The pose history keeps only the last pose in each interval of this length, which bounds it and collapses bursts."""
BASELINE_NS: Final = 150_000_000
"""The least time over which a speed is measured, so that a jitter of some milliseconds hardly changes it."""
RARE_S: Final = 0.4
"""Poses that are further apart are continued from the first step on, since a robot gets far before a second one."""
ACCELERATION_MPS2_MAX: Final = 1.5
TURN_ACCELERATION_RADPS2_MAX: Final = 2.0
"""The greatest plausible angular acceleration. Exceeding it, or `ACCELERATION_MPS2_MAX`, is taken for a jump of the
localisation. Both are estimates for indoor robots."""
RATE_NOISE: Final = 0.3
"""By how many m/s or rad/s two measurements of a steady motion may differ (an estimate)."""
JUMP_M: Final = 0.5
JUMP_RAD: Final = 0.5
"""The largest correction of the heading that does not count as a jump of the localisation; `JUMP_M` is that of the
position. Both are estimates, and add to the unexpected motion that `SURPRISE_PER_S` allows."""
SURPRISE_PER_S: Final = 3.0
"""The most by which a robot's speed and turn rate differ from their last measurement, in m/s and rad/s."""
SUSPECT_NS: Final = 5_000_000_000
"""How long a pose is suspect after a jump of any size. A localisation that restarts converges sooner (an estimate)."""
UNDONE_NS: Final = 1_000_000_000
"""How long a pose is suspect after a jump back to the earlier one: tracks placed from the wrong pose last this long."""
BRAKING_NS: Final = 500_000_000
"""The braking distance as a time at full speed: a robot that brakes for a second travels as far as in this time."""
BODY_IDS_MAX: Final = 256
"""Maximum cached ids of bodies: those of a large fleet. Each row that shows a robot needs one."""
_time: Final = itemgetter(0)


@lru_cache(maxsize=BODY_IDS_MAX)
def body_id(device: str) -> str:
    """Return the object id of a device's body. It ranks as the oldest id, so observers adopt it."""
    return f"0-{short_hash(device)}"


class _Motion(NamedTuple):
    """A constant motion relative to the robot, which describes an arc, and the time over which it was measured."""

    velocity_mps: Point = (0.0, 0.0)
    """The velocity's forward and leftward components, relative to the robot."""
    turn_radps: float = 0.0
    seconds: float = 0.0


class Jump(NamedTuple):
    """A change of the pose that the robot cannot have driven. For a while, either pose may be the true one."""

    before: Pose
    """Where the robot would come to a stop if its pose before the jump was the correct one."""
    until_ns: int


class OwnPose(NamedTuple):
    """The newest pose of this robot, and the poses before it."""

    frame: str
    at_ns: int
    """When `pose` was measured."""
    pose: Pose
    earlier: tuple[_Sample, ...] = ()
    """The time and value of the poses before, the oldest first."""
    lifetime_ns: int = POSE_LIFETIME_NS
    problem: str = ""
    """Why the robot's newest reading was refused, which has ended this pose; empty if it was accepted."""
    jump: Jump | None = None
    motion: _Motion = _Motion()
    """The robot's velocity and turn rate at `at_ns`, measured from its recent poses. They only continue the pose,
    for over a second, so they follow only gentle changes."""
    velocity_mps: Point = (0.0, 0.0)
    """The velocity along the floor's x and y at `at_ns`: as the pose states it, or else estimated."""
    claim: Claim | None = None
    claimed_kinds: tuple[str, ...] = ()
    """The kinds of the objects that the robot has claimed since its device started."""

    @property
    def expires_ns(self) -> int:
        """The time after which the pose is invalid. It is in the past if the newest pose reading was refused."""
        return self.at_ns - 1 if self.problem else self.at_ns + self.lifetime_ns

    def followed_by(self, at_ns: int, pose: Pose) -> OwnPose:
        """Return this history with a newer pose appended. An expired history is dropped, as it shows no motion."""
        earlier = self.earlier[bisect_right(self.earlier, at_ns - HISTORY_NS, key=_time) :]
        if at_ns > self.expires_ns:
            earlier = ()
        elif at_ns // SLOT_NS != self.at_ns // SLOT_NS:
            earlier += ((self.at_ns, self.pose),)
        new = OwnPose(self.frame, at_ns, pose, earlier, self.lifetime_ns)
        return new._replace(motion=new._measured_motion())

    def moving_at(self, velocity_mps: Point, *, is_standing: bool) -> OwnPose:
        """Return this pose with a velocity. If the robot stands, the noise of its last positions is not continued."""
        is_noise = is_standing and self.motion.seconds < RARE_S
        motion = self.motion._replace(velocity_mps=(0.0, 0.0)) if is_noise else self.motion
        return self._replace(velocity_mps=velocity_mps, motion=motion)

    def jump_to(self, at_ns: int, pose: Pose) -> Jump | None:
        """Return the localisation jump that makes a newer pose suspect; None if there is none.

        Scans are still placed on the map with an expired pose. So after an expiry, any different pose counts as a jump.
        """
        open_jump = self.jump if self.is_suspect(at_ns) else None
        expected, surprise = self.at(at_ns), SURPRISE_PER_S * (at_ns - self.at_ns) / 1e9
        if at_ns > self.expires_ns:
            is_near, before = _is_near(pose, expected, 0), expected
        else:
            is_near = _is_near(pose, expected, surprise) or _is_near(pose, self.pose, surprise)
            before = self.at(self.at_ns + BRAKING_NS)
        if is_near:
            return open_jump
        before = open_jump.before if open_jump else before
        return Jump(before, at_ns + (UNDONE_NS if _is_near(pose, before, 0) else SUSPECT_NS))

    def is_suspect(self, at_ns: int) -> bool:
        """Return whether the pose has jumped so recently that it may be wrong."""
        return self.jump is not None and at_ns < self.jump.until_ns

    def is_reliable(self, at_ns: int) -> bool:
        """Return whether the pose is current, and has not jumped lately."""
        return at_ns <= self.expires_ns and not self.is_suspect(at_ns)

    def at(self, at_ns: int) -> Pose:
        """Return the pose at a time: interpolated, or extrapolated along an arc for at most `POSE_LIFETIME_NS`."""
        if at_ns >= self.at_ns:
            seconds = min(at_ns - self.at_ns, POSE_LIFETIME_NS) / 1e9
            return _moved(self.pose, self.motion, seconds)
        (start_ns, start), (end_ns, end) = self._around(at_ns)
        fraction = (at_ns - start_ns) / (end_ns - start_ns) if start_ns < end_ns else 0.0
        x, y = (a + fraction * (b - a) for a, b in zip(start[:2], end[:2], strict=True))
        turn = math.remainder(end[2] - start[2], math.tau)
        return x, y, math.remainder(start[2] + fraction * turn, math.tau)

    def gap_ns(self, at_ns: int) -> int:
        """Return how far a time is from the nearest measured pose. The error of `at` grows with it."""
        return min(abs(at_ns - each_ns) for each_ns, _ in self._around(at_ns))

    def _around(self, at_ns: int) -> tuple[_Sample, _Sample]:
        """Return the poses before and after a time; outside of the history, the nearest one twice."""
        earlier, newest = self.earlier, (self.at_ns, self.pose)
        if at_ns >= self.at_ns or not earlier:
            return newest, newest
        index = bisect_right(earlier, at_ns, key=_time)
        return earlier[index and index - 1], earlier[index] if index < len(earlier) else newest

    def _measured_motion(self) -> _Motion:
        """Return the latest motion; after an impossible acceleration, the slower of the last two motions."""
        middle = self._around(self.at_ns - BASELINE_NS)[0]
        last = _motion_between(middle, (self.at_ns, self.pose))
        before = _motion_between(self._around(middle[0] - BASELINE_NS)[0], middle)
        velocity, turn, seconds = last
        if math.dist(velocity, before.velocity_mps) > RATE_NOISE + ACCELERATION_MPS2_MAX * seconds:
            velocity = min(velocity, before.velocity_mps, key=lambda vector: math.hypot(*vector))
        if abs(turn - before.turn_radps) > RATE_NOISE + TURN_ACCELERATION_RADPS2_MAX * seconds:
            turn = min(turn, before.turn_radps, key=abs)
        return _Motion(velocity, turn, seconds)


def _is_near(pose: Pose, other: Pose, surprise: float) -> bool:
    turn = math.remainder(pose[2] - other[2], math.tau)
    return math.dist(pose[:2], other[:2]) <= JUMP_M + surprise and abs(turn) <= JUMP_RAD + surprise


def _motion_between(start: _Sample, end: _Sample) -> _Motion:
    """Return the motion that leads from one pose to another; none if they are too close in time to tell."""
    if end[0] - start[0] < BASELINE_NS:
        return _Motion()
    (x, y, heading), seconds = start[1], (end[0] - start[0]) / 1e9
    turn = math.remainder(end[1][2] - heading, math.tau)
    ahead_m, left_m = to_pose((x, y, heading + turn / 2), *end[1][:2])
    chord_s = seconds * _chord_fraction(turn)
    return _Motion((ahead_m / chord_s, left_m / chord_s), turn / seconds, seconds)


def _moved(pose: Pose, motion: _Motion, seconds: float) -> Pose:
    (x, y, heading), (ahead_mps, left_mps) = pose, motion.velocity_mps
    turn = motion.turn_radps * seconds
    chord_s = seconds * _chord_fraction(turn)
    x, y = from_pose((x, y, heading + turn / 2), ahead_mps * chord_s, left_mps * chord_s)
    return x, y, math.remainder(heading + turn, math.tau)


def _chord_fraction(turn_rad: float) -> float:
    """Return the length of an arc's chord as a fraction of the arc's."""
    half = turn_rad / 2
    return math.sin(half) / half if half else 1.0
