"""Decides whether a robot may move. It does no I/O.

A *permit* comes only from a `go`, which gives it to the device at which it is sent. Any other device *requests* it with
a random id, and a device that holds a permit *grants* the request by repeating that id. So a grant proves that a permit
existed after the request, and no old message can start a robot. Both devices take part only while they have caught up
with all their neighbours, since a stop may still be on its way over any link.

A stop of the site and a restart end a permit. Losing all neighbours does not end a robot's. A freeze of under a minute
only *suspends* it, until the robot has any stop that it may have missed (`thaw.py`).

Any other device, such as a gateway, only keeps the permit for robots that reboot. It can hold one for a minute after a
`go`, or after it has heard a robot that has one. A grant does not renew that minute, or two gateways would keep their
permits for ever.

A robot may move while it has a permit, and all of these hold:

- It is not a new board: a `go` has been sent while it was present.
- No operator has stopped it alone.
- Its model has fresh inputs from the robot's own sensors.
- Its joystick, if it has one, has handed over. The agent enforces that, since it owns the joystick.

None of these keeps a device from granting requests. `drive_alone` lets a robot move after a start without a permit, so
that robot has none to grant.

The status, the dashboard and the agent's log all show the reasons that this module gives.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.local_topics import (
    JOYSTICK_CAUSE,
    MODEL_CAUSE,
    OPERATOR_CAUSE,
    START_CAUSE,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from flockmq_agent.contract.payloads.resources import Resources

KEPT_S: Final = 60.0
"""How long a device that is not a robot keeps its permit without a renewal. A Pi reboots in less time."""
FROZEN_S_MAX: Final = 60.0
"""The length of a freeze that ends a robot's permit. After longer ones, people may not expect the robot to move."""

STOPPED: Final = "an operator has stopped the swarm"
STOPPED_ALONE: Final = "an operator has stopped this robot alone"
CATCHING_UP: Final = "its stop is lifted, and it is checking that its neighbours have no newer one"
LIFTED: Final = "its stop is lifted, and it is waiting for a device with a permit to confirm that"
NEW_BOARD: Final = "it is new, and no `go` has been sent with it present"
STARTED: Final = "it has had no `go` since it started"
THAWED: Final = "it has had no `go` since its device was frozen"
SUSPENDED: Final = "its device was frozen, and is checking whether it has missed a stop"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"


def is_robot_with_permit(resources: Resources) -> bool:
    """Return whether a resources message comes from a robot that has a permit.

    A robot without one requests it, or else gives a reason other than those that a permit leaves in force. The
    exception is a robot that is still catching up, and is new, stopped alone or has `drive_alone`. It renews the minute
    of a device that is about to grant its request anyway.
    """
    reasons = resources.stop_reasons
    return (
        bool(resources.stop)
        and not resources.permit_request
        and reasons.get(START_CAUSE) in {None, NEW_BOARD}
        and reasons.get(OPERATOR_CAUSE) in {None, STOPPED_ALONE}
    )


class Permit:
    """What one device knows about the right to move.

    Args:
        new_id: Returns a random id.
        is_robot: Whether the device is a robot.
        is_new: The first value of that attribute.
        was_stopped: The first value of that attribute.

    Attributes:
        start: The id of the device's present start, by which a `go` lists it.
        is_held: Whether the device has a permit that is not suspended.
        is_suspended: Whether a freeze has suspended the robot's permit.
        request: The id of the device's open request; empty if it has none.
        is_new: Whether no `go` has listed this board yet.
        was_stopped: Whether the device has had a stop, and no permit since. Unlike a wait after a start, this blocks
            the joystick and `drive_alone`, since the `go` that has lifted the stop may be outdated.
        sensors: Why the model lacks a fresh input; empty if it has them all.
        awaits_joystick: Whether the agent has reported that its joystick has not handed over.
    """

    def __init__(
        self,
        new_id: Callable[[], str],
        *,
        is_robot: bool,
        is_new: bool = False,
        was_stopped: bool = False,
    ) -> None:
        self._new_id, self._is_robot = new_id, is_robot
        self.start = new_id()
        self.is_held = self.is_suspended = False
        self.request = ""
        self.is_new, self.was_stopped = is_new, was_stopped
        self.sensors = ""
        self.awaits_joystick = False
        self._has_site_stop = self._has_own_stop = self._is_caught_up = False
        self._is_listed = False
        """Whether a `go` for all the devices that it lists is waiting until this one has caught up."""
        self._drives_alone = False
        self._why_none = STARTED
        self._frozen_s = 0.0
        """The length of all freezes since the permit was suspended."""
        self._unrenewed_s = math.inf
        """The time since the last `go`, or since a robot with a permit was last heard."""

    def pass_time(self, elapsed_s: float) -> None:
        """Note that time has passed. Call this before any other method."""
        self._unrenewed_s += elapsed_s
        self.is_held &= self._may_hold

    def renew(self) -> None:
        """Let a device that is not a robot hold a permit for another minute. This gives it none."""
        self._unrenewed_s = 0.0

    def follow_stops(self, *, of_site: bool, own: bool) -> None:
        """Note whether a stop of the site is in force, and one of this device alone."""
        if (of_site, own) != (self._has_site_stop, self._has_own_stop):
            self.request = ""
        self._has_site_stop, self._has_own_stop = of_site, own
        self.was_stopped |= of_site or own
        if of_site:
            self.is_held = self.is_suspended = self._is_listed = self._drives_alone = False

    def on_go(self, present: Collection[str], sent_at: str) -> None:
        """Note a new `go`, after `follow_stops`. The arguments are the fields of its `Setting`."""
        if self.start not in present:
            return
        self.is_new = False
        if not self._has_site_stop:
            self.renew()
            self._is_listed |= not sent_at
            if sent_at == self.start:
                self._take()

    def on_own_stop_lifted_here(self) -> None:
        """Note that an operator at this very device has lifted the stop that was for it alone."""
        if self.is_held:
            self._take()

    def on_grant(self, request: str) -> None:
        """Note that a device with a permit has granted a request, which may be another device's or an earlier one."""
        if request and request == self.request:
            self._take()

    def on_freeze(self, frozen_s: float) -> None:
        """Suspend or end the permit, since the device may have missed a stop."""
        self._frozen_s = frozen_s + (self._frozen_s if self.is_suspended else 0.0)
        may_keep = self._is_robot and self._frozen_s < FROZEN_S_MAX
        self.is_suspended = may_keep and (self.is_held or self.is_suspended)
        self.start, self.request, self._why_none = self._new_id(), "", THAWED
        self.is_held = self._is_listed = self._drives_alone = False

    def on_thawed(self) -> None:
        """Note that the device has caught up after its freeze, or has found no neighbour."""
        if self.is_suspended:
            self.is_held, self.is_suspended = True, False

    def drive_alone(self) -> None:
        """Let the robot move without a permit, unless it is new or has had a stop."""
        self._drives_alone = not self.was_stopped

    def follow_links(self, *, is_caught_up: bool) -> None:
        """Note whether the device has caught up with all its present neighbours, and open or withdraw its request."""
        self._is_caught_up = is_caught_up
        if is_caught_up and self._is_listed:
            self._take()
        self.request = (self.request or self._new_id()) if is_caught_up and self.is_waiting else ""

    @property
    def is_waiting(self) -> bool:
        """Whether a grant would change anything."""
        ends_own_stop = self.was_stopped and not self._has_own_stop
        return not self._has_site_stop and (not self.is_held or ends_own_stop)

    @property
    def may_grant(self) -> bool:
        """Whether the device may grant the requests of others."""
        return self.is_held and self._is_caught_up

    @property
    def signal(self) -> dict[str, str]:
        """The reasons for which the device stops the robot, by cause."""
        signal = {}
        if self.was_stopped:
            signal[OPERATOR_CAUSE] = self._why_stopped()
        elif self.is_new:
            signal[START_CAUSE] = NEW_BOARD
        elif not (self.is_held or self._drives_alone):
            signal[START_CAUSE] = SUSPENDED if self.is_suspended else self._why_none
        return signal | ({MODEL_CAUSE: self.sensors} if self.sensors else {})

    @property
    def reasons(self) -> dict[str, str]:
        """All reasons for which the robot may not move, by cause."""
        return self.signal | ({JOYSTICK_CAUSE: AWAITS_JOYSTICK} if self.awaits_joystick else {})

    @property
    def _may_hold(self) -> bool:
        return self._is_robot or self._unrenewed_s < KEPT_S

    def _why_stopped(self) -> str:
        if self._has_site_stop:
            return STOPPED
        if self._has_own_stop:
            return STOPPED_ALONE
        return LIFTED if self._is_caught_up else CATCHING_UP

    def _take(self) -> None:
        self._is_listed = False
        if self._may_hold:
            self.is_held, self.is_suspended, self.request = True, False, ""
            self.was_stopped = self._has_own_stop
