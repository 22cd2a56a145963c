"""Track fusion: combines the tracks that share an object id into one estimate.

Each track measures only its own observer's detections, so their errors are independent, and the best estimate is their
mean weighted by inverse covariance (Bar-Shalom, Li and Kirubarajan 2001, section 2.2). Tracks are first moved to a
common time along their own velocities, and are summed in a fixed order.

An id is a claim that any observer can make. Tracks that contradict each other are therefore not averaged, but split
into clusters. Every track ends within `AGREEMENT_MAX` of its cluster's estimate, by its own covariance, so a faulty
observer can add an object but cannot drag one away from those who see it. This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Point, Track

AGREEMENT_MAX: Final = 36.0
"""The squared Mahalanobis distance between a track and its object at which they are split: six standard deviations.
Honest observers in a crowd stay below it (measured)."""
VELOCITY_GAP_MPS: Final = 5.0
"""By how much a track's velocity may differ from its object's, beyond the track's own uncertainty."""
NEW_VELOCITY_WEIGHT: Final = 0.01
"""The weight of a new track's velocity, which is unknown rather than zero."""


class ObservedTrack(msgspec.Struct, frozen=True, gc=False):
    """A track, with the observer that reports it."""

    device: str
    sensor: str
    observer: str
    """The observer's name: `device` or `device/sensor`."""
    track: Track
    at_ns: int
    """When the observer made the scan, on this device's monotonic clock."""
    due_ns: int
    """By when the observer's next report is expected. After that, the track's position is no longer relied on."""
    jumped_from: tuple[tuple[int, Point], ...] = ()
    """The times and positions of recent detections that the track has left abruptly. The object may still be there."""
    further_fields: Mapping[str, object] | None = None
    """The custom fields of the agent's report or the robot's pose that the track represents, if any."""
    obstacle: str = ""
    """If the track represents an obstacle that an agent has reported, the obstacle's id as the agent wrote it."""

    def __hash__(self) -> int:
        """Leave out `further_fields`, which is a dictionary, so that a track is hashable whatever it carries."""
        return hash((self.observer, self.track, self.at_ns))


class Estimate(msgspec.Struct, frozen=True, gc=False):
    """The fused state of an object at one time."""

    x: float
    y: float
    vx: float
    vy: float
    covariance: tuple[float, float, float]
    velocity_variance: float


def fuse(observed_tracks: Sequence[ObservedTrack], at_ns: int) -> Estimate:
    """Return the weighted mean of one or more tracks, predicted for the time `at_ns`."""
    if len(observed_tracks) == 1:
        track, seconds = observed_tracks[0].track, (at_ns - observed_tracks[0].at_ns) / 1e9
        (x, y), (vx, vy), (xx, xy, yy, vv) = track.position, track.velocity, track.variance
        return Estimate(x + vx * seconds, y + vy * seconds, vx, vy, (xx, xy, yy), vv)
    # Sums of information matrices (inverse covariances), and of these times position and velocity.
    pxx = pxy = pyy = px = py = vxx = vxy = vyy = sum_vx = sum_vy = 0.0
    velocity_variance = math.inf
    for observed in observed_tracks:
        track = observed.track
        (x, y), (vx, vy), (xx, xy, yy, vv) = track.position, track.velocity, track.variance
        seconds = (at_ns - observed.at_ns) / 1e9
        x, y = x + vx * seconds, y + vy * seconds
        determinant = xx * yy - xy * xy
        a, b, c = yy / determinant, -xy / determinant, xx / determinant
        pxx, pxy, pyy = pxx + a, pxy + b, pyy + c
        px, py = px + a * x + b * y, py + b * x + c * y
        if track.state == "new":
            a, b, c = a * NEW_VELOCITY_WEIGHT, b * NEW_VELOCITY_WEIGHT, c * NEW_VELOCITY_WEIGHT
        vxx, vxy, vyy = vxx + a, vxy + b, vyy + c
        sum_vx, sum_vy = sum_vx + a * vx + b * vy, sum_vy + b * vx + c * vy
        # Observers share the object's manoeuvres, so more of them do not make its velocity more certain.
        if vv < velocity_variance:  # noqa: PLR1730 - `min` costs a call for each track
            velocity_variance = vv
    p, v = pxx * pyy - pxy * pxy, vxx * vyy - vxy * vxy
    return Estimate(
        (pyy * px - pxy * py) / p,
        (pxx * py - pxy * px) / p,
        (vyy * sum_vx - vxy * sum_vy) / v,
        (vxx * sum_vy - vxy * sum_vx) / v,
        (pyy / p, -pxy / p, pxx / p),
        velocity_variance,
    )


def clusters(
    observed_tracks: Sequence[ObservedTrack], at_ns: int
) -> list[tuple[Sequence[ObservedTrack], Estimate]]:
    """Split the tracks of one id into consistent groups with their estimates, those seen by most devices first."""
    estimate = fuse(observed_tracks, at_ns)
    if len(observed_tracks) == 1 or _agree(observed_tracks, estimate, at_ns):
        return [(observed_tracks, estimate)]
    groups: list[list[ObservedTrack]] = []
    for observed in observed_tracks:
        for group in groups:
            joined = [*group, observed]
            if _agree(joined, fuse(joined, at_ns), at_ns):
                group.append(observed)
                break
        else:
            groups.append([observed])
    groups.sort(key=lambda group: -len({observed.device for observed in group}))
    return [(group, fuse(group, at_ns)) for group in groups]


def _agree(observed_tracks: Sequence[ObservedTrack], estimate: Estimate, at_ns: int) -> bool:
    """Return whether every track is consistent with an estimate."""
    kind = observed_tracks[0].track.kind
    for observed in observed_tracks:
        track = observed.track
        (x, y), (vx, vy), (xx, xy, yy, vv) = track.position, track.velocity, track.variance
        seconds = (at_ns - observed.at_ns) / 1e9
        drift = vv * seconds * seconds
        xx, yy = xx + drift, yy + drift
        dx, dy = x + vx * seconds - estimate.x, y + vy * seconds - estimate.y
        dvx, dvy = vx - estimate.vx, vy - estimate.vy
        if (
            dx * dx * yy - 2 * dx * dy * xy + dy * dy * xx > AGREEMENT_MAX * (xx * yy - xy * xy)
            or dvx * dvx + dvy * dvy > VELOCITY_GAP_MPS * VELOCITY_GAP_MPS + AGREEMENT_MAX * vv
            or track.kind != kind
        ):
            return False
    return True
