"""What an agent has reported about its motors. It does no I/O and reads no clock."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.payloads.problem import (
    BAD,
    MOTORS,
    NOTE,
    STEERED,
    TEXT_CHARACTERS_MAX,
    UNREPORTED_MOTORS,
)
from flockmq_agent.core.problems.finding import ProblemFinding

if TYPE_CHECKING:
    from collections.abc import Iterator

VALID_S: Final = 3.0
"""How long a report counts. The agent repeats it every second, so that of an agent which has exited expires."""
SETTLE_S: Final = 1.0
"""How long the motors must ignore the model before the fleet is told. An agent may stop them for single results."""
NOTE_S: Final = 5.0
"""How long they must do so without a fault before the status lists it. Using a gripper takes a few seconds."""
BY_JOYSTICK: Final = "a joystick is steering it"
UNREPORTED: Final = ProblemFinding(
    UNREPORTED_MOTORS[0], "the agent does not report what the motors do", "they may not be following the model",
    "use `rover_control` in the agent, or publish `follows` on local/flockmq/motors", NOTE,
    about=UNREPORTED_MOTORS[1], after_s=NOTE_S - SETTLE_S,
)  # fmt: skip


class MotorsReport(msgspec.Struct):
    """An agent's message on `local/flockmq/motors`."""

    stopped: bool
    awaits_joystick: bool = False
    commands: tuple[str, ...] = ()
    """The topics of the commands whose motors are meant; empty for those of a swarm's agent, or of the only command."""
    follows: str = ""
    """`model`, `joystick` or `nothing`; empty if the agent does not say."""
    why: str = ""
    """Why they follow nothing."""
    fault: bool = False
    """Whether that reason needs a repair."""
    call: str = ""
    """The running call into the hardware that keeps the agent from confirming a stop."""


class IdleMotors:
    """Knows why a robot's motors do not follow its model. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._why, self._is_fault = "", False
        self._call = ""
        self._since_s = self._heard_s = -math.inf
        self.are_reported = False
        """Whether an agent has ever said what the motors follow."""

    def note(self, report: MotorsReport, now_s: float, *, is_held: bool) -> None:
        """Note a report. `is_held` says whether the device knows a reason itself, which the report only repeats."""
        self.are_reported |= bool(report.follows)
        why = BY_JOYSTICK if report.follows == "joystick" else "" if is_held else report.why
        if not self._why or now_s > self._heard_s + VALID_S:
            self._since_s = now_s
        self._why, self._is_fault, self._heard_s = why[:TEXT_CHARACTERS_MAX], report.fault, now_s
        self._call = "" if report.stopped else report.call

    def running_call(self, now_s: float) -> str:
        """Return a sentence that names the call which delays a stop; empty if there is none."""
        is_running = self._call and now_s <= self._heard_s + VALID_S
        return f"its agent's call of `{self._call}` is still running" if is_running else ""

    def why(self, now_s: float) -> str:
        """Return why the motors do not follow the model; empty if they do, or if that is not known."""
        return self._why if self._since_s + SETTLE_S <= now_s <= self._heard_s + VALID_S else ""

    def problems(self, noun: str, now_s: float) -> Iterator[ProblemFinding]:
        """Yield the reason as a problem of a `rover` or `robot`."""
        if why := self.why(now_s):
            yield ProblemFinding(
                MOTORS, f"the {noun} does not follow its model", why,
                "read the agent's output" if self._is_fault else "", BAD if self._is_fault else NOTE,
                about=STEERED[1] if why == BY_JOYSTICK else "", after_s=0.0 if self._is_fault else NOTE_S - SETTLE_S,
            )  # fmt: skip
