"""Decides whether a robot may move. It does no I/O.

A *permit* comes only from a `go`, which gives it to the device at which it is sent. Any other device *requests* it with
a random id, and a device that holds a permit *grants* the request by repeating that id. So a grant proves that a permit
existed after the request, and no old message can start a robot. Both devices take part only while they have caught up
with all their neighbours, since a stop may still be on its way over any link.

A stop of the site, a restart and a long freeze end a permit. Losing all neighbours does not. A robot may move while it
has a permit, and all of these hold:

- It is not a new board: a `go` has been sent while it was present.
- No operator has stopped it alone.
- Its model has fresh inputs from the robot's own sensors.
- Its joystick, if it has one, has handed over. The agent enforces that, since it owns the joystick.

None of these keeps a device from granting requests. `drive_alone` lets a robot move after a start without a permit, so
that robot has none to grant.

The status, the dashboard and the agent's log all show the reasons that this module gives.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.local_topics import (
    JOYSTICK_CAUSE,
    MODEL_CAUSE,
    OPERATOR_CAUSE,
    START_CAUSE,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

STOPPED: Final = "an operator has stopped the swarm"
STOPPED_ALONE: Final = "an operator has stopped this robot alone"
CATCHING_UP: Final = "its stop is lifted, and it is checking that its neighbours have no newer one"
LIFTED: Final = "its stop is lifted, and it is waiting for a device with a permit to confirm that"
NEW_BOARD: Final = "it is new, and no `go` has been sent with it present"
STARTED: Final = "it has had no `go` since it started"
THAWED: Final = "it has had no `go` since its device was frozen"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"


class Permit:
    """What one device knows about the right to move.

    Args:
        new_id: Returns a random id.
        is_new: The first value of that attribute.
        was_stopped: The first value of that attribute.

    Attributes:
        start: The id of the device's present start, by which a `go` lists it.
        is_held: Whether the device has a permit.
        request: The id of the device's open request; empty if it has none.
        is_new: Whether no `go` has listed this board yet.
        was_stopped: Whether the device has had a stop, and no permit since. Unlike a wait after a start, this blocks
            the joystick and `drive_alone`, since the `go` that has lifted the stop may be outdated.
        sensors: Why the model lacks a fresh input; empty if it has them all.
        awaits_joystick: Whether the agent has reported that its joystick has not handed over.
    """

    def __init__(
        self, new_id: Callable[[], str], *, is_new: bool = False, was_stopped: bool = False
    ) -> None:
        self._new_id = new_id
        self.start = new_id()
        self.is_held = False
        self.request = ""
        self.is_new, self.was_stopped = is_new, was_stopped
        self.sensors = ""
        self.awaits_joystick = False
        self._has_site_stop = self._has_own_stop = self._is_caught_up = False
        self._is_listed = False
        """Whether a `go` for all the devices that it lists is waiting until this one has caught up."""
        self._drives_alone = False
        self._why_none = STARTED

    def follow_stops(self, *, of_site: bool, own: bool) -> None:
        """Note whether a stop of the site is in force, and one of this device alone."""
        if (of_site, own) != (self._has_site_stop, self._has_own_stop):
            self.request = ""
        self._has_site_stop, self._has_own_stop = of_site, own
        self.was_stopped |= of_site or own
        if of_site:
            self.is_held = self._is_listed = self._drives_alone = False

    def on_go(self, present: Collection[str], sent_at: str) -> None:
        """Note a new `go`, after `follow_stops`. The arguments are the fields of its `Setting`."""
        if self.start not in present:
            return
        self.is_new = False
        if not self._has_site_stop:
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

    def on_freeze(self) -> None:
        """Begin again as after a start, since the device may have missed a stop."""
        self.start, self.request, self._why_none = self._new_id(), "", THAWED
        self.is_held = self._is_listed = self._drives_alone = False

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
            signal[START_CAUSE] = self._why_none
        return signal | ({MODEL_CAUSE: self.sensors} if self.sensors else {})

    @property
    def reasons(self) -> dict[str, str]:
        """All reasons for which the robot may not move, by cause."""
        return self.signal | ({JOYSTICK_CAUSE: AWAITS_JOYSTICK} if self.awaits_joystick else {})

    def _why_stopped(self) -> str:
        if self._has_site_stop:
            return STOPPED
        if self._has_own_stop:
            return STOPPED_ALONE
        return LIFTED if self._is_caught_up else CATCHING_UP

    def _take(self) -> None:
        self.is_held, self._is_listed, self.request = True, False, ""
        self.was_stopped = self._has_own_stop
