"""The thread that carries out what `decision.py` decides, and what it knows. Both kinds of agent use it.

One thread calls the motors, and does nothing else that can block before it has stopped them. A stop therefore waits
only for the motor command that is running. The other threads store their news in single attributes, and wake it.
"""

from __future__ import annotations

import contextlib
import inspect
import json
import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from rover_control.decision import (
    AWAITS_JOYSTICK,
    BY_HAND,
    CHECK_S,
    FROZEN,
    NOT_FINITE,
    TOO_OLD,
    Command,
    Decision,
    Situation,
    State,
    decide,
    why_blocked,
    why_held,
)
from rover_control.process import Bell
from rover_control.values import is_finite

if TYPE_CHECKING:
    from rover_control.process import Process
    from rover_control.reads import Reads

STOP_TOPIC: Final = "local/flockmq/stop"
"""The topic on which the device publishes its reasons to stop the rover, keyed by cause."""
MOTORS_TOPIC: Final = "local/flockmq/motors"
"""The topic on which the agent reports what the motors do."""
PAUSE_S: Final = 0.5
"""The longest pause of the motor thread, unless the timeout is short."""
SIGNAL_S: Final = 3
"""How long the device's reasons stay valid. It repeats them every second, so a busy device may be two seconds late."""
REPEAT_S: Final = 1
"""How often a report is repeated that the device would otherwise forget."""
QUIET_S: Final = 2
"""How long after a connect the device's reasons are not printed. It has yet to notice that the sensors are back."""
BEATS: Final = 4
"""How often within the timeout the connection shows that it has read all messages."""
CALLS_END_S: Final = 1
"""How long an exiting agent waits for other calls into the hardware, in order to stop the motors after them."""


class Motors:
    """Sends the newest command to the motors, and stops them if the next command or a sensor read is overdue.

    Args:
        rover: The hardware, with the methods `drive` and `stop`.
        timeout_s: How long a joystick command stays valid, and how long a read may take. No command lasts longer.
        process: The agent's process. The motors stop when it ends.
        reads: The reads of the rover's sensors.
        why_deaf: The reason for which the rover stops while the agent cannot hear its device.
        pause_s: How often the motor thread checks at least whether the connection is open.

    Attributes:
        has_joystick: Whether the model must wait for a hand-over after each connect.
        beat_s: How often the connection must call `note_listening`.
        thread: The motor thread's identity, or 0 until it runs.
        calls: By thread, the name of a running call into the hardware that may move the rover.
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
        self._command = Command(is_withdrawn=True)
        self._decision = Decision(self._command)
        self.thread = 0
        self.calls: dict[int, str] = {}
        self._is_disturbed = False
        self._method_ends_at_s = self._act_due_at_s = -math.inf
        self._begun_checks = self._ended_checks = self._awaited_check = 0
        self._has_checked = Bell()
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
        self._unanswered_since_s = math.inf
        self._reported: tuple[object, bool, State, str] = None, False, State(), ""
        """The reasons that were answered last, and the fields of that answer."""
        self._report_lock = threading.Lock()
        self._reported_at_s = self._connected_at_s = -math.inf
        self._printed_reason = ""
        self._checked_at_s = time.monotonic()

    # Commands.

    def drive(self, values: tuple[Any, ...], at_s: float, lasts_s: float, flaw: str = "") -> None:
        """Ask for the command of a result that arrived at some time. With a flaw, it stops the rover."""
        self._unanswered_since_s = math.inf
        if at_s < time.monotonic() - lasts_s:
            flaw = TOO_OLD
        elif not flaw and not is_finite(values):
            flaw = NOT_FINITE
        if self._awaits_joystick:
            self._process.warn(AWAITS_JOYSTICK)
        elif not self._is_steered and (flaw or at_s >= self._released_at_s):
            self._ask_for(Command(values, "model", at_s, lasts_s, flaw))

    def steer(self, stick: Any) -> None:
        """Ask for a joystick's command, which overrides the model's. None hands over to the model."""
        if stick is not None:
            self._is_steered = True
            is_several = isinstance(stick, Iterable) and not isinstance(
                stick, Mapping | str | bytes
            )
            values = tuple(stick) if is_several else (stick,)
            flaw = "" if is_finite(values) else NOT_FINITE
            self._ask_for(Command(values, "joystick", time.monotonic(), self._timeout_s, flaw))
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

    def _ask_for(self, command: Command) -> None:
        self._command = command
        self._bell.ring()

    # Other calls into the hardware.

    def is_stopping(self) -> bool:
        """Return whether the hardware has yet to finish a stop that the agent has asked for."""
        return self._command.is_withdrawn_by_agent and self._decision.is_moving

    def wait_for_commands(self) -> bool:
        """Wait for the hardware to finish the commands so far, and return whether it has. Only `act` calls this.

        The running command and the newest one get a timeout each. The caller may hold a lock that keeps them waiting.
        """
        self._awaited_check = self._begun_checks + 1
        self._bell.ring()
        until_s = time.monotonic() + 2 * self._timeout_s
        while self._ended_checks < self._awaited_check:
            if (left_s := until_s - time.monotonic()) <= 0:
                return False
            self._has_checked.wait(left_s)
        return True

    def why_held(self, result_at_s: float | None = None) -> str:
        """Return why a method of the hardware may not drive. One that `act` has called gives the time of its result."""
        if (why := why_held(self._situation())) or result_at_s is None:
            return why
        if self._awaits_joystick or self._is_steered:
            return AWAITS_JOYSTICK
        return "the rover was stopped meanwhile" if result_at_s < self._released_at_s else ""

    def operators_reason(self) -> object:
        """Return the text of an operator's stop, or None."""
        return self._stop_reasons.get("operator")

    def note_act(self, due_at_s: float) -> None:
        """Note that `act` begins, and by when it must return."""
        self._act_due_at_s = due_at_s

    def yield_to_method(self) -> None:
        """Let a method that `act` has called take the place of the last command."""
        self._unanswered_since_s, self._method_ends_at_s = math.inf, self._act_due_at_s
        self._ask_for(Command(source="method", lasts_s=self._timeout_s))

    def end_act(self) -> None:
        """Let what such a method has left running time out like a command."""
        self._method_ends_at_s = min(self._method_ends_at_s, time.monotonic())

    def disturb(self) -> None:
        """Note that the motors may have been started, so that any stop must reach the hardware again."""
        self._is_disturbed = True
        self._bell.ring()

    def end_call(self) -> None:
        """Remove this thread's entry in `calls`."""
        self._is_disturbed = True  # first, or a stop could be confirmed before it is repeated
        del self.calls[threading.get_ident()]
        self._bell.ring()

    def report_call(self) -> None:
        """Name the call that delays an operator's stop. The motor thread cannot, if it waits for that call's lock."""
        if self.calls and "operator" in (reasons := self._stop_reasons):
            with self._report_lock:
                if call := self._running_call():
                    self._report(reasons, State(why=str(reasons["operator"])), call)

    def _running_call(self) -> str:
        return next(iter(self.calls.copy().values()), "")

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
        self._withdraw_if_blocked()
        if self._stop_reasons:
            self._released_at_s = time.monotonic()
        self._stop_reasons = reasons
        self._withdraw_if_blocked()

    def _withdraw_if_blocked(self) -> None:
        if why_blocked(self._stop_reasons, is_by_hand=self._command.source == "joystick"):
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
        self.thread, expires_at_s = threading.get_ident(), math.inf
        try:
            self._rover.stop()  # the previous agent may have been killed at full speed
            while not self._process.ends:
                self._bell.wait(self._time_to_check_s(expires_at_s))
                expires_at_s = self._check()
        finally:
            self._stop_for_good()

    def _check(self) -> float:
        """Carry out one decision, and return when the command that the motors follow expires."""
        self._begun_checks += 1
        reasons = self._device_reasons()
        # A call checks the reasons after it has begun, and disturbs before it ends. So this order misses none.
        call = self._running_call() if "operator" in reasons else ""
        situation = self._situation(reasons)
        self._checked_at_s = situation.now_s
        decision = decide(situation, self._decision)
        if decision.call == "stop":
            self._is_disturbed = False
            self._rover.stop()
        elif decision.call == "drive":
            self._rover.drive(*decision.command.values)
        self._decision, self._ended_checks = decision, self._begun_checks
        if self._ended_checks == self._awaited_check:
            self._has_checked.ring()
        if not situation.is_deaf and reasons is not FROZEN:
            with self._report_lock:
                self._report(reasons, decision.state, call)
        if decision.reason != self._printed_reason:
            self._print(decision.reason, decision.command)
        return situation.expires_at_s if decision.is_moving else math.inf

    def _situation(self, reasons: dict[str, object] | None = None) -> Situation:
        if reasons is None:
            reasons = self._device_reasons()
        return Situation(
            now_s=time.monotonic(),
            timeout_s=self._timeout_s,
            reasons=reasons,
            is_deaf=reasons is self._deaf,
            command=self._command,
            oldest_read_s=self._reads.oldest_s(),
            result_at_s=self._result_at_s,
            unanswered_since_s=self._unanswered_since_s,
            released_at_s=self._released_at_s,
            method_ends_at_s=self._method_ends_at_s,
            awaits_joystick=self._awaits_joystick,
            is_disturbed=self._is_disturbed,
            is_exiting=bool(self._process.ends),
        )

    def _stop_for_good(self) -> None:
        has_calls = bool(self.calls)
        self._rover.stop()
        if has_calls:
            until_s = time.monotonic() + CALLS_END_S
            while self.calls and (left_s := until_s - time.monotonic()) > 0:
                self._bell.wait(left_s)
            self._rover.stop()

    def _print(self, reason: str, command: Command) -> None:
        """Print why the rover has stopped, unless that may only be because the agent was away until now."""
        is_starting = command.is_withdrawn and command.at_s < self._connected_at_s
        if reason and is_starting and self._checked_at_s < self._connected_at_s + QUIET_S:
            return
        self._printed_reason = reason
        if reason:
            print(f"the rover stops because {reason}\n", end="", flush=True)  # noqa: T201 - the agent's log is its output

    def _time_to_check_s(self, expires_at_s: float) -> float:
        """Return the time until the next timeout, unless that has passed or is far away."""
        oldest_s = min(self._listened_at_s, self._reads.oldest_s())
        due_at_s = min(
            expires_at_s, oldest_s + self._timeout_s - CHECK_S, self._signal_expires_at_s
        )
        if due_at_s < self._checked_at_s:  # the rover has stopped for it
            return self._pause_s
        return min(max(due_at_s - time.monotonic(), 0), self._pause_s)

    def _device_reasons(self) -> dict[str, object]:
        now_s = time.monotonic()
        if not self._is_connected() or self._listened_at_s < now_s + CHECK_S - self._timeout_s:
            return self._deaf
        return FROZEN if now_s > self._signal_expires_at_s else self._stop_reasons

    def _report(self, reasons: dict[str, object], state: State, call: str) -> None:
        """Tell the device what the motors do. Each change of its reasons gets its own answer."""
        answered, *reported = self._reported
        now_s, awaits_joystick = time.monotonic(), self._awaits_joystick
        is_repeated = call or state is BY_HAND or state.fault or (state.why and not reasons)
        is_due = is_repeated and now_s >= self._reported_at_s + REPEAT_S
        if is_due or reasons is not answered or [awaits_joystick, state, call] != reported:
            self._reported, self._reported_at_s = (reasons, awaits_joystick, state, call), now_s
            is_stopped = "operator" in reasons and not call
            answer = {"stopped": is_stopped, "awaits_joystick": awaits_joystick, **state._asdict()}
            self._send_report(json.dumps(answer | ({"call": call} if call else {})))


def _decode_reasons(payload: bytes) -> dict[str, object]:
    """Return the reasons in a message on STOP_TOPIC. A message that cannot be decoded stops the rover."""
    with contextlib.suppress(ValueError):
        if isinstance(reasons := json.loads(payload or b"{}"), dict):
            return {cause: reason or cause for cause, reason in reasons.items()}
    return {"unknown": f"{STOP_TOPIC} has {payload[:80]!r}"}
