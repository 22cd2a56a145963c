"""Decides whether a robot may move. It does no I/O.

A robot has a *permit* while all of these hold. Not knowing means no permit.

- It knows that no operator has stopped it. A stop applies as soon as it arrives. The absence of stops counts only while
  the device's knowledge is current, since a returning device may get an outdated `go` ahead of the next stop. The robot
  then keeps its permit until the next stop, even if it loses its neighbours.
- Its model has fresh inputs from the robot's own sensors.
- Its joystick, if it has one, has handed over. The agent enforces that, since it owns the joystick.

The status, the dashboard and the agent's log all show the reasons that this module gives.
"""

from __future__ import annotations

from typing import Final

from flockmq_agent.contract.local_topics import (
    JOYSTICK_CAUSE,
    MODEL_CAUSE,
    OPERATOR_CAUSE,
    START_CAUSE,
)

STOPPED: Final = "an operator has stopped the swarm"
UNINFORMED: Final = "it does not know yet whether the swarm is stopped"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"


class Permit:
    """What one device knows about its robot's right to move.

    Attributes:
        operators: STOPPED, UNINFORMED, or empty if the operators let the robot move.
        sensors: Why the model lacks a fresh input; empty if it has them all.
        awaits_joystick: Whether the agent has reported that its joystick has not handed over.
    """

    def __init__(self, operators: str = UNINFORMED) -> None:
        self.operators = operators
        self.sensors = ""
        self.awaits_joystick = False

    def follow_stops(self, *, is_stopped: bool, is_current: bool) -> None:
        """Take into account whether the device has a stop in force, and whether that knowledge is current."""
        if is_stopped:
            self.operators = STOPPED
        elif is_current:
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
