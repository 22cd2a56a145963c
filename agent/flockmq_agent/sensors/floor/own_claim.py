"""`OwnClaim`: turns the name in a robot's pose into a claim with a rank. This module does no I/O.

A robot that is cut off sees every target as free, so a new claim ranks behind any confirmed one. A claim is confirmed
once its robot has held it for a second while hearing other robots, or is at the target. Only the holder's rank ever
improves, so the holder stays while the robots move. If two confirmed claims meet after a split, the robot that has come
nearer wins.

The robot also withdraws its own claim when it is stopped or makes no progress (`claim_progress.py`). The others then
need no rule for that.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.local_topics import MODEL_CAUSE, OPERATOR_CAUSE, START_CAUSE
from flockmq_agent.contract.payloads.floor import CLAIM_DISTANCE_M_MAX, KINDS_MAX, Claim
from flockmq_agent.contract.payloads.resources import STOP_OFF
from flockmq_agent.fleet.stop_signal.permit import STOPPED, STOPPED_ALONE
from flockmq_agent.sensors.floor.claim_progress import PAUSE_S, Progress
from flockmq_agent.sensors.floor.pose_statements import Mistake
from flockmq_agent.world.floor.claims import RobotClaim, holders
from flockmq_agent.world.floor.object_names import object_named
from flockmq_agent.world.floor.own_pose import POSE_LIFETIME_NS
from flockmq_agent.world.floor.removable import is_person_or_robot
from flockmq_agent.world.views.aggregates import number_in

if TYPE_CHECKING:
    from flockmq_agent.sensors.floor.poses import PoseHistory
    from flockmq_agent.world.floor.objects import FloorObject
    from flockmq_agent.world.floor.own_pose import OwnPose
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.reducer import World

CONFIRMED: Final = 0
UNCONFIRMED: Final = 1
"""The best turn of a claim that is not yet `CONFIRMED`."""
CONFIRM_NS: Final = 1_000_000_000
"""How long a holder must hear other robots. When a link returns, the poses of all robots arrive within this time."""
BRIDGE_NS: Final = 2 * POSE_LIFETIME_NS
"""How long a claim outlasts its last good pose if a bad one follows. At one pose a second, the gap is 2 s."""
LEFT_BEHIND_S: Final = 3.0
"""How long a robot may wait for a `go` while others drive. One `go` reaches all robots sooner."""
REACH_M: Final = 0.8
"""The gap between a robot and its target across which it may work, with an arm and a pose error (an estimate)."""
RADIUS_M: Final = 0.2
"""The radius that is assumed for a robot without a body."""
TARGETS_MAX: Final = 16
"""Maximum recent targets whose progress is kept. A model that wavers does so among a few rows."""


class _Recent(NamedTuple):
    """A target that the robot's poses have lately claimed."""

    progress: Progress
    name: str
    named_s: float


class OwnClaim:
    """The claim of one robot.

    Attributes:
        stops: The reason for each cause of the robot's stop signal; empty or absent if the cause does not apply.
    """

    def __init__(self, device: str) -> None:
        self._device = device
        self.stops: dict[str, str] = {}
        self._previous: OwnPose | None = None
        self._bad_ns = -math.inf
        """When a pose was last refused, or has jumped."""
        self._clock_s = 0.0
        """The time for which the robot has had poses, except while all robots were stopped."""
        self._left_behind_s = 0.0
        self._name = ""
        self._refused = ""
        """The last name, if it was that of a person or a robot."""
        self._last: RobotClaim | None = None
        self._heard_since_ns = 0
        """Since when the robot has both held its claim and heard other robots."""
        self._recent: dict[str, _Recent] = {}
        """By object id, the least recent first."""
        self._kinds: tuple[str, ...] = ()

    def put_on_map(self, poses: PoseHistory, world: World, now_ns: int) -> OwnPose | None:
        """Give the world the robot's newest pose with its claim, and return that. Call this after each pose."""
        if (own := poses.own) is None:
            return None
        # The claim seldom changes. So the view of the map that decides it also serves the model.
        world.floor_state.set_own_pose(assumed := self._with_claim(own))
        self._update(own, poses.claimed, world, now_ns)
        if (own := self._with_claim(own)) != assumed:
            world.floor_state.set_own_pose(own)
        return own

    def _update(self, own: OwnPose, claimed: str, world: World, now_ns: int) -> None:
        """Decide the claim of a pose that names the object `claimed`."""
        elapsed_s, last = self._advance_clock(own, world, now_ns), self._last
        if own.problem:
            self._bad_ns = now_ns
        is_bridged = (
            last is not None
            and now_ns - self._bad_ns <= POSE_LIFETIME_NS
            and now_ns - last.at_ns <= BRIDGE_NS
        )
        if last and not (is_bridged or last.is_current(own.at_ns)):
            self._last = None
        # A model that was given a bad pose may stop or choose another target, which must not cost the robot its own.
        would_end = own.problem or claimed != self._name or self.stops.get(MODEL_CAUSE)
        if not (is_bridged and would_end):
            claim = None
            if claimed and not own.problem:
                claim = self._claim(claimed, own, world.floor(own.frame), elapsed_s, now_ns)
            self._name = claimed
            self._last = RobotClaim(claim, self._device, own.at_ns) if claim else None
        if self._last and self._has_jumped(own):
            self._bad_ns = now_ns
        self._previous = own

    def _with_claim(self, own: OwnPose) -> OwnPose:
        if self._last or self._kinds:
            claim = self._last.claim if self._last else None
            return own._replace(claim=claim, claimed_kinds=self._kinds)
        return own

    def problem(self) -> Mistake | None:
        """Return why a claim of the robot's recent poses is refused or has lapsed; None if there is no such claim."""
        if self._name and self._name == self._refused:
            why = "people and robots cannot be claimed, since `skip_taken` would hide them from other robots"
            return Mistake(f"its claim of {self._name} is ignored", why, "claim only targets")
        if self._name and self._left_behind_s >= LEFT_BEHIND_S:
            why = "it is stopped while other robots may drive"
            return Mistake(f"its claim of {self._name} has lapsed", why, "let the robot resume")
        for progress, name, _ in reversed(self._recent.values()):
            if progress.has_lapsed:
                return Mistake(
                    f"its claim of {name} has lapsed",
                    "it has made no progress, so other robots may take the target",
                    "check whether the robot is stuck, and whether it can reach the target",
                )
        return None

    def _advance_clock(self, own: OwnPose, world: World, now_ns: int) -> float:
        """Advance all timers to a pose, and return by how many seconds."""
        stop = self.stops.get(OPERATOR_CAUSE)
        if self._previous is None or stop == STOPPED:
            return 0.0
        elapsed_s = min(max(own.at_ns - self._previous.at_ns, 0), BRIDGE_NS) / 1e9
        if not (stop or self.stops.get(START_CAUSE)):
            self._left_behind_s = 0.0
        elif stop == STOPPED_ALONE or self._may_others_drive(world, own.frame, now_ns):
            self._left_behind_s += elapsed_s
        else:
            return 0.0  # all robots wait for a `go`
        self._clock_s += elapsed_s
        self._recent = {
            object_id: recent
            for object_id, recent in [*self._recent.items()][-TARGETS_MAX:]
            if self._clock_s - recent.named_s <= PAUSE_S
        }
        return elapsed_s

    def _may_others_drive(self, world: World, frame: str, now_ns: int) -> bool:
        return any(
            resources.stop_reasons.keys().isdisjoint((OPERATOR_CAUSE, START_CAUSE))
            for device in self._others(world.floor(frame), now_ns)
            if (resources := world.resources(device)) and resources.stop == STOP_OFF
        )

    def _others(self, floor: Floor, now_ns: int) -> dict[str, int]:
        """Return, for each other robot with a current pose, when that was measured."""
        return {
            robot.device: robot.scanned_ns
            for patch in floor.pose_patches
            if (robot := patch.observer)
            and robot.device != self._device
            and now_ns - robot.scanned_ns <= POSE_LIFETIME_NS
        }

    def _has_jumped(self, own: OwnPose) -> bool:
        previous = self._previous
        if previous is None or own.at_ns > previous.expires_ns:
            return False
        return previous._replace(jump=None).jump_to(own.at_ns, own.pose) is not None

    def _claim(
        self, name: str, own: OwnPose, floor: Floor, elapsed_s: float, now_ns: int
    ) -> Claim | None:
        """Return the claim of a pose that names an object; None while it has lapsed."""
        if self.stops.get(MODEL_CAUSE) or self._left_behind_s >= LEFT_BEHIND_S:
            return None
        object_id = self._look_up(name, floor)
        self._refused = name if _is_person_or_robot(object_id, floor) else ""
        if self._refused:
            return None
        target, progress = _find(object_id, floor), self._progress_to(object_id, name)
        if target and target.kind not in self._kinds:
            self._kinds = (*self._kinds, target.kind)[-KINDS_MAX:]
        rivals = [
            rival
            for rival in floor.claims
            if rival.claim.object == object_id
            and rival.device != self._device
            and rival.is_current(now_ns)
        ]
        if self._last and self._last.claim.object == object_id:
            claim = self._last.claim
        else:
            turn = max([UNCONFIRMED, *(rival.claim.turn + 1 for rival in rivals)])
            distance_m = math.dist(own.pose[:2], (target.x_m, target.y_m)) if target else math.inf
            claim = Claim(object_id, min(turn, COUNT_MAX), _rounded(distance_m))
            self._heard_since_ns = now_ns

        holder = holders([RobotClaim(claim, self._device, now_ns), *rivals], now_ns)[object_id]
        if holder != self._device:
            progress.wait()
            self._heard_since_ns = now_ns
            claim = replace(claim, turn=max(claim.turn, UNCONFIRMED))
        elif claim.turn != CONFIRMED and self._is_heard(floor, now_ns):
            claim = replace(claim, turn=CONFIRMED)
        if holder == self._device and target:
            place, reach_m = (target.x_m, target.y_m), _reach_m(target, floor)
            checked_m = progress.add(own.pose, place, reach_m, elapsed_s, self._clock_s)
            if checked_m is not None:
                turn = CONFIRMED if checked_m <= reach_m else claim.turn
                claim = Claim(object_id, turn, min(claim.distance_m, _rounded(checked_m)))
        return None if progress.is_paused(self._clock_s) else claim

    def _is_heard(self, floor: Floor, now_ns: int) -> bool:
        """Return whether the holder has been in touch with other robots for long enough to know of any rival."""
        if not (others := self._others(floor, now_ns)):
            self._heard_since_ns = now_ns
        return max(others.values(), default=0) >= self._heard_since_ns + CONFIRM_NS

    def _look_up(self, name: str, floor: Floor) -> str:
        """Return the id that a name stands for. If the target's id has changed, as in a merge, its claim follows."""
        object_id, last = object_named(name, floor, self._device), self._last
        if (
            last
            and last.claim.object != object_id
            and object_named(self._name, floor, self._device) == object_id
        ):
            self._last = last._replace(claim=replace(last.claim, object=object_id))
            if recent := self._recent.pop(last.claim.object, None):
                self._recent[object_id] = recent
        return object_id

    def _progress_to(self, object_id: str, name: str) -> Progress:
        """Return the progress towards a target. A robot that wavers between targets gets no fresh start."""
        recent = self._recent.pop(object_id, None)
        progress = recent.progress if recent else Progress()
        self._recent[object_id] = _Recent(progress, name, self._clock_s)
        return progress


def _find(object_id: str, floor: Floor) -> FloorObject | None:
    """Return what has an id, at the place where this robot steers for it."""
    if object_id in floor.landmarks:
        return floor.targets.of_landmark(object_id, *floor.landmarks[object_id]).object
    return floor.mapped(object_id)


def _is_person_or_robot(object_id: str, floor: Floor) -> bool:
    return any(lost.id == object_id for lost in floor.lost_robots) or any(
        is_person_or_robot(observed.track.kind, floor.bodies)
        for observed in floor.track_index.observed_tracks(object_id)
    )


def _reach_m(target: FloorObject, floor: Floor) -> float:
    """Return the distance between the centres at which the robot may work at a target, whose report may have a size."""
    radii_m = [
        number_in(observed.further_fields.get("radius_m")) or 0.0
        for observed in floor.track_index.observed_tracks(target.id)
        if observed.further_fields
    ]
    return (floor.own_radius_m or RADIUS_M) + REACH_M + max([0.0, *radii_m])


def _rounded(distance_m: float) -> float:
    return round(min(distance_m, CLAIM_DISTANCE_M_MAX), 2)
