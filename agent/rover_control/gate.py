"""Lets the hardware's other methods, such as one that turns the rover round, obey the same stops as a command.

Such a method calls `drive` in its own thread, and the gate has no lock. The method may hold the lock of a serial port
for which the motor thread is waiting, so neither may wait for the other. A `drive` can therefore arrive just after a
`stop`. The gate checks again after each one, and the motor thread then repeats its `stop`.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import threading
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rover_control.agent import accepts
from rover_control.errors import StoppedError, UsageError
from rover_control.hardware import guard_method
from rover_control.values import is_zero

if TYPE_CHECKING:
    from collections.abc import Callable

    from rover_control.motors import Motors
    from rover_control.process import Process

PLAIN: Final = bool, int, float, str, bytes, type(None)
"""An attribute of these types cannot move anything. A list can, since it may hold servos."""
BLOCKED: Final = (
    "`act` may not use the hardware's `{}`, because the `drive` or `stop` before it is hanging; if `act` holds a lock "
    "that they need, call them before it takes the lock"
)


class _Act(NamedTuple):
    """The thread that calls `act`, when its result arrived, and how long a command for that lasts."""

    thread: int = 0
    at_s: float = -math.inf
    lasts_s: float = 0


class Gate:
    """Replaces `drive` and `stop` of a hardware object, so that its other methods call them through this gate."""

    def __init__(self, hardware: Any, motors: Motors, process: Process) -> None:
        self._hardware, self._motors, self._process = hardware, motors, process
        self._stopping: list[int] = []
        """The threads that are running the hardware's `stop`."""
        self._act = _Act()
        self._has_commanded = False
        """Whether `act` has called `drive` or `stop` since it has last waited for the motors."""
        self._uses_hardware = False
        """Whether the running `act` has used anything else of the hardware."""
        self._accepted_count = -1
        """A number of arguments that the hardware's `drive` is known to take."""
        guard_method(hardware, "drive", self._pass_drive)
        guard_method(hardware, "stop", self._pass_stop)

    # The hardware's calls of its own `drive` and `stop`.

    def _pass_stop(self, stop: Any, values: tuple[Any, ...], named: dict[str, Any]) -> Any:
        self._stopping.append(thread := threading.get_ident())
        try:
            return stop(*values, **named)
        finally:
            self._stopping.remove(thread)

    def _pass_drive(self, drive: Any, values: tuple[Any, ...], named: dict[str, Any]) -> Any:
        motors, thread = self._motors, threading.get_ident()
        if thread == motors.thread or thread in self._stopping:
            return drive(*values, **named)
        if thread == self._act.thread:
            self._check_drive(self._act.at_s)
            motors.yield_to_method()
            try:
                return drive(*values, **named)
            finally:
                motors.disturb()
                if motors.why_held(self._act.at_s):
                    motors.withdraw()
        if is_zero((values, named)):  # a timer or a worker of the hardware stops the motors
            return drive(*values, **named)
        if _runs_event_loop() and (why := motors.why_held()):  # an error would end the whole agent
            self._process.warn(f"the hardware's `drive` is skipped, because {why}")
            return None
        self._check_drive()
        if thread in motors.calls:  # `drive` has called itself
            return drive(*values, **named)
        motors.calls[thread] = "drive"
        try:
            self._check_drive()  # the motor thread may have confirmed a stop just before
            return drive(*values, **named)
        finally:
            motors.end_call()

    def _check_drive(self, result_at_s: float | None = None) -> None:
        if why := self._motors.why_held(result_at_s):
            raise StoppedError(f"a method of the hardware may not drive, because {why}")

    # The calls of an `Agent`.

    def begin_act(self, at_s: float, lasts_s: float, due_at_s: float) -> None:
        """Note that this thread calls `act` for a result, and by when that must return."""
        self._act = _Act(threading.get_ident(), at_s, lasts_s)
        self._motors.note_act(due_at_s)

    def end_act(self) -> None:
        """Note that `act` has returned."""
        self._motors.end_act()
        if self._uses_hardware:
            self._uses_hardware = False
            self._motors.end_call()

    def stop(self) -> None:
        """Ask the motor thread for a stop."""
        is_in_act = self._act.thread == threading.get_ident()
        if self._uses_hardware:
            self._motors.disturb()
        self._motors.stop(is_by_model=is_in_act)
        if is_in_act:
            self._has_commanded = True

    def drive(self, *command: Any, **named: Any) -> None:
        """Ask the motor thread for a command."""
        thread, at_s, lasts_s = self._act
        if thread != threading.get_ident():
            raise UsageError(
                "call `drive` only in `act`, so that each command comes from a recent result"
            )
        if named or len(command) != self._accepted_count:
            if named or not accepts(self._hardware.drive, *command):
                names = ", ".join(inspect.signature(self._hardware.drive).parameters)
                raise UsageError(
                    f"the rover's `drive` takes ({names}) by position, but has got {(*command, *named.items())!r:.80}; "
                    "pass a list of values as `*values`"
                )
            self._accepted_count = len(command)
        self._motors.drive(command, at_s, lasts_s)
        self._has_commanded = True

    def use(self, name: str) -> bool:
        """Let `act` use the hardware, after its earlier commands. Return whether the caller is `act`.

        From then on, no stop is confirmed until `act` returns, since it may be halfway through a gripper's movements.
        """
        if (thread := threading.get_ident()) != self._act.thread:
            return False
        motors = self._motors
        if self._has_commanded:
            if not motors.wait_for_commands():
                raise StoppedError(BLOCKED.format(name))
            self._has_commanded = False
        if not self._uses_hardware:
            self._check_start(name)
            self._uses_hardware, motors.calls[thread] = True, "act"
            self._check_start(name)  # the motor thread may have confirmed a stop just before
        return True

    def _check_start(self, name: str) -> None:
        if why := self._motors.operators_reason():
            raise StoppedError(f"`act` may not begin to use the hardware's `{name}`, because {why}")

    def call(self, name: str, method: Callable[[], Any]) -> Any:
        """Call another method of the hardware for the agent."""
        motors = self._motors
        if self.use(name):
            motors.calls[self._act.thread] = name
            try:
                return method()
            finally:
                motors.calls[self._act.thread] = "act"
                motors.disturb()
        try:
            return method()
        except StoppedError as error:
            if motors.thread:
                raise
            self._process.warn(str(error))  # the agent's `__init__` must go on
            return None


class GuardedRover:
    """The hardware as an `Agent` sees it. Everything passes the gate."""

    _guarded: tuple[Any, Gate]

    def __init__(self, hardware: object, gate: Gate) -> None:
        vars(self).update(drive=gate.drive, stop=gate.stop, _guarded=(hardware, gate))

    def __getattr__(self, name: str) -> Any:
        hardware, gate = self._guarded
        if isinstance(getattr(type(hardware), name, None), property):
            return gate.call(name, partial(getattr, hardware, name))
        value = getattr(hardware, name)
        if inspect.ismethod(value) or inspect.isfunction(value):
            return wraps(value)(
                lambda *values, **named: gate.call(name, lambda: value(*values, **named))
            )
        if not isinstance(value, PLAIN):  # a part such as an arm, whose calls are not seen
            gate.use(name)
        return value

    def __setattr__(self, name: str, value: object) -> None:
        hardware, gate = self._guarded
        gate.call(name, lambda: setattr(hardware, name, value))


def _runs_event_loop() -> bool:
    with contextlib.suppress(RuntimeError):
        return asyncio.get_running_loop().is_running()
    return False
