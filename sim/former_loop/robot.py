"""A robot's true motion, and the log of what its model and its drive were told."""

from __future__ import annotations

import math
from bisect import bisect_right
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.geometry import to_pose
from sim.former_loop.clock import now_s
from sim.former_loop.settings import FULL_MPS, PAUSE_M, RESUME_M, speed_for

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.apps.hall.layout import Point, Pose
    from sim.former_loop.hall import Hall, Mover
    from sim.former_loop.plan import RobotPlan

__all__ = ["STEP_S", "ModelResult", "Order", "Robot"]

STEP_S: Final = 0.05
ACCELERATION_MPS2: Final = 1.5
BRAKING_MPS2: Final = 3.0
END_M: Final = 1.5
"""How far from the wall a robot turns."""


class Order(NamedTuple):
    """The speed that a drive was told."""

    speed_mps: float
    decided_s: float | None = None
    """When the input of the newest result that has reached the drive was filled."""


class ModelResult(NamedTuple):
    """A result of the model, with the objects in its input, relative to the robot."""

    decided_s: float
    speed_mps: float
    near: list[Point]


class Robot:
    """A robot that obeys. At each end of its lane it turns on the spot, at a rate in proportion to its order."""

    kind = "robot"

    def __init__(self, plan: RobotPlan, hall: Hall) -> None:
        self.plan, self.name = plan, plan.device
        self._lane_m = hall.walls.east - 2 * END_M
        self._turn_m = math.pi / plan.turn_rad_s * FULL_MPS
        """The distance that the wheels cover in a turn."""
        self._odometer_m = [plan.start_x - END_M]
        if not plan.heads_east:
            self._odometer_m = [2 * self._lane_m + self._turn_m - self._odometer_m[0]]
        self._rates: list[tuple[float, float]] = []
        """For each step: the speed over the ground, and the rate of turn."""
        self._wheels_mps = 0.0
        self.order = Order(FULL_MPS if plan.control == "rule" else 0.0)
        self.published_mps = 0.0
        """The command at the robot's own device."""
        self.fast_s = -math.inf
        """When that command was last above the fallback, however briefly."""
        self.result: ModelResult | None = None
        self.results_mps: dict[float, float] = {}
        """By `decided_s`: the speed of each result."""
        self.poses_s: list[float] = []
        """When the robot has told its device its pose."""

    @property
    def driven_m(self) -> float:
        """The distance that the wheels have covered."""
        return self._odometer_m[-1] - self._odometer_m[0]

    def step(self, *, is_connected: bool = True) -> None:
        """Decide the motion of the next step. A drive stops while it has no connection, as the manual demands."""
        change = (self.order.speed_mps if is_connected else 0.0) - self._wheels_mps
        self._wheels_mps += min(max(change, -BRAKING_MPS2 * STEP_S), ACCELERATION_MPS2 * STEP_S)
        self._odometer_m.append(self._odometer_m[-1] + self._wheels_mps * STEP_S)
        before, after = map(self._pose_after, self._odometer_m[-2:])
        self._rates.append((abs(after[0] - before[0]) / STEP_S, (after[2] - before[2]) / STEP_S))

    def follow_truth(self, things: Iterable[Mover | Robot]) -> None:
        """Take the order that the model or the rule would give if it knew where everybody is."""
        at_s, nearest_m = now_s(), math.inf
        pose = self.pose(at_s)
        for each in things:
            if each is not self and each.kind in self.plan.kinds:
                distance_m, inside_m = self.locate(pose, each.place(at_s))
                if inside_m >= 0:
                    nearest_m = min(nearest_m, distance_m)
        if self.plan.control == "rule":
            is_paused = nearest_m < (PAUSE_M if self.order.speed_mps else RESUME_M)
            self.order = Order(0.0 if is_paused else FULL_MPS)
        else:
            self.order = Order(speed_for(nearest_m))

    def note_result(self, decided_s: float, speed_mps: float, near: list[Point]) -> None:
        """Note the model's newest result."""
        self.result = ModelResult(decided_s, speed_mps, near)
        self.results_mps[decided_s] = speed_mps

    def follows_model(self, at_s: float) -> bool:
        """Return whether the command equals a recent result of the model."""
        return (
            self.result is not None
            and at_s - self.result.decided_s <= self.plan.age_max_s
            and abs(self.result.speed_mps - self.published_mps) < 1e-4
        )

    def locate(self, pose: Pose, point: Point) -> tuple[float, float]:
        """Return a point's distance, and how far it is inside the edges of the model's sector; negative if outside."""
        ahead, left = to_pose(pose, *point)
        distance_m = math.hypot(ahead, left)
        if self.plan.view_deg == 360:
            return distance_m, math.inf
        inside_rad = math.radians(self.plan.view_deg / 2) - abs(math.atan2(left, ahead))
        return distance_m, distance_m * math.sin(max(inside_rad, -math.pi / 2))

    def pose(self, at_s: float) -> Pose:
        """Return the true pose at a time, up to the end of the present step."""
        steps, last = max(at_s / STEP_S, 0), len(self._odometer_m) - 1
        before_m = self._odometer_m[min(int(steps), last)]
        after_m = self._odometer_m[min(int(steps) + 1, last)]
        x, y, heading = self._pose_after(before_m + steps % 1 * (after_m - before_m))
        return x, y, math.remainder(heading, math.tau)

    def place(self, at_s: float) -> Point:
        """Return the true position at a time."""
        return self.pose(at_s)[:2]

    def top_speed_mps(self, from_s: float, to_s: float, lever_m: float = 0.0) -> float:
        """Return the highest speed within a period, of a point that is fixed to the robot at this distance."""
        rates = self._rates[max(int(from_s / STEP_S), 0) : int(to_s / STEP_S) + 1] or [(0.0, 0.0)]
        speeds, turns = zip(*rates, strict=True)
        return float(max(speeds) + lever_m * max(turns))

    def pose_age_s(self, at_s: float) -> float:
        """Return the age of the newest pose that the device had at a time."""
        count = bisect_right(self.poses_s, at_s)
        return at_s - self.poses_s[count - 1] if count else math.inf

    def pose_error_m(self, at_s: float, lever_m: float) -> float:
        """Return how far the device may misplace a point at this distance, whether it holds or extrapolates a pose."""
        age_s = min(self.pose_age_s(at_s), at_s)
        measured_s = 2 * max(self.plan.pose_period_s, 0.2)  # a speed comes from the poses before
        return age_s * self.top_speed_mps(at_s - age_s - measured_s, at_s, lever_m)

    def _pose_after(self, odometer_m: float) -> Pose:
        legs, rest_m = divmod(odometer_m, self._lane_m + self._turn_m)
        along_m = min(rest_m, self._lane_m)
        x = END_M + (self._lane_m - along_m if legs % 2 else along_m)
        return x, self.plan.lane_y, math.pi * (legs + (rest_m - along_m) / self._turn_m)
