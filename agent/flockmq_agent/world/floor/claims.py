"""Claims: which robot holds an object that it names in its pose. This module does no I/O.

A claim travels in its robot's pose reports and lapses with them, so nobody has to release that of a lost robot. It
carries its rank, which only its own robot sets (`sensors/floor/own_claim.py`). So all devices with the same reports
choose the same holder, whatever their clocks and releases.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.world.floor.own_pose import POSE_LIFETIME_NS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Claim


class RobotClaim(NamedTuple):
    """A claim, its robot, and when the pose that names it was measured."""

    claim: Claim
    device: str
    at_ns: int

    def is_current(self, now_ns: int) -> bool:
        """Return whether the claim counts. It lasts no longer on a device whose commands accept older poses."""
        return now_ns <= self.at_ns + POSE_LIFETIME_NS


def holders(claims: Iterable[RobotClaim], now_ns: int) -> dict[str, str]:
    """Return, by object id, the robot that holds each claimed object: by turn, then by distance, then by name."""
    ranked = sorted(
        (claim.turn, claim.distance_m, robot.device, claim.object)
        for robot in claims
        if robot.is_current(now_ns)
        for claim in [robot.claim]
    )
    return {object_id: device for _, _, device, object_id in reversed(ranked)}
