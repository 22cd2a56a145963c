"""`Headway`: gives up the places that a robot tries in vain to search, so that they do not trap it.

A floor plan does not know of a pond, a parked trailer or a sensor's blind spot. So the rule asks for no cause. A robot
makes headway while it searches new ground, or gets to where it has not been since it last did. That allows for detours,
and notices a robot that circles, dithers between places or pushes against a fence.

A place that is given up still counts as unsearched. Other robots may succeed, and this one tries again later.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.world.search.grid import Block

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.world.search.grid import Times

PATIENCE_S: Final = 20.0
"""How long a robot may make no headway. A slow one turns round and drives `STEP_M` in half that time."""
STEP_M: Final = 0.5
"""The side of the squares by which a robot's way is remembered. It is more than the noise of a pose."""
STEP_RAD: Final = 0.5
"""By how much a robot must turn to count as moving."""
STANDING_S: Final = 5.0
"""A robot that has moved by less than a step in this time is standing."""
VISITED_MAX: Final = 10_000
"""Maximum remembered squares: 5 km of a way over searched ground."""
RETRY_S: Final = 300.0
"""How long a place is first given up, since it may have been the robot that was stuck."""
RETRY_FACTOR: Final = 4
"""By how much each further failure at a place prolongs that, up to the time for which a search counts."""


class Headway:
    """The progress of one robot among the places of a grid.

    Attributes:
        retry_at_s: For each place, until when it is given up.
    """

    def __init__(self, places: Block, unsearched_s: float) -> None:
        self._places, self._pause_max_s = places, max(unsearched_s, RETRY_S)
        self.retry_at_s: Times = np.full((places.rows, places.columns), -np.inf)
        self._pauses_s: Times = np.full_like(self.retry_at_s, RETRY_S)
        self._visited: set[tuple[float, float]] = set()
        self._has_failed = False
        """Whether the robot has given up a place since it last searched new ground."""
        self._since_s = self._noted_s = self._moved_s = -math.inf
        self._moved_to: Pose = 0.0, 0.0, 0.0

    def note_new_ground(self) -> None:
        """Note that the robot's own scan has covered unsearched ground."""
        self._visited.clear()
        self._has_failed = False

    def note(
        self, pose: Pose, now_s: float, goal: tuple[int, int] | None, *, is_claimed: bool
    ) -> None:
        """Note where the robot is, and the place that it wants to search, if any.

        A robot that stands without a claim is taken to be parked.
        """
        turn = math.remainder(pose[2] - self._moved_to[2], math.tau)
        if math.dist(pose[:2], self._moved_to[:2]) > STEP_M or abs(turn) > STEP_RAD:
            self._moved_to, self._moved_s = pose, now_s
        is_trying = is_claimed or now_s - self._moved_s < STANDING_S
        has_paused, self._noted_s = now_s - self._noted_s > STANDING_S, now_s
        square = pose[0] // STEP_M, pose[1] // STEP_M
        if goal is None or not is_trying or len(self._visited) >= VISITED_MAX:
            self._visited.clear()
        elif has_paused or square not in self._visited:
            self._visited.add(square)
            self._since_s = now_s
        elif now_s - self._since_s >= PATIENCE_S:
            self._give_up(*goal, now_s)
            self._visited.clear()

    def _give_up(self, column: int, row: int, now_s: float) -> None:
        """Give up a place. After a failure before it, its neighbours go too, since the obstacle seems to be large."""
        block = Block(column - 1, row - 1, 3, 3) if self._has_failed else Block(column, row, 1, 1)
        self._has_failed = True
        if common := block.common(self._places):
            retry_at_s, pauses_s = (
                times_s[common.within(self._places)]
                for times_s in (self.retry_at_s, self._pauses_s)
            )
            is_new = retry_at_s <= now_s
            retry_at_s[is_new] = now_s + pauses_s[is_new]
            pauses_s[is_new] = np.minimum(pauses_s[is_new] * RETRY_FACTOR, self._pause_max_s)
