"""Decides which commands reach the motors, and when the rover stops. It does no I/O and reads no clock."""

from __future__ import annotations

import math
from typing import Any, Final, Literal, NamedTuple

AUTOPILOT_CAUSES: Final = "model", "start"
"""The causes that block only the model's commands. The joystick still works."""
CHECK_S: Final = 0.05
"""The shortest pause of the motor thread. It stops the rover this long before a timeout."""
FROZEN: Final[dict[str, object]] = {
    "unknown": "its device no longer repeats the stop signal; if this lasts, restart the device and the agent"
}
"""Takes the place of reasons that have expired."""
TOO_OLD: Final = (
    "the agent's last command comes from an inference result that is too old; call `drive` right after reading each "
    "result, and `stop` before slow work"
)
NO_COMMAND: Final = (
    "the agent gives no command for the inference results; call `drive` or `stop` for each result"
)
NO_RESULTS: Final = "inference results are no longer arriving"
NOT_FINITE: Final = "a command contains NaN, infinity or None"
HANGING: Final = "a sensor read is hanging"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"
EXITING: Final = "the agent is exiting"


class Command(NamedTuple):
    """The arguments for the rover's `drive`, and when their result arrived or the joystick gave them."""

    values: tuple[Any, ...] = ()
    source: Literal["model", "joystick", "method"] = "model"
    """With `method`, a method of the hardware that `act` has called drives the motors itself."""
    at_s: float = -math.inf
    lasts_s: float = 0
    flaw: str = ""
    """Why the command stops the rover instead of moving it."""
    is_withdrawn: bool = False
    is_withdrawn_by_agent: bool = False


class State(NamedTuple):
    """What the motors do, as the agent reports it."""

    follows: str = "nothing"
    why: str = ""
    fault: bool = False


BY_MODEL: Final = State("model")
BY_HAND: Final = State("joystick")


class Situation(NamedTuple):
    """All that a decision depends on. Times are monotonic seconds."""

    now_s: float
    timeout_s: float
    reasons: dict[str, object]
    """The device's reasons for a stop, by cause, or what takes their place."""
    is_deaf: bool
    """Whether the agent cannot hear its device."""
    command: Command
    oldest_read_s: float
    """When the oldest running sensor read began."""
    result_at_s: float
    unanswered_since_s: float
    """When the first result arrived after which the agent has given no command."""
    released_at_s: float
    """When the device last stopped blocking the model's commands."""
    method_ends_at_s: float
    """When the `act` whose method has driven returned, or by when it must."""
    awaits_joystick: bool
    is_disturbed: bool
    """Whether another method of the hardware may have started the motors since the last `stop`."""
    is_exiting: bool

    @property
    def too_old_s(self) -> float:
        """The time before which anything will have timed out by the next check."""
        return self.now_s + CHECK_S - self.timeout_s

    @property
    def expires_at_s(self) -> float:
        """When the command must be stopped. A method may drive while its `act` runs and results arrive."""
        at_s = self.command.at_s
        if self.command.source == "method":
            at_s = min(self.method_ends_at_s, self.result_at_s)
        return at_s + self.command.lasts_s - CHECK_S


class Decision(NamedTuple):
    """The call that the hardware gets, and what holds after it."""

    command: Command
    call: Literal["drive", "stop", ""] = ""
    is_moving: bool = False
    reason: str = ""
    """Why the rover must stop, unless it is the agent's own wish."""
    state: State = State()


def decide(situation: Situation, last: Decision) -> Decision:
    """Return what the motors must do, after they have carried out the last decision."""
    command = situation.command
    is_new = command is not last.command
    is_moving = last.is_moving or (is_new and command.source == "method")
    reason = _why_stop(situation, is_moving=is_moving)
    is_valid = not (reason or command.is_withdrawn) and situation.now_s <= situation.expires_at_s
    call: Literal["drive", "stop", ""] = ""
    if (
        (reason and (is_moving or reason != last.reason))
        or (command.is_withdrawn and is_moving)
        or (situation.is_disturbed and ((is_new and not is_valid) or why_held(situation)))
    ):
        call, is_moving = "stop", False
    elif is_new and is_valid and command.source != "method" and not situation.is_exiting:
        call, is_moving = "drive", True
    moving = BY_HAND if command.source == "joystick" else BY_MODEL
    state = moving if is_moving else _stopped_state(situation, reason)
    return Decision(command, call, is_moving, reason, state)


def why_held(situation: Situation) -> str:
    """Return why no other method of the hardware may drive, or an empty string."""
    command = situation.command
    if situation.is_exiting:
        return EXITING
    if situation.oldest_read_s < situation.too_old_s:
        return HANGING
    is_by_hand = command.source == "joystick" and not command.is_withdrawn
    if reason := why_blocked(situation.reasons, is_by_hand=is_by_hand):
        return reason
    newest_s = command.at_s if is_by_hand else max(command.at_s, situation.result_at_s)
    return _why_late(situation) if newest_s < situation.too_old_s else ""


def why_blocked(reasons: dict[str, object], *, is_by_hand: bool) -> str:
    """Return those of the device's reasons that block a command."""
    return "; ".join(
        str(reason)
        for cause, reason in reasons.items()
        if not (is_by_hand and cause in AUTOPILOT_CAUSES)
    )


def _why_stop(situation: Situation, *, is_moving: bool) -> str:
    """Return the reason for which the rover must stop, or an empty string."""
    command, reasons, too_old_s = situation.command, situation.reasons, situation.too_old_s
    if situation.oldest_read_s < too_old_s:
        return HANGING
    if command.is_withdrawn and situation.is_deaf:  # nothing is held back
        return ""
    if reasons and (reason := why_blocked(reasons, is_by_hand=command.source == "joystick")):
        return reason
    if command.is_withdrawn:
        is_ignored = situation.unanswered_since_s < too_old_s and not situation.awaits_joystick
        return NO_COMMAND if is_ignored and not command.is_withdrawn_by_agent else ""
    if command.flaw == TOO_OLD or (
        not command.flaw and is_moving and situation.now_s > situation.expires_at_s
    ):
        return _why_late(situation)
    return command.flaw


def _why_late(situation: Situation) -> str:
    command = situation.command
    if command.source == "joystick" and not command.is_withdrawn:
        return "joystick commands are no longer arriving"
    is_silent = situation.result_at_s < situation.now_s + CHECK_S - command.lasts_s
    return NO_RESULTS if is_silent else TOO_OLD


def _stopped_state(situation: Situation, reason: str) -> State:
    """Return the state of motors that do not move. `reason` is that of `_why_stop`."""
    command = situation.command
    if reason:
        asked = why_blocked(situation.reasons, is_by_hand=command.source == "joystick")
        return State(why=reason, fault=reason != asked)
    if situation.awaits_joystick:
        return State(why=AWAITS_JOYSTICK)
    if command.is_withdrawn_by_agent:
        return State(why="the agent has stopped the motors")
    if not command.is_withdrawn:
        return State(why=_why_late(situation), fault=True)
    if max(situation.result_at_s, situation.released_at_s) < situation.too_old_s:
        return State(why="the agent gets no inference results")
    return State()
