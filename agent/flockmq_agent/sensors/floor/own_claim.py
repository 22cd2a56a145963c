"""`OwnClaim`: turns the name in a robot's pose into a claim with a rank. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.payloads.floor import CLAIM_DISTANCE_M_MAX, Claim
from flockmq_agent.world.floor.claims import RobotClaim
from flockmq_agent.world.floor.object_names import object_named

if TYPE_CHECKING:
    from flockmq_agent.sensors.floor.poses import PoseHistory
    from flockmq_agent.world.floor.own_pose import OwnPose
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.reducer import World


class OwnClaim:
    """The claim of one robot. It keeps its rank while each pose names the same object, and none is overdue.

    Attributes:
        is_disabled: Whether the robot is stopped for a fault of its own. It then leaves its object to the others.
    """

    def __init__(self, device: str) -> None:
        self._device = device
        self.is_disabled = False
        self._last: RobotClaim | None = None

    def newest_pose(self, poses: PoseHistory, world: World, now_ns: int) -> OwnPose | None:
        """Return the robot's newest pose with its claim. Call this after each pose."""
        own = poses.own
        if own is None or own.problem or not poses.claimed or self.is_disabled:
            self._last = None
            return own
        return own._replace(claim=self._renew(poses.claimed, own, world.floor(own.frame), now_ns))

    def _renew(self, name: str, own: OwnPose, floor: Floor, now_ns: int) -> Claim:
        """Return the claim of a pose that names an object. A new one ranks behind all that this robot knows of."""
        object_id, last = object_named(name, floor, self._device), self._last
        if last is not None and last.claim.object == object_id and last.is_current(own.at_ns):
            claim = last.claim
        else:
            turns = [
                rival.claim.turn + 1
                for rival in floor.claims
                if rival.claim.object == object_id
                and rival.device != self._device
                and rival.is_current(now_ns)
            ]
            target = floor.mapped(object_id)
            distance_m = math.dist(own.pose[:2], (target.x_m, target.y_m)) if target else math.inf
            claim = Claim(
                object_id,
                min(max(turns, default=0), COUNT_MAX),
                round(min(distance_m, CLAIM_DISTANCE_M_MAX), 2),
            )
        self._last = RobotClaim(claim, self._device, own.at_ns)
        return claim
