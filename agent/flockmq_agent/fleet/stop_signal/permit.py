"""Decides whether a robot may move. It does no I/O.

A robot has a *permit* while all of these hold. Not knowing means no permit.

- It knows that no operator has stopped it. After its start, it knows that once it has caught up with a neighbour, or
  from a `go` at the robot itself. It keeps that knowledge until the next stop, even if it loses its neighbours.
- Its model has fresh inputs from the robot's own sensors.
- Its joystick, if it has one, has handed over. The agent enforces that, since it owns the joystick.

A stop applies as soon as it arrives. But a returning device may get an outdated `go` ahead of the next stop. So a `go`
from elsewhere counts only once the device has caught up over the links that may have brought it.

The status, the dashboard and the agent's log all show the reasons that this module gives.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.catch_up import ALONE, CAUGHT_UP
from flockmq_agent.contract.local_topics import (
    JOYSTICK_CAUSE,
    MODEL_CAUSE,
    OPERATOR_CAUSE,
    START_CAUSE,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

STOPPED: Final = "an operator has stopped the swarm"
UNINFORMED: Final = "it does not know yet whether the swarm is stopped"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"
RELAY_S: Final = 3.0
"""How long a `go` waits if it comes through a neighbour, from a device that has only just become reachable. That
neighbour may still be catching up. An estimate: 400 kB of waiting messages take that long at 1 Mbit/s."""


class Permit:
    """What one device knows about its robot's right to move.

    Args:
        operators: The first value of that attribute.
        drives_alone: Whether the robot may move after a start in which it has found no neighbour.

    Attributes:
        operators: STOPPED, UNINFORMED, or empty if the operators let the robot move.
        sensors: Why the model lacks a fresh input; empty if it has them all.
        awaits_joystick: Whether the agent has reported that its joystick has not handed over.
    """

    def __init__(self, operators: str = UNINFORMED, *, drives_alone: bool = False) -> None:
        self.operators = operators
        self.sensors = ""
        self.awaits_joystick = False
        self._drives_alone = drives_alone
        self._has_stop = False
        self._witnesses: set[str] = set()
        """The neighbours that may have a stop which follows the last `go`."""
        self._go_counts_s = math.inf
        """When that `go` counts without a witness."""

    @property
    def is_waiting(self) -> bool:
        """Whether the device has no stop, but cannot rely on that yet. Only then does `review` change anything."""
        return bool(self.operators) and not self._has_stop

    def follow_stops(self, *, is_stopped: bool) -> None:
        """Note whether the device has a stop in force."""
        self._has_stop = is_stopped
        if is_stopped:
            self.operators = STOPPED

    def on_own_go(self) -> None:
        """Note a `go` that an operator has sent at this device."""
        if self.is_waiting:
            self.operators = ""

    def on_go(self, links: Mapping[str, bool], reachable_s: float) -> None:
        """Note a `go` from another device.

        Args:
            links: By neighbour: whether this device has caught up with it.
            reachable_s: Since when that device has been reachable; minus infinity if it is a neighbour.
        """
        self._witnesses = {name for name, has_caught_up in links.items() if not has_caught_up}
        self._go_counts_s = math.inf if self._witnesses else reachable_s + RELAY_S

    def on_link(self, neighbour: str) -> None:
        """Note that a link has come up."""
        self._witnesses.add(neighbour)

    def review(
        self, catch_up: str, links: Mapping[str, bool], now_s: float, *, has_fleet: bool
    ) -> None:
        """End the wait if the device now knows enough. `links` is as for `on_go`."""
        if not self.is_waiting:
            return
        is_starting = self.operators == UNINFORMED
        if catch_up == ALONE:
            knows = not has_fleet or (is_starting and self._drives_alone)
        else:
            witnesses = [links[name] for name in self._witnesses if name in links]
            go_counts = all(witnesses) if witnesses else now_s >= self._go_counts_s
            knows = catch_up == CAUGHT_UP and (is_starting or go_counts)
        if knows:
            self.operators = ""

    @property
    def signal(self) -> dict[str, str]:
        """The reasons for which the device stops the robot, by cause."""
        cause = OPERATOR_CAUSE if self.operators == STOPPED else START_CAUSE
        reasons = {cause: self.operators, MODEL_CAUSE: self.sensors}
        return {cause: why for cause, why in reasons.items() if why}

    @property
    def reasons(self) -> dict[str, str]:
        """All reasons for which the robot has no permit, by cause. It may move if there are none."""
        return self.signal | ({JOYSTICK_CAUSE: AWAITS_JOYSTICK} if self.awaits_joystick else {})
