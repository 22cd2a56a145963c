"""Decides which commands reach the motors, and when the rover stops. Both kinds of agent obey these rules.

One thread calls the motors, and does nothing else that can block before it has stopped them. A stop therefore waits
only for the motor command that is running. The other threads store their news in single attributes, and wake it.
"""

from __future__ import annotations

import contextlib
import inspect
import json
import math
import time
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rover_control.process import Bell
from rover_control.values import is_finite

if TYPE_CHECKING:
    from rover_control.process import Process
    from rover_control.reads import Reads

STOP_TOPIC: Final = "local/flockmq/stop"
"""The topic on which the device publishes its reasons to stop the rover, keyed by cause."""
MOTORS_TOPIC: Final = "local/flockmq/motors"
"""The topic on which the agent reports what the motors do."""
AUTOPILOT_CAUSES: Final = "model", "start"
"""The causes that block only the model's commands. The joystick still works."""
CHECK_S: Final = 0.05
"""The shortest pause of the motor thread. It stops the rover this long before a timeout."""
PAUSE_S: Final = 0.5
"""Its longest pause, unless the timeout is short."""
SIGNAL_S: Final = 3
"""How long the device's reasons stay valid. It repeats them every second, so a busy device may be two seconds late."""
REPEAT_S: Final = 1
"""How often a report is repeated that the device would otherwise forget."""
QUIET_S: Final = 2
"""How long after a connect the device's reasons are not printed. It has yet to notice that the sensors are back."""
BEATS: Final = 4
"""How often within the timeout the connection shows that it has read all messages."""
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
NOT_FINITE: Final = "a command contains NaN, infinity or None"
HANGING: Final = "a sensor read is hanging"
AWAITS_JOYSTICK: Final = "the model does not drive until the joystick hands over"


class _Command(NamedTuple):
    """The arguments for the rover's `drive`, and when their result arrived or the joystick gave them."""

    values: tuple[Any, ...] = ()
    is_by_hand: bool = False
    at_s: float = -math.inf
    flaw: str = ""
    """Why the command stops the rover instead of moving it."""
    is_withdrawn: bool = False
    is_withdrawn_by_agent: bool = False


class _State(NamedTuple):
    """What the motors do, as in a message on MOTORS_TOPIC."""

    follows: str = "nothing"
    why: str = ""
    fault: bool = False


_BY_MODEL: Final = _State("model")
_BY_HAND: Final = _State("joystick")


class Motors:
    """Sends the newest command to the motors, and stops them if the next command or a sensor read is overdue.

    Args:
        rover: The hardware, with the methods `drive` and `stop`.
        timeout_s: How long a result or a joystick command stays valid, and how long a read may take.
        process: The agent's process. The motors stop when it ends.
        reads: The reads of the rover's sensors.
        why_deaf: The reason for which the rover stops while the agent cannot hear its device.
        pause_s: How often the motor thread checks at least whether the connection is open.

    Attributes:
        has_joystick: Whether the model must wait for a hand-over after each connect.
        beat_s: How often the connection must call `note_listening`.
    """

    def __init__(
        self,
        rover: Any,
        timeout_s: float,
        process: Process,
        reads: Reads,
        why_deaf: str,
        pause_s: float = PAUSE_S,
    ) -> None:
        self._rover, self._timeout_s = rover, timeout_s
        self._process, self._reads = process, reads
        self.beat_s = timeout_s / BEATS
        self._pause_s = min(pause_s, self.beat_s)
        self._bell = Bell()
        self._command = _Command(is_withdrawn=True)
        self.has_joystick = inspect.getattr_static(rover, "stick", None) is not None
        self._awaits_joystick, self._is_steered = self.has_joystick, False
        self._deaf: dict[str, object] = {"unknown": why_deaf}
        """Takes the place of the device's reasons while the agent cannot hear them."""
        self._stop_reasons = self._deaf
        self._is_connected: Callable[[], bool] = lambda: False
        self._send_report: Callable[[str], None] = lambda _: None
        self._listened_at_s = self._result_at_s = -math.inf
        self._signal_expires_at_s = math.inf
        self._released_at_s = -math.inf
        """When the device last stopped blocking the model's commands."""
        self._unanswered_since_s = math.inf
        """When the first result arrived after which the agent has given no command."""
        self._reported: tuple[object, bool, _State] = None, False, _State()
        """The reasons that were answered last, whether the joystick was awaited then, and the motors' state."""
        self._reported_at_s = self._connected_at_s = -math.inf
        self._printed_reason = ""
        self._checked_at_s = time.monotonic()

    # Commands.

    def drive(self, values: tuple[Any, ...], at_s: float, flaw: str = "") -> None:
        """Ask for the command of a result that arrived at some time. With a flaw, it stops the rover."""
        self._unanswered_since_s = math.inf
        if at_s < (too_old_s := time.monotonic() - self._timeout_s):
            flaw = self._why_late(too_old_s)
        elif not flaw and not is_finite(values):
            flaw = NOT_FINITE
        if self._awaits_joystick:
            self._process.warn(AWAITS_JOYSTICK)
        elif not self._is_steered and (flaw or at_s >= self._released_at_s):
            self._ask_for(_Command(values, at_s=at_s, flaw=flaw))

    def steer(self, stick: Any) -> None:
        """Ask for a joystick's command, which overrides the model's. None hands over to the model."""
        if stick is not None:
            self._is_steered = True
            is_several = isinstance(stick, Iterable) and not isinstance(
                stick, Mapping | str | bytes
            )
            values = tuple(stick) if is_several else (stick,)
            flaw = "" if is_finite(values) else NOT_FINITE
            self._ask_for(_Command(values, is_by_hand=True, at_s=time.monotonic(), flaw=flaw))
        elif self._is_steered:
            self.withdraw()
            self._is_steered = False
        self.has_joystick, self._awaits_joystick = True, False

    def stop(self, *, is_by_model: bool = False) -> None:
        """Stop the rover until the next command, as the agent has asked. A joystick overrides the model's stop."""
        if not (is_by_model and self._is_steered):
            self._ask_for(self._command._replace(is_withdrawn=True, is_withdrawn_by_agent=True))

    def withdraw(self) -> None:
        """Stop the rover until the next command, because the last one must not be carried out."""
        self._unanswered_since_s = math.inf
        self._ask_for(self._command._replace(is_withdrawn=True, is_withdrawn_by_agent=False))

    def is_usable(self, at_s: float) -> bool:
        """Return whether a result that arrived at some time is recent, and no stop has come since."""
        is_recent = at_s >= max(self._released_at_s, time.monotonic() - self._timeout_s)
        return is_recent and not self._stop_reasons

    def hangs(self) -> bool:
        """Return whether a motor command or a sensor read has been running for longer than the timeout."""
        return time.monotonic() - min(self._checked_at_s, self._reads.oldest_s()) > self._timeout_s

    def wake(self) -> None:
        """Let the motor thread check at once whether the rover must stop."""
        self._bell.ring()

    def _ask_for(self, command: _Command) -> None:
        self._command = command
        self._bell.ring()

    # The connection.

    def on_connect(
        self, is_connected: Callable[[], bool], send_report: Callable[[str], None]
    ) -> None:
        """Wait for the reasons of a new connection. A joystick must hand over again, since nobody may have read it."""
        self.on_disconnect()
        self._is_connected, self._send_report = is_connected, send_report
        self._signal_expires_at_s = math.inf
        self._connected_at_s = time.monotonic()
        self._process.forget_warnings()
        if self.has_joystick:
            self._awaits_joystick = True
            self.withdraw()

    def on_disconnect(self) -> None:
        """Stop the rover, since the device's reasons are outdated."""
        self.set_stop_reasons(self._deaf)

    def on_signal(self, payload: bytes) -> None:
        """Follow a message on STOP_TOPIC. A repeat only renews the reasons, unless they have expired."""
        now_s, reasons = time.monotonic(), _decode_reasons(payload)
        if now_s > self._signal_expires_at_s:
            self.set_stop_reasons(FROZEN)
        self._signal_expires_at_s = now_s + SIGNAL_S
        if reasons != self._stop_reasons:
            self.set_stop_reasons(reasons)

    def set_stop_reasons(self, reasons: dict[str, object]) -> None:
        """Store the device's reasons. A command that they have blocked is never carried out later."""
        if _why_blocked(self._command, self._stop_reasons):
            self.withdraw()
        if self._stop_reasons:
            self._released_at_s = time.monotonic()
        self._stop_reasons = reasons
        if _why_blocked(self._command, self._stop_reasons):
            self.withdraw()

    def note_listening(self) -> None:
        """Note that the connection has no unread messages."""
        self._listened_at_s = time.monotonic()

    def note_result(self) -> float:
        """Note a new result, and return when it arrived. If a beat is overdue, it may have waited in the socket."""
        self._result_at_s = at_s = min(time.monotonic(), self._listened_at_s + self.beat_s)
        self._unanswered_since_s = min(self._unanswered_since_s, at_s)
        return at_s

    # The motor thread.

    def run(self) -> None:
        """Send commands to the motors, one at a time. The last command is always a stop, even after an error."""
        is_moving, last_reason, command = False, "", self._command
        try:
            self._rover.stop()  # the previous agent may have been killed at full speed
            while not self._process.ends:
                self._bell.wait(self._time_to_check_s(command.at_s if is_moving else math.inf))
                self._checked_at_s = time.monotonic()
                too_old_s = self._checked_at_s + CHECK_S - self._timeout_s  # by the next check
                device_reasons = self._device_reasons(too_old_s)
                previous, command = command, self._command
                reason = self._why_stop(command, device_reasons, too_old_s, is_moving=is_moving)
                if reason and reason != last_reason:
                    self._rover.stop()
                    is_moving = False
                elif command.is_withdrawn:
                    if is_moving:
                        self._rover.stop()
                    is_moving = False
                elif (
                    command is not previous
                    and not reason
                    and command.at_s >= too_old_s
                    and not self._process.ends
                ):
                    self._rover.drive(*command.values)
                    is_moving = True
                last_reason = reason
                if device_reasons is not self._deaf and device_reasons is not FROZEN:
                    state = _BY_HAND if command.is_by_hand else _BY_MODEL
                    if not is_moving:
                        state = self._stopped_state(command, device_reasons, reason, too_old_s)
                    self._report(device_reasons, state)
                if reason != self._printed_reason:
                    self._print(reason, command)
        finally:
            self._rover.stop()

    def _print(self, reason: str, command: _Command) -> None:
        """Print why the rover has stopped, unless that may only be because the agent was away until now."""
        is_starting = command.is_withdrawn and command.at_s < self._connected_at_s
        if reason and is_starting and self._checked_at_s < self._connected_at_s + QUIET_S:
            return
        self._printed_reason = reason
        if reason:
            print(f"the rover stops because {reason}\n", end="", flush=True)  # noqa: T201 - the agent's log is its output

    def _time_to_check_s(self, command_at_s: float) -> float:
        """Return the time until the next timeout, unless that has passed or is far away."""
        oldest_s = min(command_at_s, self._listened_at_s, self._reads.oldest_s())
        due_at_s = min(oldest_s + self._timeout_s - CHECK_S, self._signal_expires_at_s)
        if due_at_s < self._checked_at_s:  # the rover has stopped for it
            return self._pause_s
        return min(max(due_at_s - time.monotonic(), 0), self._pause_s)

    def _device_reasons(self, too_old_s: float) -> dict[str, object]:
        if not self._is_connected() or self._listened_at_s < too_old_s:
            return self._deaf
        return FROZEN if self._checked_at_s > self._signal_expires_at_s else self._stop_reasons

    def _why_stop(
        self, command: _Command, reasons: dict[str, object], too_old_s: float, *, is_moving: bool
    ) -> str:
        """Return the reason for which the rover must stop, or an empty string."""
        if self._reads.oldest_s() < too_old_s:
            return HANGING
        if command.is_withdrawn and reasons is self._deaf:  # nothing is held back
            return ""
        if reasons and (reason := _why_blocked(command, reasons)):
            return reason
        if command.is_withdrawn:
            is_ignored = self._unanswered_since_s < too_old_s and not self._awaits_joystick
            return NO_COMMAND if is_ignored and not command.is_withdrawn_by_agent else ""
        if not command.flaw and is_moving and command.at_s < too_old_s:
            return self._why_late(too_old_s, is_by_hand=command.is_by_hand)
        return command.flaw

    def _why_late(self, too_old_s: float, *, is_by_hand: bool = False) -> str:
        if is_by_hand:
            return "joystick commands are no longer arriving"
        if self._result_at_s < too_old_s:
            return "inference results are no longer arriving"
        return TOO_OLD

    def _stopped_state(
        self, command: _Command, reasons: dict[str, object], reason: str, too_old_s: float
    ) -> _State:
        """Return the state of motors that do not move. `reason` is that of `_why_stop`."""
        if reason:
            return _State(why=reason, fault=reason != _why_blocked(command, reasons))
        if self._awaits_joystick:
            return _State(why=AWAITS_JOYSTICK)
        if command.is_withdrawn_by_agent:
            return _State(why="the agent has stopped the motors")
        if not command.is_withdrawn:
            return _State(why=self._why_late(too_old_s, is_by_hand=command.is_by_hand), fault=True)
        if max(self._result_at_s, self._released_at_s) < too_old_s:
            return _State(why="the agent gets no inference results")
        return _State()

    def _report(self, reasons: dict[str, object], state: _State) -> None:
        """Tell the device what the motors do. Each change of its reasons gets its own answer."""
        answered, *reported = self._reported
        awaits_joystick = self._awaits_joystick
        is_repeated = state is _BY_HAND or state.fault or (state.why and not reasons)
        is_due = is_repeated and self._checked_at_s >= self._reported_at_s + REPEAT_S
        if is_due or reasons is not answered or [awaits_joystick, state] != reported:
            self._reported = reasons, awaits_joystick, state
            self._reported_at_s = self._checked_at_s
            answer = {"stopped": "operator" in reasons, "awaits_joystick": awaits_joystick}
            self._send_report(json.dumps(answer | state._asdict()))


def _why_blocked(command: _Command, reasons: dict[str, object]) -> str:
    """Return those of the device's reasons that block a command."""
    return "; ".join(
        str(reason)
        for cause, reason in reasons.items()
        if not (command.is_by_hand and cause in AUTOPILOT_CAUSES)
    )


def _decode_reasons(payload: bytes) -> dict[str, object]:
    """Return the reasons in a message on STOP_TOPIC. A message that cannot be decoded stops the rover."""
    with contextlib.suppress(ValueError):
        if isinstance(reasons := json.loads(payload or b"{}"), dict):
            return {cause: reason or cause for cause, reason in reasons.items()}
    return {"unknown": f"{STOP_TOPIC} has {payload[:80]!r}"}
