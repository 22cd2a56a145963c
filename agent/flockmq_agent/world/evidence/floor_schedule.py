"""`FloorSchedule`: says when a decision that rests on the floor is made again. It does no I/O and reads no clock.

A robot's model decides once for each pose. Whatever else happens on the floor waits for the next pose if that is about
to come, and otherwise decides by itself: a relevant change (`floor_changes.py`) at once, and other near scans at up to
10 Hz. A timer keeps that rate on a device without poses, and on a robot whose poses are too rare for its motion.

A device and the replay of its recording follow the same schedule, and so run the model at the same moments.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.evidence.floor_changes import UNEXAMINED_MAX, FloorChanges
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.floor.index import Patch
    from flockmq_agent.world.reducer import World

FLOOR_PERIOD_NS: Final = 100_000_000
"""The interval between periodic decisions. They are needed because predicted positions change without any message."""
EARLY_NS: Final = FLOOR_PERIOD_NS // 2
"""The burst tolerance of the rate limit for scans. Without it, a scan that the network has delayed would keep the next
one from deciding."""
JITTER_NS: Final = 20_000_000
"""How long the periodic timer waits beyond its period, so that it does not decide just before a late scan arrives."""
RENEW_AHEAD_NS: Final = 2 * FLOOR_PERIOD_NS
"""If the last decision's scan will be too old within this time, a newer scan triggers a decision at once. The next
periodic decision may be a period away, and inference and delivery to the controller may take another."""
CHANGE_WAIT_NS: Final = 150_000_000
"""The longest that a relevant change waits for the next pose: the period of ten poses a second, and their jitter."""
SCAN_WAIT_NS: Final = 300_000_000
"""The longest that a scan without a relevant change waits for the next pose: the same for four poses a second."""
MOVING_PERIOD_NS: Final = 600_000_000
"""The longest period of poses at which a moving robot needs no decisions between them: two poses a second."""
PERIOD_NS_MAX: Final = 1_000_000_000
"""The longest period of poses that is waited for. A result is valid for about that long."""
LATE_NS_MAX: Final = 200_000_000
"""A pose is overdue after twice its period, or this long after it was expected if that is sooner. An estimate."""
STANDING_MPS: Final = 0.1
"""The speed, and the turn rate in rad/s, below which a robot stands. It is above the noise of a localisation."""
PERIODS: Final = 5
"""Recent times between poses, whose median is the period, so that one late pose does not change it."""


class FloorSchedule:
    """The schedule of one model or curve. All times are on one clock.

    Args:
        world: The device's world.
        pose_topic: The topic of the robot's own pose, whose messages the caller passes to `note_pose`.

    Attributes:
        changes: Detects the relevant changes.
        has_commands: Whether commands take the results. Their stopping distance assumes that a relevant change decides
            at once, and that decisions are at most FLOOR_PERIOD_NS apart, so neither waits for a pose.
    """

    def __init__(self, world: World, pose_topic: str = "") -> None:
        self._pose_topic = pose_topic
        self.changes, self._state = FloorChanges(world, RENEW_AHEAD_NS), world.floor_state
        self.has_commands = False
        self._decided_ns = self._received_ns = -2 * FLOOR_PERIOD_NS
        """When the last decision was made, and the last one that a message has caused."""
        self._slot_ns = 0
        """When the rate limit expects the next scan: the theoretical arrival time of a leaky bucket."""
        self._pose_ns: int | None = None
        self._periods_ns: deque[int] = deque(maxlen=PERIODS)
        self._period_ns = 0
        """The time between poses; 0 while it is unknown."""
        self._waiting_until_ns: float = math.inf
        """When a change that waits for a pose decides without it."""
        self._postponed: list[tuple[int, list[Patch | None]]] = []
        """Changes with their times of arrival. Whether they are relevant matters only if the next pose is late."""

    def decided(self, basis: FloorBasis) -> None:
        """Note the floor on which a decision has just been made."""
        self.changes.decided(basis.moments)
        self.note_attempt(basis.at_ns)

    def note_attempt(self, now_ns: int) -> None:
        """Restart the timer, since a decision has been made or asked for."""
        self._decided_ns, self._waiting_until_ns = now_ns, math.inf
        self._postponed.clear()

    def note_pose(self, now_ns: int) -> None:
        """Note the arrival of the robot's own pose, which always decides."""
        if self._pose_ns is not None and now_ns > self._pose_ns:
            self._periods_ns.append(min(now_ns - self._pose_ns, PERIOD_NS_MAX))
            self._period_ns = sorted(self._periods_ns)[(len(self._periods_ns) - 1) // 2]
        self._pose_ns = self._received_ns = now_ns

    def decides_after_messages(self, now_ns: int) -> bool:
        """Return whether the applied messages bring a change or a scan that decides now."""
        if self.waits_for_pose(now_ns):
            if changes := self.changes.take_unexamined():
                self._postponed.append((now_ns, changes))
                if len(self._postponed) > UNEXAMINED_MAX:
                    self._examine_postponed()
            return False
        has_changed = self.changes.take()
        has_scan, self.changes.has_scan = self.changes.has_scan, False
        if has_changed:
            decides = self.decides_after_change(now_ns)
        else:
            wait_ns = FLOOR_PERIOD_NS + JITTER_NS if self.has_commands else SCAN_WAIT_NS
            is_allowed = has_scan and now_ns >= self._slot_ns - EARLY_NS
            decides = is_allowed and not self._expects_pose(now_ns, wait_ns)
        if decides:
            self._slot_ns = min(max(self._slot_ns, now_ns), now_ns + EARLY_NS) + FLOOR_PERIOD_NS
            self._received_ns = now_ns
        return decides

    def decides_after_values(self, topics: Sequence[str], now_ns: int) -> bool:
        """Return whether new values of other inputs decide now. A reading does, and a count is like any change."""
        if self._pose_topic in topics:
            return False  # the pose decides, once the floor has taken it
        has_reading = any(classify(topic).name != "count" for topic in topics)
        return has_reading or self.decides_after_change(now_ns)

    def decides_after_change(self, now_ns: int) -> bool:
        """Return whether a relevant change decides now. Otherwise it waits for the next pose, but not for long."""
        if not self.waits_for_pose(now_ns):
            return True
        self._waiting_until_ns = min(self._waiting_until_ns, now_ns + CHANGE_WAIT_NS)
        return False

    def waits_for_pose(self, now_ns: int) -> bool:
        """Return whether the next pose is so near that no change or scan decides before it."""
        return not self.has_commands and self._expects_pose(now_ns, CHANGE_WAIT_NS)

    @property
    def due_ns(self) -> int:
        """When the timer decides, unless something else does first."""
        if self._postponed:
            self._examine_postponed()
        return self.earliest_due_ns

    @property
    def earliest_due_ns(self) -> int:
        """A lower bound of `due_ns`. It assumes that all postponed changes are relevant, and so examines none."""
        due_ns = max(self._decided_ns, self._received_ns + JITTER_NS) + FLOOR_PERIOD_NS
        if not self.has_commands and (self._period_ns <= MOVING_PERIOD_NS or self._stands()):
            due_ns = max(due_ns, self._overdue_ns())
        if self._postponed:
            due_ns = min(due_ns, self._postponed[0][0] + CHANGE_WAIT_NS)
        return int(min(due_ns, self._waiting_until_ns))

    def _examine_postponed(self) -> None:
        for at_ns, changes in self._postponed:
            if self.changes.has_relevant(changes):
                self._waiting_until_ns = min(self._waiting_until_ns, at_ns + CHANGE_WAIT_NS)
                break
        self._postponed.clear()
        self.changes.has_scan = False

    def _expects_pose(self, now_ns: int, within_ns: int) -> bool:
        if self._pose_ns is None or now_ns >= self._overdue_ns():
            return False
        return self._pose_ns + self._period_ns <= now_ns + within_ns

    def _overdue_ns(self) -> int:
        return (self._pose_ns or 0) + self._period_ns + min(self._period_ns, LATE_NS_MAX)

    def _stands(self) -> bool:
        own = self._state.own_pose
        return own is not None and (
            max(math.hypot(*own.velocity_mps), abs(own.motion.turn_radps)) < STANDING_MPS
        )
